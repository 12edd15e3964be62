//! The routes that export, import, move and unmirror a volume.
//!
//! An import takes two requests. The first can be refused before any byte of the archive is on its way, and the reason of a
//! later failure stays in the record, where the client finds it also if its connection broke.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Method, StatusCode};
use revoada_core::access::AccessVerb;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_scheduler::{
    EngineCopy, NamespacedName, TransferCommand, TransferProgress, VolumeKey, VolumeTransfer, WorkCommand, WorkId,
    WorkRefused,
};

use crate::call::{AuditedChange, NomadAnswer, NomadCall, parse_id, with_index};
use crate::limits::AGENT_WAIT_MAX;
use crate::permission::{NomadPermission, VOLUME_CONTENT, VOLUMES};
use crate::read::node_named;
use crate::refusal::{JSON, NomadRefusal, response_of};
use crate::streams::{permission_lost, until_lost};
use crate::transfer_runner::{TransferError, ask_about};
use crate::volumes::audited;

/// Returns the permission to begin, follow and cancel a transfer.
pub(super) fn permission_for(is_import: bool, volume: &NamespacedName) -> NomadPermission {
    let resource = if is_import { VOLUME_CONTENT } else { VOLUMES };
    NomadPermission::on_volume(AccessVerb::Update, resource, volume)
}

fn progress(call: &NomadCall, transfer: Option<&Arc<VolumeTransfer>>) -> NomadAnswer {
    let transfer = transfer.ok_or_else(|| NomadRefusal::not_found("the transfer is no longer known"))?;
    let progress = TransferProgress {
        sent_bytes: call.server.transfers.sent_bytes(transfer.id),
        transfer: VolumeTransfer::clone(transfer),
    };
    let json = serde_json::to_vec(&progress).map_err(|error| NomadRefusal::of_server(ErrorKind::Invalid, error))?;
    Ok(response_of(StatusCode::OK, JSON, json.into()))
}

/// Executes a command that begins a transfer, and answers with that.
pub(super) async fn begin(call: &NomadCall, volume: &NamespacedName, command: TransferCommand) -> NomadAnswer {
    let index = call.execute(WorkCommand::Transfer(command)).await?.index;
    let state = call.committed();
    let mut transfers = state.all::<VolumeTransfer>();
    progress(
        call,
        transfers.find(|one| one.indexes.create == index && one.volume == *volume),
    )
}

/// Answers with the frames of the volume's archive.
pub(crate) async fn export(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let volume = call.key_to_change(name)?;
    let needed = NomadPermission::on_volume(AccessVerb::Get, VOLUME_CONTENT, &volume);
    call.authorize(audited("export", &volume), needed.clone()).await?;
    let state = call.newest().await?;
    let record = state.find_volume(&volume.namespace, name, call.query.get("node"))?;
    let copy = EngineCopy {
        node: record.key.node,
        node_name: record.node_name.clone(),
        engine_name: record.engine_name.clone(),
    };
    let purpose = if call.query.flag("allow_changes")? {
        "export-changing"
    } else {
        "export"
    };
    call.record_asked().await?;
    let asked = ask_about(call.cluster(), &copy, Method::GET, purpose, Body::empty());
    let answer = tokio::time::timeout(AGENT_WAIT_MAX, asked).await;
    let answer = answer.unwrap_or_else(|late| Err(TransferError::Unreachable(copy.node_name.clone(), late.into())));
    let archive = answer.map_err(|error| match error {
        TransferError::Refused { .. } => NomadRefusal::of_server(ErrorKind::Invalid, error),
        _ => NomadRefusal::of_server(ErrorKind::Unavailable, ErrorChain(&error)),
    })?;
    let archive = until_lost(archive, permission_lost(&call.caller, vec![needed]));
    Ok(response_of(StatusCode::OK, "application/octet-stream", archive))
}

/// Begins an import. By default, a new volume is created on the node that the client called.
pub(crate) async fn import(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let volume = call.key_to_change(name)?;
    let needed = permission_for(true, &volume);
    call.authorize(audited("import", &volume), needed).await?;
    let state = call.newest().await?;
    let named_node = call.query.get("node");
    let key = match state.find_volume(&volume.namespace, name, named_node) {
        Err(WorkRefused::NotFound(_)) => VolumeKey {
            namespace: volume.namespace.clone(),
            name: volume.name.clone(),
            node: match named_node {
                Some(node) => node_named(&state, node)?.id,
                None => call.called_node().unwrap_or_default(),
            },
        },
        found => {
            let record = found?;
            if named_node.is_none() {
                state.refuse_unnamed_import(record)?;
            }
            record.key.clone()
        }
    };
    let volume = NamespacedName::new(&key.namespace, &key.name);
    let command = TransferCommand::Import {
        volume: key,
        may_replace: call.query.flag("replace")?,
        author: call.caller.user().to_string(),
    };
    begin(call, &volume, command).await
}

