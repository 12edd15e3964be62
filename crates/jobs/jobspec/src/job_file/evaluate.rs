//! Evaluates expressions, templates and `dynamic` blocks within a budget.
//!
//! Every value that an expression yields is paid for by its size, so loops in loops and doubling locals end early.

use std::collections::{BTreeMap, BTreeSet};

use hcl::edit::expr::{
    BinaryOp, BinaryOperator, Expression, ForExpr, FuncCall, ObjectKey, TraversalOperator, UnaryOperator,
};
use hcl::edit::structure::{Block, Body, Structure};
use hcl::edit::template::{Directive, Element, Template};
use hcl::edit::{Decorated, Ident};
use serde_json::{Map, Value, json};

use super::values::{VALUE_BYTES_MIN, boolean, count, exact, list, of_map, room, string, weight};
use super::{JobFileFault, JobFileFolders, JobFileResult, decimal, files, functions, offset};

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
    /// The files that functions may read.
    folders: Option<&'a JobFileFolders>,
    work_bytes: usize,
    depth: usize,
}

type TraversalSteps = [Decorated<TraversalOperator>];

impl<'a> JobFileScope<'a> {
    pub(super) fn new(folders: Option<&'a JobFileFolders>) -> Self {
        Self {
            folders,
            ..Self::default()
        }
    }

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
            Expression::FuncCall(call) => matches!(
                call.name.name.as_str(),
                "toset" | "setunion" | "setintersection" | "fileset"
            ),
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
            // The parser's own value has only 64 bits.
            Expression::Number(number) => match number.as_repr() {
                Some(written) => exact(&Value::from(&**written))?,
                None => exact(&number.value().to_string().into())?,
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
                _ => self.text(template)?,
            },
            Expression::HeredocTemplate(heredoc) => self.text(&heredoc.template)?,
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
                    UnaryOperator::Neg => decimal::calculate(&0.into(), BinaryOperator::Minus, &operand)?,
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
            BinaryOperator::Less => decimal::compare(&left, &right)?.is_lt().into(),
            BinaryOperator::LessEq => decimal::compare(&left, &right)?.is_le().into(),
            BinaryOperator::Greater => decimal::compare(&left, &right)?.is_gt().into(),
            BinaryOperator::GreaterEq => decimal::compare(&left, &right)?.is_ge().into(),
            arithmetic => decimal::calculate(&left, arithmetic, &right)?,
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
        let result = match (files::reads_files(name), self.folders) {
            (true, Some(folders)) => folders.call(name, &arguments),
            (true, None) => Err(
                "filesystem function disabled: the server reads no files; `revoada apply` and `nomad job run` do"
                    .to_owned(),
            ),
            (false, _) => functions::call(name, &arguments),
        };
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

    /// Renders a string or a heredoc.
    fn text(&mut self, template: &Template) -> JobFileResult<Value> {
        let mut output = String::new();
        self.render(template, &mut output)?;
        Ok(output.into())
    }

    fn render(&mut self, template: &Template, output: &mut String) -> JobFileResult<()> {
        for element in template {
            match element {
                Element::Literal(literal) => {
                    self.spend(VALUE_BYTES_MIN + literal.len())?;
                    output.push_str(literal);
                }
                Element::Interpolation(inner) => output.push_str(&string(&self.value(&inner.expr)?)?),
                Element::Directive(directive) => self.directive(directive, output)?,
            }
            room(output.len())?;
        }
        Ok(())
    }

    fn directive(&mut self, directive: &Directive, output: &mut String) -> JobFileResult<()> {
        match directive {
            Directive::If(choice) => {
                if boolean(&self.value(&choice.if_expr.cond_expr)?)? {
                    return self.render(&choice.if_expr.template, output);
                }
                let otherwise = choice.else_expr.as_ref();
                otherwise.map_or(Ok(()), |other| self.render(&other.template, output))
            }
            Directive::For(each) => {
                let head = &each.for_expr;
                self.repeat(
                    (head.key_var.as_ref(), &head.value_var),
                    &head.collection_expr,
                    &mut |scope| scope.render(&head.template, output),
                )
            }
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
