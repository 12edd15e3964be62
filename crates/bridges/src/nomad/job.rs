//! Mapping between a job as a resource and a job in Nomad's API.
//!
//! ```yaml
//! kind: Job
//! metadata: { name: web, namespace: default, labels: { tier: front } }
//! spec: |                     # as people write jobs for Nomad; or the object that its API has (ID, TaskGroups, …)
//!   job "web" { … }
//! status:                     # what Nomad adds
//!   state: running
//!   job: { … }                # the whole job as Nomad has it, with every default
//! ```
//! A read returns the applied document, so a job can be read, changed and applied again. Nomad stores the text of
//! `spec` itself (as the job's submission), and the rest of `metadata` is in the job's meta block, which also marks it
//! as applied through revoada. Rejected: Nomad's object as the `spec`. It contains all defaults, which would become
//! fixed values with the next apply. It is shown only if there is no text, or if the job was stopped or scaled since:
//! Nomad keeps the text then, which no longer describes the job.

use revoada_core::resource::{Resource, ResourceFormat, ResourceRef};
use revoada_store::StoreError;
use serde_json::{Map, Value, json};

use super::api::JobSubmission;

/// Kind of a job.
pub(super) const KIND: &str = "Job";
/// Key in the job's meta block for the other metadata of the resource: a JSON object.
const META: &str = "revoada";
/// Field of the metadata that is in the meta block only if the applied document stated it.
const NAMESPACE: &str = "namespace";
/// Fields that Nomad adds to a job and does not accept.
const ADDED: [&str; 11] = [
    "CreateIndex",
    "JobModifyIndex",
    "ModifyIndex",
    "Stable",
    "Status",
    "StatusDescription",
    "SubmitTime",
    "Version",
    "VersionTag",
    "Dispatched",
    "NomadTokenID",
];

/// Returns the namespace of jobs that name none, from the served namespace, `*` for all.
pub(super) fn unstated(served: &str) -> &str {
    if served == "*" { "default" } else { served }
}

/// Returns the address with a namespace, if `given` is a job without one.
pub(super) fn place(given: &ResourceRef, namespace: &str) -> Option<ResourceRef> {
    let is_open = given.kind == KIND && given.group.is_empty() && given.namespace.is_empty();
    is_open.then(|| ResourceRef {
        namespace: namespace.to_owned(),
        ..given.clone()
    })
}

/// Form of a job in a resource.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ResourceJobSpec<'a> {
    /// Text in HCL.
    Hcl(&'a str),
    /// Object of Nomad's API.
    Object(&'a Map<String, Value>),
}

/// Validates a job and returns its `spec`. `namespace` is the served one, `*` for all.
pub(super) fn spec<'a>(resource: &'a Resource, namespace: &str) -> Result<ResourceJobSpec<'a>, StoreError> {
    let reference = &resource.reference;
    let refuse = |why: String| {
        Err(StoreError::invalid(format_args!(
            "{reference} cannot be stored in Nomad: {why}"
        )))
    };
    if reference.kind != KIND || !reference.group.is_empty() {
        return refuse("it stores resources of kind Job, without an API group".to_owned());
    }
    if namespace != "*" && !reference.namespace.is_empty() && reference.namespace != namespace {
        return refuse(format!("this backend serves only the namespace {namespace}"));
    }
    let fields = resource.content.as_object().into_iter().flatten();
    for (field, _) in fields {
        if !matches!(&**field, "apiVersion" | "kind" | "metadata" | "spec" | "status") {
            return refuse(format!("the field {field} is not supported"));
        }
    }
    match &resource.content["spec"] {
        Value::String(text) => Ok(ResourceJobSpec::Hcl(text)),
        // Both `nomad job inspect` and `nomad job run -json` wrap the job in this field.
        Value::Object(object) => Ok(ResourceJobSpec::Object(match object.get("Job") {
            Some(Value::Object(job)) if object.len() == 1 => job,
            _ => object,
        })),
        _ => refuse("its spec is neither a job in HCL nor an object of Nomad's API".to_owned()),
    }
}

