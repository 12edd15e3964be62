//! The top level of a job file: its variables with their types and rules, its locals, and its one job.

use hcl::edit::expr::{Expression, ObjectKey};
use hcl::edit::structure::{Block, Body};
use hcl::edit::visit_mut::VisitMut as _;
use serde_json::{Map, Value};

use super::evaluate::{JobFileEntry, JobFileScope};
use super::templates::TemplateTrimmer;
use super::values::{Computed, boolean, exact, list, object, of_map, of_set, string};
use super::{JobFileFault, JobFileResult, JobFileVariables, VariableFile, encodings, normalized, offset, parse};

/// Evaluates the job of a file.
pub(super) fn evaluate_file(file: &Body, inputs: &JobFileVariables) -> JobFileResult<JobFileEntry> {
    if let Some(attribute) = file.attributes().next() {
        let message = format!("An argument named {:?} is not expected here", attribute.key.as_str());
        return Err(JobFileFault::new(offset(&attribute.key), message));
    }
    let mut scope = JobFileScope::new(inputs.folders.as_ref());
    let mut of_files = Map::new();
    for values in &inputs.files {
        let read = read_values(values, &mut scope);
        of_files.extend(read.map_err(|problem| format!("{}: {problem}", values.name))?);
    }
    let given = GivenVariables { inputs, of_files };
    for block in file.blocks() {
        declare(block, &given, &mut scope).map_err(|fault| fault.or_at(offset(&block.ident)))?;
    }
    if let Some(name) = inputs.flags.keys().find(|name| !scope.variables.contains_key(*name)) {
        return Err(format!("Undefined -var variable: the job file declares no variable {name:?}").into());
    }
    for variable in file.get_blocks("variable") {
        for rule in variable.body.get_blocks("validation") {
            validate(rule, &mut scope).map_err(|fault| fault.or_at(offset(&rule.ident)))?;
        }
    }
    for name in scope.locals.keys().copied().collect::<Vec<_>>() {
        scope.local(name)?;
    }
    match file.get_blocks("job").collect::<Vec<_>>()[..] {
        [job] => scope.block(job),
        [] => Err("Missing job block: a job file has one block job \"NAME\" { … }"
            .to_owned()
            .into()),
        [_, second, ..] => Err(JobFileFault::new(
            offset(&second.ident),
            "Only one job block is allowed".to_owned(),
        )),
    }
}

/// The values that the caller gives.
struct GivenVariables<'a> {
    inputs: &'a JobFileVariables,
    of_files: Map<String, Value>,
}

fn read_values(file: &VariableFile, scope: &mut JobFileScope<'_>) -> Computed<Map<String, Value>> {
    let text = normalized(&file.text)?;
    if text.trim_start().starts_with('{') {
        let values = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        return object(&encodings::ordered(values)?).cloned();
    }
    let (body, mut values) = (parse(&text)?, Map::new());
    if body.blocks().next().is_some() {
        return Err("it has a block; write NAME = VALUE".to_owned());
    }
    for attribute in body.attributes() {
        let name = attribute.key.as_str();
        let value = scope.value(&attribute.value);
        let value = value.map_err(|fault| format!("Invalid value for variable {name:?}: {}", fault.message))?;
        values.insert(name.to_owned(), value);
    }
    Ok(values)
}

fn declare<'a>(block: &'a Block, given: &GivenVariables<'_>, scope: &mut JobFileScope<'a>) -> JobFileResult<()> {
    match (block.ident.as_str(), &block.labels[..]) {
        ("job", _) => {}
        ("variable", [name]) => {
            let mut arguments = block.body.attributes().map(|attribute| attribute.key.as_str());
            if let Some(other) = arguments.find(|key| !matches!(*key, "type" | "default" | "description")) {
                return Err(format!("An argument named {other:?} is not expected here").into());
            }
            let argument = |name| block.body.get_attribute(name).map(|attribute| &attribute.value);
            define(name.as_str(), argument("type"), argument("default"), given, scope)?;
        }
        ("variables", []) => {
            for attribute in block.body.attributes() {
                define(attribute.key.as_str(), None, Some(&attribute.value), given, scope)?;
            }
        }
        ("locals", []) => {
            for attribute in block.body.attributes() {
                if scope.locals.insert(attribute.key.as_str(), &attribute.value).is_some() {
                    return Err(format!("Duplicate local {:?}", attribute.key.as_str()).into());
                }
            }
        }
        (name, labels) => {
            return Err(format!(
                "Blocks of type {name:?} with {} labels are not expected here",
                labels.len()
            )
            .into());
        }
    }
    Ok(())
}

