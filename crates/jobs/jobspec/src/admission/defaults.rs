//! Fills in the defaults of a decoded job: first those that depend on other fields, then the constant ones of the schema.

use revoada_core::go_syntax::{SECOND_NS, parse_duration_ns};
use serde_json::{Map, Value, json};

use super::{InvalidJob, JobTarget, is_zero, items, text};
use crate::schema::{ABSENT, BlockSchema, JOB, JobField, JobFieldKind, UPDATE};

/// The longest id or name of a job, a group, a task or a service. Default names repeat them.
const NAME_BYTES_MAX: usize = 256;
const DAY_NS: u64 = 86_400 * SECOND_NS;

/// Fills in all defaults, and writes the fields in the order of the schema.
pub(super) fn complete_job(job: &mut Value, target: JobTarget<'_>) -> Result<(), InvalidJob> {
    let mut groups = job["TaskGroups"].take();
    complete_identity(job, target);
    check_name_lengths(job, &groups)?;
    // A stored job without the block has one of zeros.
    if ["MaxParallel", "Stagger", "HealthyDeadline"]
        .iter()
        .all(|key| job["Update"][key] == 0)
    {
        job["Update"] = Value::Null;
    } else if job["Type"] == "service" {
        default(job, "Update", json!({}));
    }
    if job["Update"].is_object() {
        fill(&mut job["Update"], UPDATE);
    }
    for group in items_mut(&mut groups) {
        complete_policies(group, job);
        complete_group(group, job);
    }
    job["TaskGroups"] = groups;
    let mut update = json!({});
    for field in UPDATE {
        let is_kept = ["Stagger", "MaxParallel"].contains(&field.json) && !is_zero(&job["Update"]["MaxParallel"]);
        update[field.json] = if is_kept {
            job["Update"][field.json].clone()
        } else {
            zero(field.kind)
        };
    }
    fill(job, JOB);
    job["Update"] = update;
    remove_merged(job);
    Ok(())
}

fn complete_identity(job: &mut Value, target: JobTarget<'_>) {
    if let Some(namespace) = target.namespace.filter(|namespace| !namespace.is_empty()) {
        job["Namespace"] = namespace.into();
    }
    if job["Region"].is_null() || job["Region"] == "global" {
        job["Region"] = target.region.into();
    }
    default(job, "Name", job["ID"].clone());
    default(job, "Namespace", "default".into());
    default(job, "Type", "service".into());
    default(job, "Datacenters", json!(["*"]));
    // Users cannot set these, and tokens must not reach those who may only read the job.
    for key in [
        "ParentID",
        "Payload",
        "DispatchIdempotencyToken",
        "ConsulToken",
        "VaultToken",
        "NomadTokenID",
    ] {
        job[key] = Value::Null;
    }
    if job["Priority"] == 0 {
        job["Priority"] = Value::Null;
    }
}

fn check_name_lengths(job: &Value, groups: &Value) -> Result<(), InvalidJob> {
    let mut named = vec![job];
    for group in items(groups) {
        for owner in std::iter::once(group).chain(items(&group["Tasks"])) {
            named.push(owner);
            named.extend(items(&owner["Services"]));
        }
    }
    let names = named
        .iter()
        .map(|block| &block["Name"])
        .chain([&job["ID"], &job["Namespace"]]);
    match names.map(text).find(|name| name.len() > NAME_BYTES_MAX) {
        Some(name) => Err(InvalidJob::of(&format!(
            "Name \"{name:.32}…\" is longer than {NAME_BYTES_MAX} bytes"
        ))),
        None => Ok(()),
    }
}