/// Begins a move. Whoever controls an untrusted node can read its volumes, so a move there needs the permission to read.
pub(crate) async fn relocate(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let volume = call.key_to_change(name)?;
    let to = call.query.get("to").unwrap_or_default().to_owned();
    let change = AuditedChange::of_cluster("move", &format!("Volume {}/{name} to {to}", volume.namespace));
    call.authorize(change, permission_for(false, &volume)).await?;
    let state = call.newest().await?;
    let node = node_named(&state, &to)?;
    if !node.trusted {
        let needed = NomadPermission::on_volume(AccessVerb::Get, VOLUME_CONTENT, &volume);
        call.require(needed).await?;
    }
    let record = state.find_volume(&volume.namespace, name, call.query.get("node"))?;
    let volume = NamespacedName::new(&volume.namespace, &record.key.name);
    crate::machine_checks::confirm_destination(call, node).await?;
    let command = TransferCommand::Move {
        volume: record.key.clone(),
        to: node.id,
        author: call.caller.user().to_string(),
    };
    begin(call, &volume, command).await
}

/// Answers with the names of the volumes that have to become ordinary with one, or refuses as [`unmirror`] would.
pub(crate) async fn plan_unmirroring(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let volume = call.key_to_change(name)?;
    call.require(permission_for(false, &volume)).await?;
    let state = call.newest().await?;
    let (index, plan) = (state.index(), move || Ok(state.plan_unmirroring(&volume)?));
    let planned = call.server.offload(Box::new(plan)).await?;
    let names = Vec::from_iter(planned.into_iter().map(|key| key.name));
    Ok(with_index(call.json(&names.into()), index))
}

/// Begins to make a mirrored volume ordinary.
pub(crate) async fn unmirror(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let volume = call.key_to_change(name)?;
    let needed = permission_for(false, &volume);
    call.authorize(audited("unmirror", &volume), needed).await?;
    let command = TransferCommand::Unmirror {
        volume: volume.clone(),
        author: call.caller.user().to_string(),
    };
    begin(call, &volume, command).await
}

/// Cancels the move or import of a volume.
pub(crate) async fn cancel(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let (volume, state) = (call.key_to_change(name)?, call.newest().await?);
    let transfer = state.active_transfers(&volume).next();
    let needed = permission_for(transfer.is_some_and(|transfer| transfer.is_import), &volume);
    call.authorize(audited("cancel", &volume), needed).await?;
    let idle = || NomadRefusal::not_found(format_args!("the volume {name:?} is not being moved or imported"));
    let transfer = transfer.ok_or_else(idle)?.id;
    let reason = format!("{} has cancelled it", call.caller.user());
    let command = TransferCommand::Fail { transfer, reason };
    call.execute(WorkCommand::Transfer(command)).await?;
    progress(call, call.committed().get(&transfer))
}

async fn authorized_transfer(call: &NomadCall, id: &str) -> Result<Arc<VolumeTransfer>, NomadRefusal> {
    let (id, state): (WorkId, _) = (parse_id("transfer", id)?, call.newest().await?);
    let transfer = state.get::<VolumeTransfer>(&id);
    let transfer = transfer.ok_or_else(|| NomadRefusal::not_found("the transfer is no longer known"))?;
    call.require(permission_for(transfer.is_import, &transfer.volume))
        .await?;
    Ok(Arc::clone(transfer))
}

pub(crate) async fn get(call: &mut NomadCall, id: &str) -> NomadAnswer {
    progress(call, Some(&authorized_transfer(call, id).await?))
}

/// Takes the archive of an import, and answers when the import has ended.
pub(crate) async fn upload(call: &mut NomadCall, archive: Body, id: &str) -> NomadAnswer {
    let transfer = authorized_transfer(call, id).await?;
    if !transfer.is_import || transfer.author != call.caller.user().to_string() {
        return Err(NomadRefusal::denied(
            "only the user who began an import sends its archive",
        ));
    }
    let lost = permission_lost(&call.caller, vec![permission_for(true, &transfer.volume)]);
    call.server
        .transfers
        .upload(transfer.id, until_lost(archive, lost))
        .await;
    progress(call, call.committed().get(&transfer.id))
}
