//! Evaluates expressions, templates and `dynamic` blocks within a budget.
//!
//! Every value that an expression yields is paid for by its size, so loops in loops and doubling locals end early.

use std::collections::{BTreeMap, BTreeSet};

use hcl::edit::expr::{
    BinaryOp, BinaryOperator, Expression, ForExpr, FuncCall, ObjectKey, TraversalOperator, UnaryOperator,
};
use hcl::edit::structure::{Block, Body, Structure};
use hcl::edit::template::{Directive, Element, Strip, Template};
use hcl::edit::{Decorated, Ident};
use serde_json::{Map, Value, json};

use super::values::{VALUE_BYTES_MIN, boolean, count, list, number, of_map, of_number, room, string, weight};
use super::{JobFileFault, JobFileResult, functions, offset};

/// The most bytes of values that one file may compute.
const WORK_BYTES_MAX: usize = 64 << 20;
/// The deepest nesting of expressions, through all locals that they use.
const EXPRESSION_DEPTH_MAX: usize = 512;

/// An evaluated attribute or block.
pub(super) struct JobFileEntry {
    pub name: String,
    pub at: Option<usize>,
    pub content: JobFileContent,
}

/// The content of an entry.
pub(super) enum JobFileContent {
    Attribute(Value),
    Block {
        labels: Vec<String>,
        entries: Vec<JobFileEntry>,
    },
}

/// The names that expressions can use, and the work that they have done.
#[derive(Default)]
pub(super) struct JobFileScope<'a> {
    /// The values of `var.NAME`.
    pub variables: Map<String, Value>,
    /// The variables whose type is a set.
    pub sets: BTreeSet<String>,
    /// The definitions of `local.NAME`.
    pub locals: BTreeMap<&'a str, &'a Expression>,
    /// The locals that have been used; none while one is being computed.
    computed: BTreeMap<String, Option<Value>>,
    /// The variables of loops, innermost last.
    bound: Vec<(String, Value)>,
    work_bytes: usize,
    depth: usize,
}

type TraversalSteps = [Decorated<TraversalOperator>];

