//! Gives the evaluated blocks of a job file the names and the types of Nomad's JSON.

use revoada_core::go_syntax::parse_duration_ns;
use serde_json::{Map, Value, json};

use super::evaluate::{JobFileContent, JobFileEntry};
use super::values::{Computed, boolean, integer, list, of_map, string};
use super::{JobFileFault, JobFileResult};
use crate::admission::{is_zero, items};
use crate::schema::{ABSENT, BlockSchema, JOB, JobField, JobFieldKind, LABEL};

/// The most blocks of a job. A job with more is too large for admission.
const BLOCKS_MAX: usize = 20_000;

/// Operators that a constraint or an affinity may use as the name of an argument.
const OPERATORS: [&str; 6] = [
    "regexp",
    "version",
    "semver",
    "set_contains",
    "set_contains_all",
    "set_contains_any",
];

/// Returns the JSON of a `job` block.
pub(super) fn job_of_entries(mut job: JobFileEntry) -> JobFileResult<Value> {
    let JobFileContent::Block { labels, entries } = &mut job.content else {
        return Err("job must be a block".to_owned().into());
    };
    let [id] = &std::mem::take(labels)[..] else {
        return Err(JobFileFault::new(
            job.at,
            "a job block has one label, its name".to_owned(),
        ));
    };
    for entry in entries.iter_mut().filter(|entry| entry.name == "task") {
        wrap_in_group(entry);
    }
    // Nomad hands `vault` down to the tasks, where admission refuses it.
    let has_vault = take_vault(entries);
    let groups_with_vault = entries.iter_mut().fold(false, |found, entry| match &mut entry.content {
        JobFileContent::Block { entries, .. } if entry.name == "group" => take_vault(entries) || found,
        _ => found,
    });
    let mut job = JobBlockReader::default().block(job, JOB)?;
    for key in ["ID", "Name"] {
        if job[key].is_null() {
            job[key] = id.as_str().into();
        }
    }
    let groups = job["TaskGroups"].as_array_mut().into_iter().flatten();
    for task in groups
        .filter(|_| has_vault || groups_with_vault)
        .filter_map(|group| group["Tasks"].as_array_mut())
        .flatten()
    {
        task["Vault"] = json!({});
    }
    Ok(job)
}

fn take_vault(entries: &mut Vec<JobFileEntry>) -> bool {
    let before = entries.len();
    entries.retain(|entry| entry.name != "vault");
    entries.len() < before
}

/// Makes a task directly in the job a group of the same name.
fn wrap_in_group(task: &mut JobFileEntry) {
    if let JobFileContent::Block { labels, .. } = &task.content {
        let content = JobFileContent::Block {
            labels: labels.clone(),
            entries: Vec::new(),
        };
        let inner = std::mem::replace(
            task,
            JobFileEntry {
                name: "group".to_owned(),
                at: task.at,
                content,
            },
        );
        if let JobFileContent::Block { entries, .. } = &mut task.content {
            entries.push(inner);
        }
    }
}

#[derive(Default)]
struct JobBlockReader {
    blocks: usize,
}

impl JobBlockReader {
    fn block(&mut self, entry: JobFileEntry, schema: BlockSchema) -> JobFileResult<Value> {
        let (name, at) = (entry.name.clone(), entry.at);
        let (labels, mut entries) = open(entry)?;
        self.blocks += 1;
        if self.blocks > BLOCKS_MAX {
            return Err(JobFileFault::new(
                at,
                format!("the job has more than {BLOCKS_MAX} blocks"),
            ));
        }
        let fields = schema.iter().filter(|field| field.default != ABSENT);
        let mut block: Value = fields.map(|field| (field.json, Value::Null)).collect();
        match (schema.iter().find(|field| field.hcl == LABEL), &labels[..]) {
            (Some(field), [label]) => block[field.json] = label.as_str().into(),
            (None, []) => {}
            (Some(_), _) => return Err(JobFileFault::new(at, format!("a {name} block has one label, its name"))),
            (None, _) => {
                return Err(JobFileFault::new(
                    at,
                    format!("No labels are expected for {name} blocks"),
                ));
            }
        }
        if matches!(name.as_str(), "constraint" | "affinity") {
            expand_operators(&mut entries, &mut block);
        }
        for entry in entries {
            let at = entry.at;
            let Some(field) = schema.iter().find(|field| field.hcl == entry.name) else {
                return Err(unexpected(&entry));
            };
            self.field(entry, field, &mut block[field.json])
                .map_err(|fault| fault.or_at(at))?;
        }
        match name.as_str() {
            "network" => separate_ports(&mut block),
            "periodic" => block["SpecType"] = "cron".into(),
            _ => {}
        }
        Ok(block)
    }

