//! What a service asks of the ingress: its `x-ports`, its `deploy.labels`, and its `ports` that are open on every node.
//!
//! The job carries the entries as they were written. The leader makes routes of them, as it does of labels and tags.

use std::collections::BTreeSet;

use revoada_routes::{PortEntry, is_traefik_label};
use serde_json::{Map, Value, json};

use super::ComposeCluster;
use super::fields::{ComposeField, ComposeSection};
use super::ports::PublishedPort;

const UNTIL_ENABLED: &str = "has no effect until `revoada ingress enable` has run";

/// Returns the entries of `x-ports` that stay on their node. Like all others, they count only with the ingress.
pub fn entries_on_host<'a>(service: &ComposeSection<'a>, cluster: &ComposeCluster) -> Vec<ComposeField<'a>> {
    let mut entries = if cluster.has_ingress {
        service.get("x-ports").items()
    } else {
        Vec::new()
    };
    entries.retain(|item| item.value.as_str().is_some_and(|text| text.ends_with("@host")));
    entries
}

/// Returns the valid entries of `x-ports` that the ingress serves.
fn entries(field: &ComposeField<'_>, cluster: &ComposeCluster) -> Vec<String> {
    if field.is_set() && !cluster.has_ingress {
        field.warn(UNTIL_ENABLED);
        // Other tools may have another use for the key, and such a file has to run as before.
        if field.value.is_object() {
            return Vec::new();
        }
    }
    let read = |item: &ComposeField<'_>| {
        let problem = match item.value.as_str().map(PortEntry::parse) {
            Some(Ok(PortEntry::OnHost(_))) => return None,
            Some(Ok(_)) => return item.value.as_str().map(str::to_owned),
            Some(Err(error)) => error.to_string(),
            None => "must be a string such as shop.example.org:8080/https".to_owned(),
        };
        if cluster.has_ingress {
            item.refuse(problem)
        } else {
            item.warn(problem)
        }
        None
    };
    field.items().iter().filter_map(read).collect()
}

fn deploy_labels(field: &ComposeField<'_>, cluster: &ComposeCluster, is_ignored: bool) -> Map<String, Value> {
    let own = field
        .pairs()
        .into_iter()
        .filter(|(key, _)| !is_ignored && is_traefik_label(key));
    let labels: Map<_, _> = own
        .map(|(key, value)| (key.to_owned(), value.unwrap_or_default().into()))
        .collect();
    if field.is_set() && labels.is_empty() {
        field.warn("has no effect");
    } else if field.is_set() && !cluster.has_ingress {
        field.warn(UNTIL_ENABLED);
    }
    labels
}

/// Returns true if a service leaves its labels to another proxy.
pub fn ignores_labels(service: &ComposeSection<'_>) -> bool {
    let rule = service.field.child("x-revoada").child("labels");
    let ignores = rule.parsed("read or ignore", |text| match text {
        "read" => Some(false),
        "ignore" => Some(true),
        _ => None,
    });
    ignores == Some(true)
}

/// Returns the block `Ingress` of a service's group, and takes the ports that are open on every node out of `ports`.
pub fn take(
    service: &ComposeSection<'_>,
    cluster: &ComposeCluster,
    ports: &mut Vec<PublishedPort>,
    ignores_labels: bool,
) -> Value {
    let mut entries = entries(&service.get("x-ports"), cluster);
    let labels = deploy_labels(&service.field.child("deploy").child("labels"), cluster, ignores_labels);
    let own_labels = service.get("labels").pairs();
    let has_labels = !labels.is_empty() || own_labels.iter().any(|(key, _)| is_traefik_label(key));
    let exposed = service.get("expose").texts().into_iter();
    let exposed = exposed.filter_map(|text| text.trim_end_matches("/tcp").parse().ok());
    let declared = ports.iter().filter_map(PublishedPort::tcp_target).chain(exposed);
    let declared: BTreeSet<u16> = declared.filter(|_| has_labels && !ignores_labels).collect();
    entries.extend(ports.iter().flat_map(PublishedPort::ingress_entries));
    ports.retain(|port| !port.is_on_every_node);
    if entries.is_empty() && labels.is_empty() && declared.is_empty() {
        return Value::Null;
    }
    json!({
        "Ports": entries,
        "Labels": labels,
        "Exposed": declared.iter().map(u16::to_string).collect::<Vec<_>>(),
        "ProxyProtocol": service.field.child("x-revoada").child("proxy_protocol").flag() == Some(true),
    })
}

/// Adds the block of a service that joins another one's network to the block of that one.
pub fn join(guest: Value, group: &mut Value) {
    let (Some(guest), own) = (guest.as_object(), &mut group["Ingress"]) else {
        return;
    };
    for (key, value) in guest {
        match (&mut own[key], value) {
            (Value::Array(items), Value::Array(more)) => items.extend(more.iter().cloned()),
            (Value::Object(labels), Value::Object(more)) => labels.extend(more.clone()),
            (unset @ Value::Null, value) => *unset = value.clone(),
            _ => {}
        }
    }
}