/// Returns the job to register for `resource`, from its converted `spec`; `there` is the present resource.
pub(super) fn job(
    resource: &Resource,
    mut job: Map<String, Value>,
    there: Option<&Resource>,
) -> Result<Value, StoreError> {
    let reference = &resource.reference;
    for (field, expected) in [("ID", &reference.name), ("Namespace", &reference.namespace)] {
        match job.get(field).filter(|there| !there.is_null() && *there != "") {
            Some(there) if there != expected => {
                return Err(StoreError::invalid(format_args!(
                    "{reference} cannot be stored in Nomad: its metadata has {expected}, \
                     but {field} in its spec is {there}"
                )));
            }
            _ => job.insert(field.to_owned(), json!(expected)),
        };
    }
    if job.get("Name").is_none_or(Value::is_null) {
        job.insert("Name".to_owned(), json!(reference.name));
    }
    for added in ADDED {
        job.remove(added);
    }
    let mut more = resource.content["metadata"].as_object().cloned().unwrap_or_default();
    more.shift_remove("name");
    if !matches!(job.get("Meta"), Some(Value::Object(_))) {
        job.insert("Meta".to_owned(), json!({}));
    }
    // Tasks can read the meta block, so a changed text restarts them all: if only the order differs, or whether the
    // namespace is stated, the old text is kept.
    let kept = there.and_then(|there| there.content["status"]["job"]["Meta"][META].as_str());
    let alike = |kept: &&str| {
        let (mut kept, mut more) = (applied_metadata(kept).unwrap_or_default(), more.clone());
        kept.shift_remove(NAMESPACE);
        more.shift_remove(NAMESPACE);
        kept == more
    };
    let kept = kept.filter(alike).map(str::to_owned);
    job["Meta"][META] = Value::String(kept.unwrap_or_else(|| Value::Object(more).to_string()));
    Ok(Value::Object(job))
}

/// Returns the metadata in a meta block.
fn applied_metadata(text: &str) -> Option<Map<String, Value>> {
    serde_json::from_str(text).ok()
}

/// Returns the source text that Nomad should store with the job.
pub(super) fn submission(spec: &ResourceJobSpec<'_>) -> JobSubmission {
    let (source, format) = match spec {
        ResourceJobSpec::Hcl(text) => ((*text).to_owned(), "hcl2"),
        ResourceJobSpec::Object(object) => (Value::Object((*object).clone()).to_string(), "json"),
    };
    JobSubmission {
        source,
        format: format.to_owned(),
        variables: None,
        variable_flags: None,
    }
}

/// Indexes and version of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JobNumbers {
    pub(super) created: u64,
    /// Index of the last change, including changes of the status.
    pub(super) modified: u64,
    pub(super) version: u64,
    /// Time of the registration.
    pub(super) submitted: u64,
}

pub(super) fn numbers(job: &Value) -> JobNumbers {
    let number = |field: &str| job[field].as_u64().unwrap_or(0);
    JobNumbers {
        created: number("CreateIndex"),
        modified: number("ModifyIndex"),
        version: number("Version"),
        submitted: number("SubmitTime"),
    }
}

/// Returns the resource for a job of Nomad, with `spec` in its original form.
pub(super) fn resource(reference: &ResourceRef, job: Value, spec: Value) -> Result<Resource, String> {
    let mut metadata = Map::new();
    metadata.insert("name".to_owned(), json!(reference.name));
    metadata.insert("namespace".to_owned(), json!(reference.namespace));
    let mut more = job["Meta"][META]
        .as_str()
        .and_then(applied_metadata)
        .unwrap_or_default();
    more.shift_remove(NAMESPACE);
    metadata.extend(more);
    let content = json!({
        "kind": KIND,
        "metadata": metadata,
        "spec": spec,
        "status": {
            "state": job["Status"],
            "version": job["Version"],
            "jobModifyIndex": job["JobModifyIndex"],
            "job": without_nulls(job),
        },
    });
    Resource::from_content(content, ResourceFormat::Json).map_err(|error| error.to_string())
}

/// Returns the job as it was submitted: the text, the object, or else Nomad's own object.
pub(super) fn given(job: &Value, submission: Option<&JobSubmission>) -> Value {
    match submission.filter(|submission| submission.is_whole()) {
        Some(JobSubmission { source, format, .. }) if format == "hcl2" => return Value::String(source.clone()),
        Some(JobSubmission { source, format, .. }) if format == "json" => {
            // An invalid source is ignored.
            if let Some(object) = object(source) {
                return object;
            }
        }
        _ => {}
    }
    let mut job = without_nulls(job.clone());
    if let Value::Object(job) = &mut job {
        job.retain(|field, _| !ADDED.contains(&&**field));
        if let Some(Value::Object(meta)) = job.get_mut("Meta") {
            meta.remove(META);
        }
    }
    job
}