    fn field(&mut self, entry: JobFileEntry, field: &JobField, slot: &mut Value) -> JobFileResult<()> {
        let name = field.hcl;
        match (field.kind, &entry.content) {
            (_, JobFileContent::Attribute(Value::Null)) => {}
            (JobFieldKind::Blocks(schema), _) => push(slot, self.block(entry, schema)?),
            (JobFieldKind::Named(schema), _) => {
                let block = self.block(entry, schema)?;
                let label = string(&block["Name"])?;
                if !slot[&label].is_null() {
                    return Err(format!("Duplicate {name} {label:?}").into());
                }
                slot[label] = block;
            }
            (JobFieldKind::Refused, _) if matches!(name, "device" | "scaling") => push(slot, json!({})),
            (JobFieldKind::Refused, _) => *slot = json!({}),
            _ if !slot.is_null() => return Err(format!("Duplicate {name} block: only one is allowed").into()),
            (JobFieldKind::Block(schema), _) => *slot = self.block(entry, schema)?,
            (JobFieldKind::Free, _) => *slot = free(open(entry)?.1),
            (JobFieldKind::TextMap, _) => *slot = map(entry, JobFieldKind::Text)?,
            (JobFieldKind::TextsMap, _) => *slot = map(entry, JobFieldKind::Texts)?,
            (kind, JobFileContent::Attribute(value)) => {
                *slot = typed(value, kind).map_err(|reason| format!("{name}: {reason}"))?
            }
            _ => return Err(unexpected(&entry)),
        }
        Ok(())
    }
}

fn unexpected(entry: &JobFileEntry) -> JobFileFault {
    let message = match entry.content {
        JobFileContent::Attribute(_) => format!(
            "Unsupported argument: An argument named {:?} is not expected here",
            entry.name
        ),
        JobFileContent::Block { .. } => format!(
            "Unsupported block type: Blocks of type {:?} are not expected here",
            entry.name
        ),
    };
    JobFileFault::new(entry.at, message)
}

fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = Value::Array(vec![item]),
    }
}

/// Returns the labels and the entries of a block, which may be written as an attribute with an object.
fn open(entry: JobFileEntry) -> JobFileResult<(Vec<String>, Vec<JobFileEntry>)> {
    match entry.content {
        JobFileContent::Block { labels, entries } => Ok((labels, entries)),
        JobFileContent::Attribute(Value::Object(fields)) => {
            let attribute = |(name, value)| JobFileEntry {
                name,
                at: entry.at,
                content: JobFileContent::Attribute(value),
            };
            Ok((Vec::new(), fields.into_iter().map(attribute).collect()))
        }
        JobFileContent::Attribute(_) => Err(JobFileFault::new(entry.at, format!("{} must be a block", entry.name))),
    }
}

fn typed(value: &Value, kind: JobFieldKind) -> Computed {
    Ok(match kind {
        JobFieldKind::Flag => boolean(value)?.into(),
        JobFieldKind::Span if value.is_string() => parse_duration_ns(&string(value)?)
            .ok_or_else(|| format!("{value} is not a duration, such as \"30s\" or \"1h30m\""))?
            .into(),
        JobFieldKind::Integer(..) | JobFieldKind::Span => integer(value)?.into(),
        JobFieldKind::Texts => list(value)?.iter().map(string).collect::<Computed<_>>()?,
        _ => string(value)?.into(),
    })
}

fn map(entry: JobFileEntry, kind: JobFieldKind) -> JobFileResult<Value> {
    let mut fields = Map::new();
    for entry in open(entry)?.1 {
        match &entry.content {
            JobFileContent::Attribute(Value::Null) => {}
            JobFileContent::Attribute(value) => {
                let value = typed(value, kind)
                    .map_err(|reason| JobFileFault::new(entry.at, format!("{}: {reason}", entry.name)))?;
                fields.insert(entry.name, value);
            }
            JobFileContent::Block { .. } => return Err(unexpected(&entry)),
        }
    }
    Ok(of_map(fields))
}

/// Returns a driver's options, in which each block is an item of a list.
fn free(entries: Vec<JobFileEntry>) -> Value {
    let mut fields = Map::new();
    for entry in entries {
        let slot = fields.entry(entry.name).or_insert(Value::Null);
        match entry.content {
            JobFileContent::Attribute(value @ Value::Object(_)) => push(slot, value),
            JobFileContent::Attribute(value) => *slot = value,
            JobFileContent::Block { labels, entries } => {
                // No driver has blocks with labels. One level is enough for admission to see that.
                let inner = free(entries);
                push(
                    slot,
                    if labels.is_empty() {
                        inner
                    } else {
                        json!({labels.join(" "): [inner]})
                    },
                );
            }
        }
    }
    of_map(fields)
}

/// Reads the short forms `version = "…"`, `distinct_hosts = true` and `distinct_property = "…"`.
fn expand_operators(entries: &mut Vec<JobFileEntry>, block: &mut Value) {
    let mut operator = "=".to_owned();
    for entry in entries.iter_mut() {
        let argument = match entry.name.as_str() {
            "distinct_property" => "attribute",
            name if name == "distinct_hosts" || OPERATORS.contains(&name) => "value",
            _ => continue,
        };
        operator = std::mem::replace(&mut entry.name, argument.to_owned());
    }
    if operator != "=" {
        entries.retain(|entry| entry.name != "operator");
    }
    if !entries.iter().any(|entry| entry.name == "operator") {
        block["Operand"] = operator.into();
    }
}

fn separate_ports(network: &mut Value) {
    for port in items(&network["DynamicPorts"].take()) {
        let list = if is_zero(&port["Value"]) {
            "DynamicPorts"
        } else {
            "ReservedPorts"
        };
        push(&mut network[list], port.clone());
    }
}
