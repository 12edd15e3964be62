//! The route that creates a volume, the node for one that precedes its job, and the check of the volumes that a job must not create.

use axum::body::Body;
use revoada_core::error::ErrorKind;
use revoada_scheduler::{
    JobDocument, TransferCommand, VolumeCreation, VolumeKey, VolumeOfImage, WorkState, missing_volume_advice,
};
use serde_json::{Value, json};

use super::audited;
use super::transfers::{begin, permission_for};
use crate::call::{NomadAnswer, NomadCall};
use crate::json::RequestFields;
use crate::read::node_named;
use crate::refusal::NomadRefusal;

/// Reads the field `Image`.
pub(crate) fn image_in(fields: &mut RequestFields) -> Result<Option<VolumeOfImage>, NomadRefusal> {
    let of_image = fields.take("Image").map(serde_json::from_value).transpose();
    of_image.map_err(|error| NomadRefusal::bad_request(format!("the field Image is not valid: {error}")))
}

/// Returns the field of a plan that names the node for a new volume of the job; null if `volume` is empty.
pub(crate) fn planned_node(
    state: &WorkState,
    job: &JobDocument,
    volume: &str,
    of_image: Option<&VolumeOfImage>,
    now_ns: u64,
) -> Result<Value, NomadRefusal> {
    if volume.is_empty() {
        return Ok(Value::Null);
    }
    let node = state.node_before_submission(job.clone(), volume, of_image, now_ns)?;
    Ok(json!({"NodeForVolume": node.to_string()}))
}

/// Begins the import into a new volume, on the node `?node=`, or else on the one that the client called. The field `Image`
/// names the replica whose image declares it.
pub(crate) async fn create(call: &mut NomadCall, body: Body, name: &str) -> NomadAnswer {
    let volume = call.key_to_change(name)?;
    call.authorize(audited("create", &volume), permission_for(true, &volume))
        .await?;
    let of_image = image_in(&mut call.fields(body).await?)?;
    let state = call.newest().await?;
    let node = match call.query.get("node") {
        Some(node) => node_named(&state, node)?.id,
        None => call.called_node().unwrap_or_default(),
    };
    let creation = VolumeCreation {
        volume: VolumeKey {
            namespace: volume.namespace.clone(),
            name: volume.name.clone(),
            node,
        },
        of_image,
        author: call.caller.user().to_string(),
    };
    begin(call, &volume, TransferCommand::Create(creation)).await
}

/// Refuses a job unless its namespace has the volumes that its submission lists as `ExternalVolumes`.
pub(crate) fn require_external(state: &WorkState, namespace: &str, names: &[String]) -> Result<(), NomadRefusal> {
    let Some(name) = names.iter().find(|name| !state.has_volume(namespace, name)) else {
        return Ok(());
    };
    let advice = missing_volume_advice(namespace, name);
    let text = format!("the external volume {name:?} does not exist; {advice}");
    Err(NomadRefusal::of_server(ErrorKind::Invalid, text))
}
