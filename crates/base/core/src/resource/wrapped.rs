//! Objects around resources: the lists and answers of other programs.
//!
//! Each of them is replaced by what it holds, so that the output of a `get`, a `list` or an `inspect` can be applied.
//! Rejected: storing a list as a resource of its own. Nothing could address its items.

use serde_json::{Map, Value, json};

use super::content;
use super::meter::ContentBudget;
use super::refusal::ManifestRefusal;

/// The content of one document.
pub(super) enum WrappedContent {
    /// A single resource, as it is in the document.
    Plain(Value),
    /// A single resource whose document has to be written.
    Unwrapped(Value),
    /// The items of a list.
    Items(Vec<Value>),
}

/// Takes the resources out of a document.
///
/// These are lists (`List`, or of one kind, such as `ConfigMapList`, whose items need not repeat it), the object of
/// `revoada list -o json`, and the object `{"Job": …}` of Nomad's API.
pub(super) fn unwrapped(content: Value, budget: &ContentBudget) -> Result<WrappedContent, ManifestRefusal> {
    if let Some(job) = nomad_job(&content) {
        return Ok(WrappedContent::Unwrapped(job));
    }
    let Value::Object(mut object) = content else {
        return Ok(WrappedContent::Plain(content));
    };
    if !is_list(&object) {
        return Ok(WrappedContent::Plain(Value::Object(object)));
    }
    let items = match object.get_mut("items").map(Value::take) {
        Some(Value::Array(items)) => items,
        // An empty list of a program in Go.
        Some(Value::Null) => Vec::new(),
        _ => return Err(ManifestRefusal::BadList),
    };
    let kind = object.get("kind").and_then(Value::as_str).unwrap_or_default();
    let item_kind = kind.strip_suffix("List").filter(|kind| !kind.is_empty());
    let version = object.get("apiVersion").filter(|version| version.is_string());
    let mut resources = Vec::with_capacity(items.len());
    for mut item in items {
        if let (Some(kind), Value::Object(item)) = (item_kind, &mut item)
            && item.get("kind").is_none_or(Value::is_null)
        {
            let mut typed = Map::new();
            if let Some(version) = version.filter(|_| item.get("apiVersion").is_none_or(Value::is_null)) {
                typed.insert("apiVersion".to_owned(), version.clone());
            }
            typed.insert("kind".to_owned(), kind.into());
            budget.spend_on_entries(&typed)?;
            item.retain(|key, _| !typed.contains_key(key));
            typed.append(item);
            *item = typed;
        }
        match unwrapped(item, budget)? {
            WrappedContent::Plain(one) | WrappedContent::Unwrapped(one) => resources.push(one),
            WrappedContent::Items(mut inner) => resources.append(&mut inner),
        }
    }
    Ok(WrappedContent::Items(resources))
}

fn is_list(object: &Map<String, Value>) -> bool {
    let is_named = content::metadata_field(object, "name").is_some_and(|name| !name.is_null());
    match content::field(object, "kind") {
        Some(Value::String(kind)) if kind == "List" => !is_named,
        Some(Value::String(kind)) => !is_named && kind.ends_with("List") && object.contains_key("items"),
        None => object.contains_key("revision") && object.get("items").is_some_and(Value::is_array),
        Some(_) => false,
    }
}

/// Returns the resource of a job that `nomad job inspect` or `nomad job run -output` wrote, or of the job alone, as
/// Nomad's API returns it and `revoada get -o job` prints it.
fn nomad_job(content: &Value) -> Option<Value> {
    if content::field(content.as_object()?, "kind").is_some() {
        return None;
    }
    let alone = content.get("TaskGroups").is_some_and(Value::is_array) && content.get("metadata").is_none();
    let job = content.get("Job").or(alone.then_some(content))?;
    let field = |name: &str| job.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
    let mut metadata = json!({"name": field("ID").or_else(|| field("Name"))?});
    // Nomad writes this one for every job that names none.
    if let Some(namespace) = field("Namespace").filter(|namespace| *namespace != "default") {
        metadata["namespace"] = namespace.into();
    }
    Some(json!({"kind": "Job", "metadata": metadata, "spec": job}))
}