/// Merges the job's rules for updates, rescheduling and drains into a group.
fn complete_policies(group: &mut Value, job: &Value) {
    let kind = text(&job["Type"]);
    inherit(group, "Update", &job["Update"]);
    if kind != "service"
        && group["Update"]
            .as_object()
            .is_some_and(|update| update.values().all(is_zero))
    {
        group["Update"] = Value::Null;
    }
    inherit(group, "ReschedulePolicy", &job["Reschedule"]);
    let reschedule = match kind {
        "service" => json!({
            "Delay": 30 * SECOND_NS, "DelayFunction": "exponential", "MaxDelay": 3_600 * SECOND_NS, "Unlimited": true,
        }),
        "batch" => json!({"Attempts": 1, "Interval": DAY_NS, "Delay": 5 * SECOND_NS, "DelayFunction": "constant"}),
        "sysbatch" => json!({}),
        _ => Value::Null,
    };
    inherit(group, "ReschedulePolicy", &reschedule);
    inherit(group, "Migrate", &job["Migrate"]);
    match kind {
        "service" => ["Update", "Migrate"]
            .into_iter()
            .for_each(|key| default(group, key, json!({}))),
        "batch" | "sysbatch" => inherit(group, "RestartPolicy", &json!({"Attempts": 3, "Interval": DAY_NS})),
        _ => {}
    }
}

fn complete_group(group: &mut Value, job: &Value) {
    let name = text(&group["Name"]).to_owned();
    default(group, "Count", group["Scaling"]["Min"].clone());
    default(group, "Count", 1.into());
    if group["Scaling"].is_object() {
        let count = group["Count"].clone();
        let scaling = &mut group["Scaling"];
        default(scaling, "Min", count);
        scaling["ID"] = Value::Null;
        scaling["Target"] = json!({"Group": name, "Job": text(&job["ID"]), "Namespace": job["Namespace"]});
    }
    for (key, volume) in group["Volumes"].as_object_mut().into_iter().flatten() {
        volume["Name"] = key.as_str().into();
    }
    for service in items_mut(&mut group["Services"]) {
        complete_service(service, text(&job["Name"]), &name, None);
    }
    let restart = group["RestartPolicy"].clone();
    for task in items_mut(&mut group["Tasks"]) {
        inherit(task, "RestartPolicy", &restart);
        complete_task(task);
        let task_name = text(&task["Name"]).to_owned();
        for service in items_mut(&mut task["Services"]) {
            complete_service(service, text(&job["Name"]), &name, Some(&task_name));
        }
    }
}

fn complete_task(task: &mut Value) {
    if !is_zero(&task["Resources"]["Cores"]) {
        default(&mut task["Resources"], "CPU", 0.into());
    }
    if task["LogConfig"]["Enabled"] == false {
        task["LogConfig"]["Disabled"] = true.into();
    }
    if is_zero(&task["Lifecycle"]["Hook"]) {
        task["Lifecycle"] = Value::Null;
    }
    for artifact in items_mut(&mut task["Artifacts"]) {
        if artifact["GetterMode"] == "file" {
            let name = text(&artifact["GetterSource"]).rsplit('/').next().unwrap_or_default();
            let destination = format!("local/{name}");
            default(artifact, "RelativeDest", destination.into());
        }
    }
    for template in items_mut(&mut task["Templates"]) {
        if template["ChangeMode"] == "signal" {
            default(template, "ChangeSignal", "SIGHUP".into());
        }
        template["ChangeSignal"] = text(&template["ChangeSignal"]).to_uppercase().into();
        for owner in ["Uid", "Gid"] {
            if template[owner] == -1 {
                template[owner] = Value::Null;
            }
        }
    }
}

