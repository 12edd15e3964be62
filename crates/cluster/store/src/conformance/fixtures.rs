//! The suite's resources and assertions.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::resource::{Resource, ResourceFormat};

use super::CaseResult;
use super::dialect::{ResourceDialect, TestedBackend};
use crate::backend::ApplyRequest;
use crate::error::StoreError;
use crate::resources::{ApplyAction, ApplyResult};
use crate::watch::{WatchEvent, WatchStream};

pub(super) fn parse(document: &str, format: ResourceFormat) -> Resource {
    Resource::parse(Bytes::copy_from_slice(document.as_bytes()), format).expect("the suite's documents are valid")
}

/// The same resource, given in another format.
pub(super) fn as_given_in(resource: &Resource, format: ResourceFormat) -> Resource {
    let document = resource
        .render(format)
        .expect("the suite's documents have every format");
    Resource::parse(document, format).expect("what was rendered can be read")
}

/// A data set with every format and awkward names and values, by which snapshots are compared.
pub fn data_set() -> Vec<Resource> {
    let config = |name: &str, value: &str| (ResourceDialect::OURS.resource)(name, value, "none");
    let mut resources = vec![
        config("plain", "12:30"),
        config("with.dots-and-123", "yes"),
        parse(
            "kind: Node\nmetadata: {name: n1}\nspec: {weight: 1.50, big: 12345678901234567890}\n",
            ResourceFormat::Yaml,
        ),
        parse(
            r#"{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"site","namespace":"web"},"spec":{"nothing":null,"list":[3,1,2]}}"#,
            ResourceFormat::Json,
        ),
        parse(
            "kind: Umlaut\nmetadata: {name: \"Ünïcode ✓\", namespace: CON}\n",
            ResourceFormat::Yaml,
        ),
    ];
    resources.push(as_given_in(&config("native", "bytes"), ResourceFormat::Native));
    resources.push(as_given_in(&config("hcl", "block"), ResourceFormat::Hcl));
    // A resource whose namespace is not in its document.
    let open = parse("kind: ConfigMap\nmetadata: {name: placed}\n", ResourceFormat::Yaml);
    resources.push(open.with_default_namespace("elsewhere").expect("a plain namespace"));
    resources.extend((0..40).map(|number| config(&format!("bulk-{number:02}"), &"x".repeat(number))));
    resources
}

/// Returns the finding as an error unless `holds`.
pub(super) fn ensure(holds: bool, found: impl FnOnce() -> String) -> CaseResult {
    if holds { Ok(()) } else { Err(found()) }
}

pub(super) fn ensure_eq<T: PartialEq + std::fmt::Debug>(what: &str, found: T, expected: T) -> CaseResult {
    ensure(found == expected, || {
        format!("{what}: {found:?}, expected {expected:?}")
    })
}

/// Checks that `result` is an error of this kind.
pub(super) fn ensure_kind<T: std::fmt::Debug>(
    what: &str,
    result: Result<T, StoreError>,
    kind: ErrorKind,
) -> CaseResult {
    match result {
        Err(error) if error.kind() == kind => Ok(()),
        other => Err(format!("{what}: {other:?}, expected an error of kind {kind}")),
    }
}

/// Returns a result that has to be `Ok`, or the whole chain of causes.
pub(super) fn ok<T>(what: &str, result: Result<T, StoreError>) -> Result<T, String> {
    result.map_err(|error| format!("{what} failed: {}", ErrorChain(&error)))
}

pub(super) async fn apply(backend: &TestedBackend<'_>, resource: Resource) -> Result<ApplyResult, String> {
    let what = format!("apply {}", resource.reference);
    let applied = ok(&what, backend.apply(ApplyRequest::one(resource)).await)?;
    <[ApplyResult; 1]>::try_from(applied)
        .map(|[one]| one)
        .map_err(|many| format!("{what} answered {many:?}"))
}

pub(super) async fn apply_expecting(
    backend: &TestedBackend<'_>,
    resource: Resource,
    action: ApplyAction,
) -> Result<u64, String> {
    let applied = apply(backend, resource).await?;
    ensure_eq(&format!("the action on {}", applied.reference), applied.action, action)?;
    Ok(applied.revision)
}

/// Longest wait for an event: an event that the backend lost fails the case instead of hanging it.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The next event of a watch.
pub(super) async fn next(watch: &mut WatchStream) -> Result<WatchEvent, String> {
    match tokio::time::timeout(EVENT_TIMEOUT, watch.next()).await {
        Ok(Some(event)) => ok("a watch", event),
        Ok(None) => Err("a watch ended without a reset".to_owned()),
        Err(_) => Err(format!("a watch reported nothing for {EVENT_TIMEOUT:?}")),
    }
}
