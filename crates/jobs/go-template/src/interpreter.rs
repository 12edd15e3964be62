//! Runs the tree of a template. Each statement, and each byte that a function handles, counts against one budget of steps.

use std::time::Instant;

use crate::functions::{FunctionBody, TemplateFunction};
use crate::host::TemplateHost;
use crate::limits::{CALL_DEPTH_MAX, RENDER_TIME_MAX, STEP_BYTES, STEPS_MAX};
use crate::parser::{TemplateBranch, TemplateNode, TemplateOperand, TemplatePipeline, TemplateTerm, TemplateTree};
use crate::value::{Evaluated, GoValue, require_room};

/// The way in which statements ended.
#[derive(PartialEq)]
enum LoopFlow {
    Next,
    Break,
    Continue,
}

struct TemplateRun<'a> {
    tree: &'a TemplateTree<'a>,
    host: &'a dyn TemplateHost,
    is_strict: bool,
    /// The variables in scope, innermost last.
    variables: Vec<(&'a str, GoValue)>,
    output: String,
    line: usize,
    depth: usize,
    steps: usize,
}

/// Returns the text of a template. With `is_strict`, a key that a map lacks is an error. An error begins with its line.
pub(crate) fn run(tree: &TemplateTree<'_>, host: &dyn TemplateHost, is_strict: bool) -> Result<String, String> {
    let mut run = TemplateRun {
        tree,
        host,
        is_strict,
        variables: vec![("$", GoValue::Nil)],
        output: String::new(),
        line: 1,
        depth: 0,
        steps: 0,
    };
    match run.block(&tree.body, &GoValue::Nil) {
        Ok(_) => Ok(run.output),
        Err(error) => Err(format!("line {}: {error}", run.line)),
    }
}

impl<'a> TemplateRun<'a> {
    fn spend(&mut self, bytes: usize) -> Result<(), String> {
        self.steps += 1 + bytes / STEP_BYTES;
        if self.steps > STEPS_MAX {
            return Err(format!("the template takes more than {STEPS_MAX} steps"));
        }
        if Instant::now() > self.host.deadline() {
            return Err(format!("the templates take more than {RENDER_TIME_MAX:?}"));
        }
        Ok(())
    }

    fn write(&mut self, text: &str) -> Result<(), String> {
        require_room(self.output.len() + text.len())?;
        self.output.push_str(text);
        Ok(())
    }