fn complete_service(service: &mut Value, job: &str, group: &str, task: Option<&str>) {
    let base = task.map_or_else(|| format!("{job}-{group}"), |task| format!("{job}-{group}-{task}"));
    let mut name = service["Name"].as_str().unwrap_or("${BASE}").to_owned();
    for (variable, value) in [
        ("${JOB}", job),
        ("${TASKGROUP}", group),
        ("${TASK}", task.unwrap_or("group")),
        ("${BASE}", &base),
    ] {
        if name.len() <= NAME_BYTES_MAX {
            name = name.replace(variable, value);
        }
    }
    default(service, "TaskName", task.into());
    default(service, "OnUpdate", "require_healthy".into());
    let (restart, on_update) = (service["CheckRestart"].clone(), service["OnUpdate"].clone());
    for check in items_mut(&mut service["Checks"]) {
        default(
            check,
            "Name",
            format!("service: \"{name:.NAME_BYTES_MAX$}\" check").into(),
        );
        default(check, "TaskName", task.into());
        check["Type"] = text(&check["Type"]).to_lowercase().into();
        default(check, "OnUpdate", format!("{:.32}", text(&on_update)).into());
        if check["CheckRestart"]["Limit"] == 0 {
            check["CheckRestart"]["Limit"] = Value::Null;
        }
        inherit(check, "CheckRestart", &restart);
    }
    service["Name"] = name.into();
}

/// Removes the fields that only a submission has.
fn remove_merged(job: &mut Value) {
    let remove = |block: &mut Value, key: &str| block.as_object_mut().map(|fields| fields.shift_remove(key));
    let clean_services = |owner: &mut Value| {
        items_mut(&mut owner["Services"])
            .iter_mut()
            .for_each(|service| _ = remove(service, "CheckRestart"));
    };
    remove(job, "Reschedule");
    remove(job, "Migrate");
    for group in items_mut(&mut job["TaskGroups"]) {
        clean_services(group);
        for task in items_mut(&mut group["Tasks"]) {
            clean_services(task);
            remove(&mut task["LogConfig"], "Enabled");
        }
    }
}

fn items_mut(list: &mut Value) -> &mut [Value] {
    list.as_array_mut().map_or(&mut [], Vec::as_mut_slice)
}

fn default(block: &mut Value, key: &str, value: Value) {
    if block[key].is_null() {
        block[key] = value;
    }
}

/// Gives the block `key` the fields of `outer` that it does not set.
fn inherit(block: &mut Value, key: &str, outer: &Value) {
    if let Some(outer) = outer.as_object() {
        default(block, key, json!({}));
        for (name, value) in outer {
            // The inherited strings are single words. Cutting a wrong one keeps it from growing with each group.
            let value = value
                .as_str()
                .map_or_else(|| value.clone(), |word| format!("{word:.32}").into());
            default(&mut block[key], name, value);
        }
    }
}

fn fill(block: &mut Value, schema: BlockSchema) {
    let mut fields = Map::with_capacity(schema.len());
    for field in schema {
        let given = block
            .get_mut(field.json)
            .map(Value::take)
            .filter(|value| !value.is_null());
        if given.is_none() && field.default == ABSENT {
            continue;
        }
        let mut value = given.unwrap_or_else(|| default_of(field));
        match (field.kind, &mut value) {
            (JobFieldKind::Block(inner), value @ Value::Object(_)) => fill(value, inner),
            (JobFieldKind::Blocks(inner), Value::Array(blocks)) => {
                blocks.iter_mut().for_each(|block| fill(block, inner))
            }
            (JobFieldKind::Named(inner), Value::Object(blocks)) => {
                blocks.values_mut().for_each(|block| fill(block, inner))
            }
            _ => {}
        }
        fields.insert(field.json.to_owned(), value);
    }
    *block = Value::Object(fields);
}

fn default_of(field: &JobField) -> Value {
    match (field.default, field.kind) {
        ("", kind) => zero(kind),
        ("null", _) => Value::Null,
        (text, JobFieldKind::Text) => text.into(),
        (text, JobFieldKind::Span) => parse_duration_ns(text).into(),
        (text, _) => serde_json::from_str(text).unwrap_or_default(),
    }
}

fn zero(kind: JobFieldKind) -> Value {
    match kind {
        JobFieldKind::Text => "".into(),
        JobFieldKind::Flag => false.into(),
        JobFieldKind::Integer(..) | JobFieldKind::Span => 0.into(),
        _ => Value::Null,
    }
}