impl JobFileScope<'_> {
    fn spend(&mut self, bytes: usize) -> JobFileResult<()> {
        self.work_bytes = self.work_bytes.saturating_add(bytes);
        if self.work_bytes > WORK_BYTES_MAX {
            return Err(
                format!("the file computes more than {WORK_BYTES_MAX} bytes of values; use smaller loops").into(),
            );
        }
        Ok(())
    }

    /// Evaluates a block.
    pub(super) fn block(&mut self, block: &Block) -> JobFileResult<JobFileEntry> {
        let labels = block.labels.iter().map(|label| label.as_str().to_owned()).collect();
        self.block_entry(block.ident.as_str(), labels, block)
    }

    fn block_entry(&mut self, name: &str, labels: Vec<String>, block: &Block) -> JobFileResult<JobFileEntry> {
        let at = offset(&block.ident);
        let bytes =
            4 * VALUE_BYTES_MIN + name.len() + labels.iter().map(|label| VALUE_BYTES_MIN + label.len()).sum::<usize>();
        let entries = self
            .spend(bytes)
            .and_then(|()| self.body(&block.body))
            .map_err(|fault| fault.or_at(at))?;
        Ok(JobFileEntry {
            name: name.to_owned(),
            at,
            content: JobFileContent::Block { labels, entries },
        })
    }

    fn body(&mut self, body: &Body) -> JobFileResult<Vec<JobFileEntry>> {
        let mut entries = Vec::new();
        for structure in body {
            match structure {
                Structure::Attribute(attribute) => {
                    let (name, at) = (attribute.key.as_str().to_owned(), offset(&attribute.key));
                    self.spend(VALUE_BYTES_MIN + name.len())?;
                    let content =
                        JobFileContent::Attribute(self.value(&attribute.value).map_err(|fault| fault.or_at(at))?);
                    entries.push(JobFileEntry { name, at, content });
                }
                Structure::Block(block) if block.ident.as_str() == "dynamic" => {
                    self.dynamic(block, &mut entries)
                        .map_err(|fault| fault.or_at(offset(&block.ident)))?;
                }
                Structure::Block(block) => entries.push(self.block(block)?),
            }
        }
        Ok(entries)
    }

    fn dynamic(&mut self, block: &Block, entries: &mut Vec<JobFileEntry>) -> JobFileResult<()> {
        let argument = |name| block.body.get_attribute(name).map(|attribute| &attribute.value);
        let content = block.body.get_blocks("content").next();
        let known = 2 + usize::from(argument("iterator").is_some()) + usize::from(argument("labels").is_some());
        let ([name], Some(collection), Some(content), true) = (
            &block.labels[..],
            argument("for_each"),
            content,
            block.body.len() == known,
        ) else {
            return Err(
                "a dynamic block has one label, for_each and a content block, and may have iterator and labels"
                    .to_owned()
                    .into(),
            );
        };
        let iterator = argument("iterator")
            .and_then(Expression::as_variable)
            .map_or(name.as_str(), |name| name.as_str());
        for (key, value) in self.pairs(collection)? {
            self.spend(iterator.len())?;
            self.bound
                .push((iterator.to_owned(), json!({"key": key, "value": value})));
            let labels = argument("labels").map_or(Ok(json!([])), |labels| self.value(labels))?;
            let labels = list(&labels)?.iter().map(string).collect::<Result<_, _>>()?;
            entries.push(self.block_entry(name.as_str(), labels, content)?);
            self.bound.pop();
        }
        Ok(())
    }

    /// Returns the keys and values of a collection. The key of a set's item is the item.
    fn pairs(&mut self, collection: &Expression) -> JobFileResult<Vec<(Value, Value)>> {
        let is_set = self.is_set(collection, 0);
        Ok(match self.value(collection)? {
            Value::Array(items) if is_set => items.into_iter().map(|item| (item.clone(), item)).collect(),
            Value::Array(items) => items
                .into_iter()
                .enumerate()
                .map(|(at, item)| (at.into(), item))
                .collect(),
            Value::Object(fields) => fields.into_iter().map(|(key, value)| (key.into(), value)).collect(),
            _ => return Err("a loop needs a list, a set or a map".to_owned().into()),
        })
    }

    fn is_set(&self, expression: &Expression, depth: usize) -> bool {
        match expression {
            Expression::FuncCall(call) => matches!(call.name.name.as_str(), "toset" | "setunion" | "setintersection"),
            Expression::Traversal(path) if depth < 8 => {
                let (Some(root), [step]) = (path.expr.as_variable(), &path.operators[..]) else {
                    return false;
                };
                match (root.as_str(), &**step) {
                    ("var", TraversalOperator::GetAttr(name)) => self.sets.contains(name.as_str()),
                    ("local", TraversalOperator::GetAttr(name)) => self
                        .locals
                        .get(name.as_str())
                        .is_some_and(|local| self.is_set(local, depth + 1)),
                    _ => false,
                }
            }
            _ => false,
        }
    }

    /// Runs `each` with the variables of a loop bound to every item of a collection.
    fn repeat(
        &mut self,
        (key_name, value_name): (Option<&Decorated<Ident>>, &Ident),
        collection: &Expression,
        each: &mut dyn FnMut(&mut Self) -> JobFileResult<()>,
    ) -> JobFileResult<()> {
        let outer = self.bound.len();
        for (key, value) in self.pairs(collection)? {
            self.spend(value_name.len() + key_name.map_or(0, |name| name.len()))?;
            self.bound.extend(key_name.map(|name| (name.as_str().to_owned(), key)));
            self.bound.push((value_name.as_str().to_owned(), value));
            let done = each(self);
            self.bound.truncate(outer);
            done?;
        }
        Ok(())
    }

    /// Evaluates an expression.
    pub(super) fn value(&mut self, expression: &Expression) -> JobFileResult<Value> {
        self.spend(VALUE_BYTES_MIN)?;
        if self.depth >= EXPRESSION_DEPTH_MAX {
            return Err(format!("expressions are nested more than {EXPRESSION_DEPTH_MAX} deep").into());
        }
        self.depth += 1;
        let value = self.compute(expression);
        self.depth -= 1;
        let value = value?;
        let bytes = weight(&value);
        self.spend(bytes)?;
        room(bytes)?;
        Ok(value)
    }

    fn compute(&mut self, expression: &Expression) -> JobFileResult<Value> {
        Ok(match expression {
            Expression::Null(_) => Value::Null,
            Expression::Bool(flag) => (**flag).into(),
            Expression::Number(number) => match number.as_i64() {
                Some(whole) => whole.into(),
                None => of_number(number.as_f64().unwrap_or(f64::NAN))?,
            },
            Expression::String(text) => text.as_str().into(),
            Expression::Array(items) => items
                .iter()
                .map(|item| self.value(item))
                .collect::<JobFileResult<_>>()?,
            Expression::Object(fields) => {
                let mut map = Map::new();
                for (key, value) in fields {
                    let key = match key {
                        ObjectKey::Ident(name) => name.as_str().to_owned(),
                        ObjectKey::Expression(key) => string(&self.value(key)?)?,
                    };
                    map.insert(key, self.value(value.expr())?);
                }
                of_map(map)
            }
            Expression::StringTemplate(template) => match template.as_single_element() {
                Some(Element::Interpolation(only)) => self.value(&only.expr)?,
                _ => self.text(template, 0)?,
            },
            Expression::HeredocTemplate(heredoc) => self.text(&heredoc.template, heredoc.indent().unwrap_or(0))?,
            Expression::Parenthesis(inner) => self.value(inner.inner())?,
            Expression::Variable(name) => self.named(name.as_str(), &[])?,
            Expression::Traversal(path) => match path.expr.as_variable() {
                Some(name) => self.named(name.as_str(), &path.operators)?,
                None => {
                    let start = self.value(&path.expr)?;
                    self.follow(start, &path.operators)?
                }
            },
            Expression::Conditional(choice) => {
                let holds = boolean(&self.value(&choice.cond_expr)?)?;
                self.value(if holds { &choice.true_expr } else { &choice.false_expr })?
            }
            Expression::FuncCall(call) => self.call(call)?,
            Expression::UnaryOp(operation) => {
                let operand = self.value(&operation.expr)?;
                match *operation.operator {
                    UnaryOperator::Neg => of_number(-number(&operand)?)?,
                    UnaryOperator::Not => (!boolean(&operand)?).into(),
                }
            }
            Expression::BinaryOp(operation) => self.binary(operation)?,
            Expression::ForExpr(each) => self.comprehension(each)?,
        })
    }

    fn binary(&mut self, operation: &BinaryOp) -> JobFileResult<Value> {
        let (left, right) = (self.value(&operation.lhs_expr)?, self.value(&operation.rhs_expr)?);
        Ok(match *operation.operator {
            BinaryOperator::Eq => (left == right).into(),
            BinaryOperator::NotEq => (left != right).into(),
            BinaryOperator::And => (boolean(&left)? && boolean(&right)?).into(),
            BinaryOperator::Or => (boolean(&left)? || boolean(&right)?).into(),
            BinaryOperator::Less => (number(&left)? < number(&right)?).into(),
            BinaryOperator::LessEq => (number(&left)? <= number(&right)?).into(),
            BinaryOperator::Greater => (number(&left)? > number(&right)?).into(),
            BinaryOperator::GreaterEq => (number(&left)? >= number(&right)?).into(),
            BinaryOperator::Plus => of_number(number(&left)? + number(&right)?)?,
            BinaryOperator::Minus => of_number(number(&left)? - number(&right)?)?,
            BinaryOperator::Mul => of_number(number(&left)? * number(&right)?)?,
            BinaryOperator::Div => of_number(number(&left)? / number(&right)?)?,
            BinaryOperator::Mod => of_number(number(&left)? % number(&right)?)?,
        })
    }

    fn comprehension(&mut self, each: &ForExpr) -> JobFileResult<Value> {
        let (mut items, mut fields) = (Vec::new(), Map::new());
        let intro = &each.intro;
        self.repeat(
            (intro.key_var.as_ref(), &intro.value_var),
            &intro.collection_expr,
            &mut |scope| {
                if let Some(condition) = &each.cond
                    && !boolean(&scope.value(&condition.expr)?)?
                {
                    return Ok(());
                }
                let value = scope.value(&each.value_expr)?;
                let Some(key) = &each.key_expr else {
                    items.push(value);
                    return Ok(());
                };
                let key = string(&scope.value(key)?)?;
                match fields.get_mut(&key) {
                    Some(Value::Array(group)) if each.grouping => group.push(value),
                    Some(_) => return Err(format!("Duplicate object key {key:?}").into()),
                    None => _ = fields.insert(key, if each.grouping { json!([value]) } else { value }),
                }
                Ok(())
            },
        )?;
        Ok(if each.key_expr.is_some() {
            of_map(fields)
        } else {
            items.into()
        })
    }

    fn call(&mut self, call: &FuncCall) -> JobFileResult<Value> {
        let name = call.name.name.as_str();
        if matches!(name, "try" | "can") {
            let first = call.args.iter().find_map(|argument| self.value(argument).ok());
            self.spend(0)?;
            return match name {
                "can" => Ok(first.is_some().into()),
                _ => first.ok_or_else(|| "no argument of \"try\" has a value".to_owned().into()),
            };
        }
        if let ("convert", Some(value), Some(kind)) = (name, call.args.get(0), call.args.get(1)) {
            return Ok(super::variables::convert(&self.value(value)?, kind)?);
        }
        let mut arguments = call
            .args
            .iter()
            .map(|argument| self.value(argument))
            .collect::<JobFileResult<Vec<_>>>()?;
        if call.args.expand_final() {
            let last = arguments.pop().unwrap_or_default();
            arguments.extend_from_slice(list(&last)?);
        }
        self.spend(functions::cost_bytes(name, &arguments))?;
        let result = functions::call(name, &arguments);
        if result.is_err() {
            // A function may have done most of its work before it failed, and `try` goes on.
            self.spend(functions::FAILURE_COST_BYTES)?;
        }
        Ok(result.map_err(|reason| format!("Call to function {name:?} failed: {reason}"))?)
    }

    /// Evaluates a name with the steps behind it. An unknown name is left to the node, as `${NAME…}`.
    fn named(&mut self, root: &str, steps: &TraversalSteps) -> JobFileResult<Value> {
        if let Some((_, value)) = self.bound.iter().rfind(|(name, _)| name == root) {
            let value = value.clone();
            return self.follow(value, steps);
        }
        if matches!(root, "var" | "local") {
            let (first, rest) = steps
                .split_first()
                .ok_or_else(|| format!("{root} needs a name, as in {root}.NAME"))?;
            let name = string(&self.key(first)?)?;
            let value = if root == "var" {
                self.variables.get(&name).cloned()
            } else {
                self.local(&name)?
            };
            let value = value.ok_or_else(|| format!("Unsupported attribute: {root}.{name} is not defined"))?;
            return self.follow(value, rest);
        }
        let mut path = root.to_owned();
        for step in steps {
            path += &match &**step {
                TraversalOperator::Index(index) => format!("[{}]", self.value(index)?),
                _ => format!(".{}", string(&self.key(step)?)?),
            };
        }
        Ok(format!("${{{path}}}").into())
    }

    /// Returns the value of a local, which it computes at its first use.
    pub(super) fn local(&mut self, name: &str) -> JobFileResult<Option<Value>> {
        let Some(&definition) = self.locals.get(name) else {
            return Ok(None);
        };
        match self.computed.get(name) {
            Some(None) => return Err(format!("local.{name} refers to itself").into()),
            Some(value) => return Ok(value.clone()),
            None => self.computed.insert(name.to_owned(), None),
        };
        let bound = std::mem::take(&mut self.bound);
        let value = self.value(definition).map_err(|fault| fault.or_at(offset(definition)));
        self.bound = bound;
        self.computed.remove(name);
        let value = Some(value?);
        self.computed.insert(name.to_owned(), value.clone());
        Ok(value)
    }

    fn key(&mut self, step: &TraversalOperator) -> JobFileResult<Value> {
        match step {
            TraversalOperator::GetAttr(name) => {
                self.spend(VALUE_BYTES_MIN + name.len())?;
                Ok(name.as_str().into())
            }
            TraversalOperator::LegacyIndex(index) => self.spend(VALUE_BYTES_MIN).map(|()| (**index).into()),
            TraversalOperator::Index(index) => self.value(index),
            _ => Err("a splat needs a list".to_owned().into()),
        }
    }

    fn follow(&mut self, mut value: Value, mut steps: &TraversalSteps) -> JobFileResult<Value> {
        self.spend(weight(&value) + steps.len())?;
        if steps.len() > EXPRESSION_DEPTH_MAX {
            return Err(format!("an expression has more than {EXPRESSION_DEPTH_MAX} attributes and indexes").into());
        }
        while let Some((step, rest)) = steps.split_first() {
            let is_attribute = |step: &&Decorated<TraversalOperator>| {
                matches!(
                    ***step,
                    TraversalOperator::GetAttr(_) | TraversalOperator::LegacyIndex(_)
                )
            };
            let splat = match &**step {
                TraversalOperator::FullSplat(_) => Some(rest.len()),
                TraversalOperator::AttrSplat(_) => Some(rest.iter().take_while(is_attribute).count()),
                _ => None,
            };
            let (inner, after) = rest.split_at(splat.unwrap_or(0));
            value = match (splat, value) {
                (None, value) => item(value, &self.key(step)?)?,
                (_, Value::Null) => json!([]),
                (_, Value::Array(items)) => items
                    .into_iter()
                    .map(|item| self.follow(item, inner))
                    .collect::<JobFileResult<_>>()?,
                (_, single) => Value::Array(vec![self.follow(single, inner)?]),
            };
            steps = after;
        }
        Ok(value)
    }

    /// Renders a string or a heredoc, from whose lines outside directives the parser has removed `margin` characters.
    fn text(&mut self, template: &Template, margin: usize) -> JobFileResult<Value> {
        let mut output = TemplateOutput {
            text: String::new(),
            margin,
            directives: 0,
        };
        self.render(template, (Strip::None, Strip::None), &mut output)?;
        Ok(output.text.into())
    }

    /// Appends a template's text. The marks are those of the directives before and after it.
    fn render(
        &mut self,
        template: &Template,
        (before, after): (Strip, Strip),
        output: &mut TemplateOutput,
    ) -> JobFileResult<()> {
        let mut previous = before;
        for (at, element) in template.iter().enumerate() {
            match element {
                Element::Literal(literal) => {
                    self.spend(VALUE_BYTES_MIN + literal.len())?;
                    let next = template.get(at + 1).map_or(after, |next| marks(next).0);
                    output.push_literal(literal, previous.strip_end(), next.strip_start());
                }
                Element::Interpolation(inner) => output.text.push_str(&string(&self.value(&inner.expr)?)?),
                Element::Directive(directive) => {
                    output.directives += 1;
                    self.directive(directive, output)?;
                    output.directives -= 1;
                }
            }
            room(output.text.len())?;
            previous = marks(element).1;
        }
        Ok(())
    }

    fn directive(&mut self, directive: &Directive, output: &mut TemplateOutput) -> JobFileResult<()> {
        match directive {
            Directive::If(choice) => {
                let (then, otherwise, end) = (&choice.if_expr, choice.else_expr.as_ref(), choice.endif_expr.strip);
                if boolean(&self.value(&then.cond_expr)?)? {
                    return self.render(
                        &then.template,
                        (then.strip, otherwise.map_or(end, |other| other.strip)),
                        output,
                    );
                }
                otherwise.map_or(Ok(()), |other| self.render(&other.template, (other.strip, end), output))
            }
            Directive::For(each) => {
                let (head, end) = (&each.for_expr, each.endfor_expr.strip);
                self.repeat(
                    (head.key_var.as_ref(), &head.value_var),
                    &head.collection_expr,
                    &mut |scope| scope.render(&head.template, (head.strip, end), output),
                )
            }
        }
    }
}

