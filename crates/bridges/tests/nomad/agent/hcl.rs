//! Parser for jobs in HCL, as far as the tests need it: job, group and task blocks with plain values.

use hcl::{Block, Body, Expression, Structure};
use serde_json::{Map, Value, json};

/// Parses a job; returns a description of the error.
pub fn parse(text: &str) -> Result<Value, String> {
    let body: Body = hcl::from_str(text).map_err(|error| error.to_string())?;
    let blocks: Vec<&Block> = body.blocks().collect();
    let [job] = *blocks else {
        return Err("exactly one job has to be there".to_owned());
    };
    if job.identifier() != "job" {
        return Err(format!("unsupported block type {}", job.identifier()));
    }
    let mut parsed = named(job, "ID")?;
    parsed.insert("Name".to_owned(), parsed["ID"].clone());
    Ok(Value::Object(parsed))
}

/// Returns a block with one label, which is its name.
fn named(block: &Block, name: &str) -> Result<Map<String, Value>, String> {
    let label = block.labels().first().ok_or("a name is missing")?;
    let mut object = Map::from_iter([(name.to_owned(), json!(label.as_str()))]);
    for structure in block.body().iter() {
        match structure {
            Structure::Attribute(attribute) => {
                object.insert(go_name(attribute.key()), value(attribute.expr())?);
            }
            Structure::Block(inner) => match inner.identifier() {
                "group" => push(&mut object, "TaskGroups", named(inner, "Name")?),
                "task" => push(&mut object, "Tasks", named(inner, "Name")?),
                "parameterized" => drop(object.insert("ParameterizedJob".to_owned(), json!({}))),
                // These contain keys of the user's choice.
                other @ ("meta" | "config" | "env") => {
                    let plain = inner
                        .body()
                        .attributes()
                        .map(|one| Ok((one.key().to_owned(), value(one.expr())?)));
                    object.insert(go_name(other), Value::Object(plain.collect::<Result<_, String>>()?));
                }
                other => return Err(format!("unsupported block type {other}")),
            },
        }
    }
    Ok(object)
}

fn push(object: &mut Map<String, Value>, list: &str, one: Map<String, Value>) {
    let list = object.entry(list).or_insert_with(|| json!([]));
    list.as_array_mut().unwrap().push(Value::Object(one));
}

/// Converts `task_groups` to the name in Go.
fn go_name(name: &str) -> String {
    let words = name.split('_').map(|word| {
        let (first, rest) = word.split_at(1);
        first.to_uppercase() + rest
    });
    words.collect()
}

fn value(expression: &Expression) -> Result<Value, String> {
    match expression {
        Expression::TemplateExpr(_) | Expression::Variable(_) | Expression::FuncCall(_) => {
            Err("no variables are given".to_owned())
        }
        plain => serde_json::to_value(plain).map_err(|error| error.to_string()),
    }
}
