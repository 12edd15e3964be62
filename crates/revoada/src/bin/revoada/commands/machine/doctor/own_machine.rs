//! The checks of this machine's node, from its folder. That needs neither a leader nor a permission in the cluster.

use std::time::Duration;

use revoada::node::config::JobsConfig;
use revoada_core::declaration::FaceKind;
use revoada_scheduler::{MachineCheck, MachineCheckFile, MachineReport};
use revoada_system::process_stat::boot_id;
use tokio::time::Instant;

use super::waiting::CheckWait;
use crate::connect::CommandContext;
use crate::local::machine::MachineFolders;
use crate::output::{note, printable};

/// The longest wait for a node that answers to begin its checks. One of version 0.8.0 never does.
const BEGIN_WAIT_MAX: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(20);

/// Returns the checks of this boot.
fn read(folders: &MachineFolders) -> Option<Vec<MachineCheck>> {
    let bytes = std::fs::read(folders.data().join(JobsConfig::FOLDER).join(MachineCheckFile::NAME)).ok()?;
    let file: MachineCheckFile = serde_json::from_slice(&bytes).ok()?;
    (file.boot == boot_id().unwrap_or_default()).then_some(file.checks)
}

async fn is_running(folders: &MachineFolders) -> bool {
    match folders.client() {
        Ok(client) => client.local_status().await.is_ok() || client.status().await.is_ok(),
        Err(_) => false,
    }
}

/// Returns the checks once they have results, or the node has stopped.
async fn settled(context: &CommandContext, folders: &MachineFolders, node: &str) -> Option<MachineReport> {
    let mut wait = CheckWait::new(context);
    loop {
        let report = MachineReport {
            node: node.to_owned(),
            checks: read(folders)?,
            is_reachable: is_running(folders).await,
            ..MachineReport::default()
        };
        if !wait.goes_on(std::slice::from_ref(&report), None).await {
            return Some(report);
        }
    }
}

/// Returns the checks of this machine's node, if the command is about its cluster.
pub(super) async fn report(context: &CommandContext) -> Option<MachineReport> {
    context.machine_control()?;
    let folders = context.machine().ok()?;
    settled(context, &folders, &folders.node().ok()??.name).await
}

/// Waits for the checks of a node that has just started in a cluster with this API, and warns of those that fail.
pub async fn warn_of_failures(context: &CommandContext, folders: &MachineFolders, node: &str, api: FaceKind) {
    if !matches!(api, FaceKind::Nomad | FaceKind::Kubernetes) {
        return;
    }
    let deadline = Instant::now() + BEGIN_WAIT_MAX;
    while read(folders).is_none() && Instant::now() < deadline {
        tokio::time::sleep(PAUSE).await;
    }
    let checks = settled(context, folders, node).await.unwrap_or_default().checks;
    for check in checks.iter().filter(|check| check.has_failed()) {
        note(printable(&format!(
            "warning: the check {} has failed: {}",
            check.name, check.detail
        )));
        let (remedy, doctor) = (check.remedy.as_deref().unwrap_or_default(), folders.command("doctor"));
        note(printable(&format!("hint: {remedy}; `{doctor}` checks again")));
    }
}