    fn block(&mut self, nodes: &'a [TemplateNode<'a>], dot: &GoValue) -> Result<LoopFlow, String> {
        self.spend(0)?;
        self.depth += 1;
        if self.depth > CALL_DEPTH_MAX {
            return Err(format!("exceeded maximum template depth ({CALL_DEPTH_MAX})"));
        }
        let mut flow = LoopFlow::Next;
        for node in nodes {
            flow = self.statement(node, dot)?;
            if flow != LoopFlow::Next {
                break;
            }
        }
        self.depth -= 1;
        Ok(flow)
    }

    fn statement(&mut self, node: &'a TemplateNode<'a>, dot: &GoValue) -> Result<LoopFlow, String> {
        let scope = self.variables.len();
        let flow = match node {
            TemplateNode::Text(text) => return self.write(text).map(|()| LoopFlow::Next),
            TemplateNode::Action(pipeline) => return self.action(pipeline, dot).map(|()| LoopFlow::Next),
            TemplateNode::Break => LoopFlow::Break,
            TemplateNode::Continue => LoopFlow::Continue,
            TemplateNode::Choice(branches, otherwise) => self.choose(branches, otherwise, dot)?,
            TemplateNode::Range(branch, otherwise) => self.range(branch, otherwise, dot)?,
            TemplateNode::Call(name, argument) => self.call_template(name, argument, dot)?,
        };
        self.variables.truncate(scope);
        Ok(flow)
    }

    fn action(&mut self, pipeline: &'a TemplatePipeline<'a>, dot: &GoValue) -> Result<(), String> {
        match self.pipeline(pipeline, dot)? {
            _ if !pipeline.variables.is_empty() => Ok(()),
            GoValue::Nil => self.write("<no value>"),
            value => self.write(&value.to_string()),
        }
    }

    fn choose(
        &mut self,
        branches: &'a [TemplateBranch<'a>],
        otherwise: &'a [TemplateNode<'a>],
        dot: &GoValue,
    ) -> Result<LoopFlow, String> {
        for branch in branches {
            let value = self.pipeline(&branch.condition, dot)?;
            if value.is_true() {
                return self.block(&branch.body, if branch.sets_dot { &value } else { dot });
            }
        }
        self.block(otherwise, dot)
    }

    fn range(
        &mut self,
        branch: &'a TemplateBranch<'a>,
        otherwise: &'a [TemplateNode<'a>],
        dot: &GoValue,
    ) -> Result<LoopFlow, String> {
        let over = self.commands(&branch.condition, dot)?;
        let turns: Box<dyn Iterator<Item = (GoValue, GoValue)>> = match &over {
            GoValue::Nil => Box::new(std::iter::empty()),
            GoValue::Int(count) => Box::new((0..*count).map(|turn| (GoValue::Int(turn), GoValue::Int(turn)))),
            GoValue::List(items) => Box::new((0..).map(GoValue::Int).zip(items.iter().cloned())),
            GoValue::Map(map) => Box::new(
                map.entries
                    .iter()
                    .map(|(key, item)| (key.as_str().into(), item.clone())),
            ),
            _ => return Err(format!("range can't iterate over a {}", over.kind())),
        };
        let (scope, mut is_empty) = (self.variables.len(), true);
        for (key, item) in turns {
            is_empty = false;
            self.bind(&branch.condition, &[item.clone(), key])?;
            let flow = self.block(&branch.body, &item)?;
            self.variables.truncate(scope);
            if flow == LoopFlow::Break {
                break;
            }
        }
        self.block(if is_empty { otherwise } else { &[] }, dot)
    }

    fn call_template(
        &mut self,
        name: &str,
        argument: &'a TemplatePipeline<'a>,
        dot: &GoValue,
    ) -> Result<LoopFlow, String> {
        let dot = self.pipeline(argument, dot)?;
        let body = (self.tree.defined.get(name)).ok_or_else(|| format!("template {name:?} not defined"))?;
        let outer = std::mem::replace(&mut self.variables, vec![("$", dot.clone())]);
        let flow = self.block(body, &dot);
        self.variables = outer;
        flow
    }

    fn variable(&mut self, name: &str) -> Result<&mut GoValue, String> {
        self.spend(self.variables.len())?;
        let found = self.variables.iter_mut().rev().find(|variable| variable.0 == name);
        found
            .map(|variable| &mut variable.1)
            .ok_or_else(|| format!("undefined variable {name:?}"))
    }

    /// Gives the first of `values` to the last variable of a pipeline, and so on.
    fn bind(&mut self, pipeline: &TemplatePipeline<'a>, values: &[GoValue]) -> Result<(), String> {
        for (name, value) in pipeline.variables.iter().rev().zip(values) {
            if pipeline.assigns {
                *self.variable(name)? = value.clone();
            } else {
                self.variables.push((name, value.clone()));
            }
        }
        Ok(())
    }

    fn pipeline(&mut self, pipeline: &'a TemplatePipeline<'a>, dot: &GoValue) -> Evaluated {
        let value = self.commands(pipeline, dot)?;
        self.bind(pipeline, std::slice::from_ref(&value))?;
        Ok(value)
    }

    fn commands(&mut self, pipeline: &'a TemplatePipeline<'a>, dot: &GoValue) -> Evaluated {
        self.line = pipeline.line;
        let mut piped = None;
        for (first, arguments) in pipeline.commands.iter().filter_map(|command| command.split_first()) {
            piped = Some(self.operand(first, arguments, piped, dot)?);
        }
        Ok(piped.unwrap_or(GoValue::Nil))
    }

    fn operand(
        &mut self,
        operand: &'a TemplateOperand<'a>,
        arguments: &'a [TemplateOperand<'a>],
        piped: Option<GoValue>,
        dot: &GoValue,
    ) -> Evaluated {
        self.spend(operand.fields.len())?;
        let has_arguments = !arguments.is_empty() || piped.is_some();
        let value = match &operand.term {
            TemplateTerm::Function(function) => self.call(function, arguments, piped, dot)?,
            _ if has_arguments => return self.method(operand, arguments, piped, dot),
            term => self.term(term, dot)?,
        };
        self.fields(value, operand.fields)
    }

    fn term(&mut self, term: &'a TemplateTerm<'a>, dot: &GoValue) -> Evaluated {
        match term {
            TemplateTerm::Dot => Ok(dot.clone()),
            TemplateTerm::Variable(name) => self.variable(name).cloned(),
            TemplateTerm::Literal(value) => Ok(value.clone()),
            TemplateTerm::Function(function) => self.call(function, &[], None, dot),
            TemplateTerm::Nested(pipeline) => self.pipeline(pipeline, dot),
        }
    }

    fn fields(&self, value: GoValue, fields: &str) -> Evaluated {
        (fields.split_terminator('.')).try_fold(value, |value, name| value.field(name, self.is_strict))
    }

    /// Calls the one method that takes an argument: `.Tags.Contains TAG`.
    fn method(
        &mut self,
        operand: &'a TemplateOperand<'a>,
        arguments: &'a [TemplateOperand<'a>],
        piped: Option<GoValue>,
        dot: &GoValue,
    ) -> Evaluated {
        let (owner, name) = operand.fields.rsplit_once('.').unwrap_or(("", operand.fields));
        let wanted = match (name, arguments, piped) {
            ("Contains", [], Some(wanted)) => wanted,
            ("Contains", [wanted], None) => self.operand(wanted, &[], None, dot)?,
            _ => return Err("can't give argument to non-function".into()),
        };
        let value = self.term(&operand.term, dot)?;
        let list = self.fields(value, owner)?;
        self.spend(list.weight()?)?;
        crate::functions::contains(&list, &wanted)
    }

    fn call(
        &mut self,
        function: &TemplateFunction,
        arguments: &'a [TemplateOperand<'a>],
        piped: Option<GoValue>,
        dot: &GoValue,
    ) -> Evaluated {
        function.check_count(arguments.len() + usize::from(piped.is_some()))?;
        let mut values = Vec::new();
        for argument in arguments {
            let value = self.operand(argument, &[], None, dot)?;
            if matches!(function.body, FunctionBody::FirstThatIs(truth) if truth == value.is_true()) {
                return Ok(value);
            }
            values.push(value);
        }
        values.extend(piped);
        let result = self.apply(function, values);
        result.map_err(|error| format!("error calling {}: {error}", function.name))
    }

    fn apply(&mut self, function: &TemplateFunction, mut values: Vec<GoValue>) -> Evaluated {
        let result = match function.body {
            FunctionBody::FirstThatIs(_) => return Ok(values.pop().unwrap_or(GoValue::Nil)),
            FunctionBody::Lookup(apply) => return apply(&values),
            FunctionBody::OfHost => {
                self.spend(self.host.item_count())?;
                self.host.call(function.name, &values)?
            }
            FunctionBody::Pure(apply) => {
                for value in &values {
                    self.spend(value.weight()?)?;
                }
                apply(&values)?
            }
        };
        self.spend(result.weight()?)?;
        Ok(result)
    }
}