/// Returns the job in a source in JSON.
pub(super) fn object(source: &str) -> Option<Value> {
    let Ok(Value::Object(mut object)) = serde_json::from_str(source) else {
        return None;
    };
    let is_wrapped = object.len() == 1 && object.get("Job").is_some_and(Value::is_object);
    let job = object.get_mut("Job").filter(|_| is_wrapped).map(Value::take);
    Some(job.unwrap_or(Value::Object(object)))
}

/// Returns true if the job still runs as its source, `submitted`, describes it. Only stopping and scaling change a job
/// and keep its source.
pub(super) fn is_as_submitted(job: &Value, submitted: &Value) -> bool {
    let is_stopped = |job: &Value| job["Stop"] == true;
    // The default is Nomad's.
    let count = |group: &Value| {
        group["Count"]
            .as_u64()
            .or(group["Scaling"]["Min"].as_u64())
            .unwrap_or(1)
    };
    let groups = |job: &Value| job["TaskGroups"].as_array().cloned().unwrap_or_default();
    let counts = |job: &Value| groups(job).iter().map(count).collect::<Vec<_>>();
    is_stopped(job) == is_stopped(submitted) && counts(job) == counts(submitted)
}

/// Removes null fields: Nomad's responses have every field that a job can have.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(object) => {
            let said = object.into_iter().filter(|(_, value)| !value.is_null());
            said.map(|(field, value)| (field, without_nulls(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        other => other,
    }
}

/// Returns the `spec` of the mirrored resource if the job itself has not changed since, but only its status.
pub(super) fn given_before(job: &Value, there: &Resource) -> Option<Value> {
    let status = &there.content["status"];
    let is_same = status["jobModifyIndex"] == job["JobModifyIndex"]
        && status["version"] == job["Version"]
        && status["job"]["SubmitTime"] == job["SubmitTime"];
    is_same.then(|| there.content["spec"].clone())
}

/// Returns the job's index in a mirrored resource, which Nomad compares in a registration.
pub(super) fn job_modify_index(there: &Resource) -> u64 {
    there.content["status"]["jobModifyIndex"].as_u64().unwrap_or(0)
}

/// Returns a mirrored job as it was applied through revoada; none if it was not. In the namespace `unstated`, it has one
/// only if the applied document stated it.
pub(super) fn as_applied(there: &Resource, unstated: &str) -> Option<Resource> {
    let applied = applied_metadata(there.content["status"]["job"]["Meta"][META].as_str()?);
    let is_stated = applied.is_some_and(|applied| applied.contains_key(NAMESPACE));
    let mut content = there.content.clone();
    content.as_object_mut()?.shift_remove("status");
    if !is_stated && there.reference.namespace == unstated {
        content["metadata"].as_object_mut()?.shift_remove(NAMESPACE);
    }
    Resource::from_content(content, ResourceFormat::Json).ok()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn parsed(document: &str) -> Resource {
        Resource::parse(Bytes::copy_from_slice(document.as_bytes()), ResourceFormat::Yaml).unwrap()
    }

    const WEB: &str = r#"
kind: Job
metadata: { name: web, namespace: default, labels: { tier: front } }
spec: { Type: service, TaskGroups: [{ Name: all }] }
"#;

    #[test]
    fn what_was_applied_is_what_is_read() {
        let web = parsed(WEB);
        let spec = spec(&web, "default").unwrap();
        let ResourceJobSpec::Object(object) = &spec else {
            panic!("{spec:?}")
        };
        let mut there = job(&web, (*object).clone(), None).unwrap();
        assert_eq!(
            there["Meta"][META],
            r#"{"namespace":"default","labels":{"tier":"front"}}"#
        );
        there["JobModifyIndex"] = json!(7);
        there["Datacenters"] = json!(["*"]);
        there["Periodic"] = Value::Null;

        let read =
            |there: &Value, submission| resource(&web.reference, there.clone(), given(there, submission)).unwrap();
        let text = submission(&spec);
        let whole = read(&there, Some(&text));
        assert_eq!(job_modify_index(&whole), 7);
        assert!(whole.content["status"]["job"].get("Periodic").is_none());
        assert!(as_applied(&whole, "default").unwrap().same_content(&web), "{whole:?}");
        assert_eq!(given_before(&there, &whole), Some(web.content["spec"].clone()));

        // An agent that does not store sources returns its own object.
        let bare = as_applied(&read(&there, None), "default").unwrap();
        assert_eq!(bare.content["spec"]["Datacenters"], json!(["*"]));
        assert_eq!(bare.content["spec"]["Meta"], json!({}));
        there["Meta"] = Value::Null;
        assert!(as_applied(&read(&there, None), "default").is_none());
        there["JobModifyIndex"] = json!(8);
        assert_eq!(given_before(&there, &whole), None);
    }

    #[test]
    fn metadata_that_means_the_same_keeps_its_text_and_the_page_of_a_job_its_links() {
        let given = |labels: &str| parsed(&WEB.replace("{ tier: front }", labels));
        let object = json!({ "UI": { "Description": "ours" }, "Status": "running" });
        let made = |labels: &str, there: Option<&Resource>| {
            job(&given(labels), object.as_object().unwrap().clone(), there).unwrap()
        };
        let before = made("{ a: '1', b: '2' }", None);
        assert_eq!(before["UI"], object["UI"]);
        assert!(before.get("Status").is_none(), "{before}");
        let there = resource(&given("{}").reference, before.clone(), object.clone()).unwrap();
        // Another text would restart every task.
        assert_eq!(made("{ b: '2', a: '1' }", Some(&there))["Meta"], before["Meta"]);
        assert_ne!(made("{ b: '3', a: '1' }", Some(&there))["Meta"], before["Meta"]);
    }

    #[test]
    fn a_source_describes_a_job_until_it_is_scaled_or_stopped() {
        let submitted =
            json!({ "TaskGroups": [{ "Name": "a", "Count": null }, { "Name": "b", "Scaling": { "Min": 2 } }] });
        let job = |first: u64, stop: bool| json!({ "TaskGroups": [{ "Count": first }, { "Count": 2 }], "Stop": stop });
        assert!(is_as_submitted(&job(1, false), &submitted));
        assert!(!is_as_submitted(&job(3, false), &submitted));
        assert!(!is_as_submitted(&job(1, true), &submitted));
    }

    #[test]
    fn a_namespace_is_applied_again_only_if_it_was_stated() {
        let namespaces = |document: &str, unstated: &str| {
            let web = parsed(document).with_default_namespace("default").unwrap();
            let made = job(&web, Map::new(), None).unwrap();
            let there = resource(&web.reference, made.clone(), json!({})).unwrap();
            // Reading a job and applying it again states its namespace, and restarts no task.
            let again = job(&there, Map::new(), Some(&there)).unwrap();
            assert_eq!(again["Meta"], made["Meta"]);
            as_applied(&there, unstated).unwrap().reference.namespace
        };
        assert_eq!(namespaces(WEB, "default"), "default");
        let without = WEB.replace("namespace: default, ", "");
        assert_eq!(namespaces(&without, "default"), "");
        assert_eq!(namespaces(&without, "other"), "default");
    }

    #[test]
    fn what_is_no_job_is_refused_by_name() {
        let refused = |document: &str| spec(&parsed(document), "default").unwrap_err().to_string();
        for (change, said) in [
            (("kind: Job", "kind: Service"), "it stores resources of kind Job"),
            (
                ("kind: Job", "kind: Job\napiVersion: batch/v1"),
                "it stores resources of kind Job",
            ),
            (
                ("namespace: default", "namespace: other"),
                "serves only the namespace default",
            ),
            (("spec:", "data: {}\nspec:"), "the field data is not supported"),
            (("spec:", "status:"), "its spec is neither"),
        ] {
            let text = refused(&WEB.replacen(change.0, change.1, 1));
            assert!(text.contains(said), "{text}");
        }
        let other = serde_json::from_str(r#"{"ID": "api"}"#).unwrap();
        let text = job(&parsed(WEB), other, None).unwrap_err().to_string();
        assert!(
            text.contains(r#"its metadata has web, but ID in its spec is "api""#),
            "{text}"
        );
    }
}