/// Returns the `~` marks of an element's first and last tag.
fn marks(element: &Element) -> (Strip, Strip) {
    match element {
        Element::Literal(_) => (Strip::None, Strip::None),
        Element::Interpolation(inner) => (inner.strip, inner.strip),
        Element::Directive(directive) => match &**directive {
            Directive::If(choice) => (choice.if_expr.strip, choice.endif_expr.strip),
            Directive::For(each) => (each.for_expr.strip, each.endfor_expr.strip),
        },
    }
}

/// The text of a template that is being rendered.
struct TemplateOutput {
    text: String,
    /// The indentation that `<<-` removes.
    margin: usize,
    /// Number of the directives around the current element.
    directives: usize,
}

impl TemplateOutput {
    /// Appends a literal. A `~` strips only its first or last line, since each line is a literal of its own in HCL.
    fn push_literal(&mut self, literal: &str, strips_start: bool, strips_end: bool) {
        // The parser may have removed all of the indentation that `~` would strip.
        let was_stripped = self.margin > 0 && self.directives == 0 && literal.ends_with('\n');
        let mut lines = literal.split_inclusive('\n').enumerate().peekable();
        while let Some((at, mut line)) = lines.next() {
            if at > 0 && self.directives > 0 {
                let indentation = line.len() - line.trim_start_matches([' ', '\t']).len();
                line = &line[indentation.min(self.margin)..];
            }
            if at == 0 && strips_start {
                line = line.trim_start();
            }
            if lines.peek().is_none() && strips_end && !was_stripped {
                line = line.trim_end();
            }
            self.text.push_str(line);
        }
    }
}

fn item(mut collection: Value, key: &Value) -> JobFileResult<Value> {
    let found = match &mut collection {
        Value::Array(items) => items.get_mut(count(key)?),
        Value::Object(fields) => fields.get_mut(&string(key)?),
        _ => None,
    };
    found
        .map(Value::take)
        .ok_or_else(|| JobFileFault::from(format!("Invalid index: the value has no item {key}")))
}