fn define(
    name: &str,
    kind: Option<&Expression>,
    default: Option<&Expression>,
    given: &GivenVariables<'_>,
    scope: &mut JobFileScope<'_>,
) -> JobFileResult<()> {
    let invalid = |reason: String| JobFileFault::from(format!("Invalid value for variable {name:?}: {reason}"));
    let default = default.map(|default| scope.value(default)).transpose()?;
    let of_file = given.of_files.get(name);
    let of_environment = given.inputs.environment.get(name).filter(|_| of_file.is_none());
    let value = match (given.inputs.flags.get(name).or(of_environment), of_file) {
        (Some(flag), _) => {
            let is_collection = default
                .as_ref()
                .is_some_and(|default| default.is_array() || default.is_object());
            if kind.map_or(is_collection, |kind| kind.as_func_call().is_some()) {
                let text = normalized(flag).map_err(invalid)?;
                let parsed = hcl::edit::parser::parse_expr(&text);
                let mut parsed = parsed.map_err(|error| invalid(error.message().to_owned()))?;
                TemplateTrimmer(&text).visit_expr_mut(&mut parsed);
                scope.value(&parsed).map_err(|fault| invalid(fault.message))?
            } else {
                // Without a type, the variable has that of its default.
                match default.filter(|_| kind.is_none()) {
                    Some(Value::Bool(_)) => boolean(&flag.as_str().into()).map_err(invalid)?.into(),
                    Some(Value::Number(_)) => exact(&flag.as_str().into()).map_err(invalid)?,
                    _ => flag.as_str().into(),
                }
            }
        }
        (None, Some(value)) => value.clone(),
        (None, None) => default.ok_or_else(|| {
            format!(
                "Unset variable {name:?}: pass --var {name}=VALUE or --var-file FILE, set NOMAD_VAR_{name}, or give it a default"
            )
        })?,
    };
    let value = kind
        .map_or_else(|| Ok(value.clone()), |kind| convert(&value, kind))
        .map_err(invalid)?;
    if kind
        .and_then(Expression::as_func_call)
        .is_some_and(|kind| kind.name.name.as_str() == "set")
    {
        scope.sets.insert(name.to_owned());
    }
    match scope.variables.insert(name.to_owned(), value) {
        Some(_) => Err(format!("Duplicate variable {name:?}").into()),
        None => Ok(()),
    }
}

fn validate(rule: &Block, scope: &mut JobFileScope<'_>) -> JobFileResult<()> {
    let (Some(condition), Some(message)) = (
        rule.body.get_attribute("condition"),
        rule.body.get_attribute("error_message"),
    ) else {
        return Err("a validation block needs condition and error_message".to_owned().into());
    };
    if boolean(&scope.value(&condition.value)?)? {
        return Ok(());
    }
    Err(format!("Invalid value for variable: {}", string(&scope.value(&message.value)?)?).into())
}

/// Converts a value to a type such as `list(string)`.
pub(super) fn convert(value: &Value, kind: &Expression) -> Computed {
    let (name, inner) = match kind {
        Expression::Variable(name) => (name.as_str(), None),
        Expression::FuncCall(call) if call.args.len() == 1 => (call.name.name.as_str(), call.args.get(0)),
        _ => ("", None),
    };
    let items = |inner| {
        list(value)?
            .iter()
            .map(|item| convert(item, inner))
            .collect::<Computed<Vec<_>>>()
    };
    Ok(match (name, inner) {
        _ if value.is_null() => Value::Null,
        ("any", None) => value.clone(),
        ("string", None) => string(value)?.into(),
        ("number", None) => exact(value)?,
        ("bool", None) => boolean(value)?.into(),
        ("list", Some(inner)) => items(inner)?.into(),
        ("set", Some(inner)) => of_set(items(inner)?),
        ("map", Some(inner)) => {
            let fields = object(value)?
                .iter()
                .map(|(key, field)| Ok((key.clone(), convert(field, inner)?)));
            of_map(fields.collect::<Computed<_>>()?)
        }
        ("tuple", Some(Expression::Array(kinds))) if list(value)?.len() == kinds.len() => list(value)?
            .iter()
            .zip(kinds)
            .map(|(item, kind)| convert(item, kind))
            .collect::<Computed<_>>()?,
        ("object", Some(Expression::Object(kinds))) => {
            let mut fields = Map::new();
            for (key, kind) in kinds {
                let key = match key {
                    ObjectKey::Ident(name) => name.as_str(),
                    ObjectKey::Expression(key) => key.as_str().unwrap_or_default(),
                };
                let field = object(value)?
                    .get(key)
                    .ok_or_else(|| format!("attribute {key:?} is required"))?;
                fields.insert(key.to_owned(), convert(field, kind.expr())?);
            }
            of_map(fields)
        }
        _ => return Err("its type is not valid, or is a tuple of a different length".to_owned()),
    })
}
