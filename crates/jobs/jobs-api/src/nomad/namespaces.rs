//! Namespaces.

use axum::body::Body;
use axum::http::StatusCode;
use revoada_core::access::AccessVerb;
use revoada_scheduler::{JobNamespace, NamespacedName, WorkCommand};
use serde_json::Value;
use serde_json::Value::Null;

use super::render::with_indexes;
use crate::call::{AuditedChange, NomadAnswer, NomadCall, empty_response};
use crate::json::{null_if_empty, strings_of};
use crate::permission::NomadPermission;
use crate::read::ReadView;
use crate::refusal::NomadRefusal;

fn render(namespace: &JobNamespace) -> Value {
    let fields = object! {
        Name: &*namespace.name, Description: &*namespace.description, Quota: "", Capabilities: Null,
        NodePoolConfiguration: Null, Meta: null_if_empty(strings_of(&namespace.meta)),
    };
    with_indexes(fields, namespace.indexes)
}

/// Returns the namespaces that the caller may read, or whose jobs it may list.
pub(crate) fn visible(view: &ReadView) -> impl Iterator<Item = &JobNamespace> {
    let may_get = |name: &str| NomadPermission::on_own_namespace(AccessVerb::Get, name).is_granted(&view.standing);
    let all = view.state.all::<JobNamespace>().map(AsRef::as_ref);
    all.filter(move |one: &&JobNamespace| may_get(&one.name) || view.may_list_jobs(&one.name))
}

pub(crate) fn list(view: &ReadView) -> NomadAnswer {
    let namespaces = visible(view).filter(|one| one.name.starts_with(view.query.prefix()));
    let namespaces = namespaces.map(|one| (one.name.clone(), one));
    view.list(namespaces.collect(), &|one, _| render(one))
}

pub(crate) fn get(view: &ReadView) -> NomadAnswer {
    let namespace = view.state.get::<JobNamespace>(&view.name);
    view.json(&render(
        namespace.ok_or(NomadRefusal::not_found("Namespace not found"))?,
    ))
}

async fn change(call: &mut NomadCall, verb: AccessVerb, name: &str, command: WorkCommand) -> NomadAnswer {
    let change = AuditedChange::of_data(verb.name(), "NomadNamespace", &NamespacedName::new("", name));
    let needed = NomadPermission::on_namespace(verb, name);
    call.authorize(change, needed).await?;
    Ok(empty_response(StatusCode::OK, call.execute(command).await?.index))
}

/// Returns true if a setting has anything but Go's zero values.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().any(is_set),
        Value::Array(items) => !items.is_empty(),
        Value::String(text) => !text.is_empty(),
        _ => false,
    }
}

/// Writes a namespace. `path_name` is empty on the route without one.
pub(crate) async fn put(call: &mut NomadCall, body: Body, path_name: &str) -> NomadAnswer {
    let mut fields = call.fields(body).await?;
    let name = match fields.text("Name")? {
        name if name.is_empty() => path_name.to_owned(),
        name if path_name.is_empty() || name == path_name => name,
        _ => return Err(NomadRefusal::bad_request("Namespace name does not match request path")),
    };
    // These restrict jobs. Storing them without their effect would deceive their author.
    for setting in ["Quota", "Capabilities", "NodePoolConfiguration"] {
        if fields.take(setting).is_some_and(|value| is_set(&value)) {
            return Err(NomadRefusal::unsupported(format_args!(
                "{setting} of a namespace is not supported; roles decide who may run jobs that access the host"
            )));
        }
    }
    let verb = match call.newest().await?.get::<JobNamespace>(&name) {
        Some(_) => AccessVerb::Update,
        None => AccessVerb::Create,
    };
    let namespace = JobNamespace {
        name: name.clone(),
        description: fields.text("Description")?,
        meta: fields.text_map("Meta")?,
        ..JobNamespace::default()
    };
    change(call, verb, &name, WorkCommand::PutNamespace(namespace)).await
}

pub(crate) async fn delete(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let command = WorkCommand::DeleteNamespace(name.to_owned());
    change(call, AccessVerb::Delete, name, command).await
}
