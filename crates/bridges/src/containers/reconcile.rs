//! Bringing a Pod to the state of its plan, and taking it down: files, unit files, and systemd jobs.
//!
//! The digest of each container's inputs is written down beside the Pod's files, so that only containers with changed
//! inputs are restarted; a new process, or a newer version, finds everything as it should be and touches nothing.
//! Rejected: comparing unit files, which a newer version may write differently.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use revoada_core::resource::{Resource, ResourceRef};
use revoada_system::task;
use serde_json::{Value, json};

use super::engine::EngineError;
use super::files::{self, PodFilesError};
use super::shared::PodBackendState;
use super::translate::{
    PlannedFile, PlannedUnit, PodPart, PodPlan, PodRestartPolicy, pod_name, pod_name_of_unit, said_by, unit_of,
};
use crate::systemd::manager::{SystemdClient, UnitOperation};
use crate::systemd::refusal::ManagerError;
use crate::systemd::units::{UnitFile, UnitFileError, UnitFileOwnership};

/// Digest of each container's inputs, by the container's name in the engine.
type ContainerDigests = BTreeMap<String, String>;

/// Error of bringing a Pod up or down. The keeper retries.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BringError {
    #[error(transparent)]
    Files(#[from] PodFilesError),
    #[error(transparent)]
    Units(#[from] UnitFileError),
    #[error(transparent)]
    Manager(#[from] ManagerError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A container or unit with this name belongs to another backend, and is left alone.
    #[error("{what} already exists, and belongs to {owner}: give the Pod another name or namespace")]
    Taken { what: String, owner: String },
}

/// Returns the notes for the Pod's unit files: the Pod, and the backend that owns them.
fn notes(shared: &PodBackendState, pod: &ResourceRef) -> Vec<String> {
    vec![format!("{}/{}", pod.namespace, pod.name), shared.engine.setting.owner()]
}

/// Returns true if the unit file belongs to this backend, and not to another one on the machine.
fn is_own(unit: &UnitFile, owner: &str) -> bool {
    unit.notes.get(1).is_some_and(|noted| noted == owner)
}

/// Lists the Pods that have units of this backend, with or without a manifest.
pub(crate) fn pods_with_units(shared: &PodBackendState) -> Result<Vec<ResourceRef>, UnitFileError> {
    let owner = shared.engine.setting.owner();
    let mut pods = Vec::new();
    for unit in shared.units.ours()? {
        if is_own(&unit, &owner)
            && let Some((namespace, name)) = unit.notes.first().and_then(|pod| pod.split_once('/'))
        {
            pods.push(ResourceRef {
                group: String::new(),
                kind: "Pod".to_owned(),
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            });
        }
    }
    pods.dedup();
    Ok(pods)
}

fn own_folder(shared: &PodBackendState, pod: &ResourceRef) -> PathBuf {
    shared.engine.setting.folders.run.join("pods").join(pod_name(pod))
}

fn made(shared: &PodBackendState, pod: &ResourceRef) -> ContainerDigests {
    let written = std::fs::read(own_folder(shared, pod).join("made")).ok();
    written
        .and_then(|text| serde_json::from_slice(&text).ok())
        .unwrap_or_default()
}

fn write_made(shared: &PodBackendState, pod: &ResourceRef, plan: &PodPlan) -> Result<(), PodFilesError> {
    let made: ContainerDigests = plan
        .units
        .iter()
        .map(|unit| (unit.name.clone(), unit.digest.clone()))
        .collect();
    files::write(&PlannedFile {
        path: own_folder(shared, pod).join("made"),
        mode: 0o600,
        user: None,
        group: None,
        content: serde_json::to_vec(&made).unwrap_or_default(),
    })
}

/// Records the manifest that the Pod's containers and probes follow now.
pub(crate) fn record_manifest(shared: &PodBackendState, pod: &Resource) -> Result<(), PodFilesError> {
    let record = json!({"made": made(shared, &pod.reference), "manifest": pod.content});
    files::write(&PlannedFile {
        path: own_folder(shared, &pod.reference).join("manifest"),
        mode: 0o600,
        user: None,
        group: None,
        content: record.to_string().into_bytes(),
    })
}

/// Returns the manifest of the containers that exist, if it was recorded for them.
pub(crate) fn recorded_manifest(shared: &PodBackendState, applied: &Resource) -> Option<Resource> {
    let written = std::fs::read(own_folder(shared, &applied.reference).join("manifest")).ok()?;
    let record: Value = serde_json::from_slice(&written).ok()?;
    // An older version, or a process that exited in between, changes containers without this record.
    if record["made"] != json!(made(shared, &applied.reference)) {
        return None;
    }
    let mut manifest = Resource::from_content(record["manifest"].clone(), applied.format).ok()?;
    manifest.reference = applied.reference.clone();
    Some(manifest)
}

/// Returns the path of the marker of a Pod whose start is not queued in systemd yet; if this process exits before that,
/// the next one starts the Pod.
fn due(shared: &PodBackendState, pod: &ResourceRef) -> PathBuf {
    own_folder(shared, pod).join("due")
}

/// Refuses a Pod if another backend on the machine has containers with its name.
async fn refuse_taken_containers(shared: &PodBackendState, names: &[String]) -> Result<(), BringError> {
    let owner = shared.engine.setting.owner();
    let found = shared.engine.look(names).await?;
    let taken = found.into_iter().find(|(_, found)| found.owner != owner);
    taken.map_or(Ok(()), |(name, found)| {
        Err(BringError::Taken {
            what: format!("the container {name}"),
            owner: described(&found.owner),
        })
    })
}

fn described(owner: &str) -> String {
    if owner.is_empty() {
        "another owner".to_owned()
    } else {
        format!("the backend in {owner}")
    }
}

/// Writes the Pod's unit files, unless another backend owns a unit of that name. Returns true if any of them changed.
async fn write_units(shared: &Arc<PodBackendState>, pod: &ResourceRef, plan: &PodPlan) -> Result<bool, BringError> {
    let notes = notes(shared, pod);
    let unit = |unit: &PlannedUnit| UnitFile {
        name: unit_of(&unit.name),
        notes: notes.clone(),
        text: unit.text.clone(),
    };
    let files: Vec<UnitFile> = plan.units.iter().map(unit).collect();
    let shared = Arc::clone(shared);
    task::blocking(move || {
        let owner = shared.engine.setting.owner();
        for file in &files {
            if let UnitFileOwnership::Ours(there) = shared.units.look(&file.name)?
                && !is_own(&there, &owner)
            {
                return Err(BringError::Taken {
                    what: file.name.clone(),
                    owner: described(there.notes.get(1).map_or("", |owner| owner)),
                });
            }
        }
        Ok(shared.units.write(&files)?.contains(&true))
    })
    .await
}

/// Returns true if the Pod was started since the machine booted.
pub(crate) fn was_made(shared: &PodBackendState, pod: &ResourceRef) -> bool {
    !made(shared, pod).is_empty()
}

/// Brings a Pod to the state of its plan. Containers with unchanged inputs are not touched.
pub(crate) async fn up(
    shared: &Arc<PodBackendState>,
    manager: &SystemdClient,
    pod: &ResourceRef,
    plan: &Arc<PodPlan>,
) -> Result<(), BringError> {
    shared.engine.need_pause().await?;
    let made = made(shared, pod);
    let names: Vec<String> = plan.units.iter().map(|unit| unit.name.clone()).collect();
    let given = Arc::clone(plan);
    let given = task::blocking(move || files::carry_out(&given));
    if made.is_empty() {
        let (taken, given) = tokio::join!(refuse_taken_containers(shared, &names), given);
        taken?;
        given?;
    } else {
        given.await?;
    }
    let is_written = write_units(shared, pod, plan).await?;
    let other: Vec<&PlannedUnit> = plan
        .units
        .iter()
        .filter(|unit| made.get(&unit.name) != Some(&unit.digest))
        .collect();
    let stale: Vec<String> = made
        .keys()
        .filter(|name| plan.units.iter().all(|unit| unit.name != **name))
        .cloned()
        .collect();
    let infra = unit_of(&pod_name(pod));

    if made.is_empty() || other.iter().any(|unit| unit.part != PodPart::Main) {
        if made.is_empty() {
            // These may be left from before the machine booted; systemd, too, may remember units of that name.
            if shared.take_remains(pod) {
                shared.engine.remove(&names).await?;
            }
        } else {
            manager.run(UnitOperation::Stop, &infra).await?;
        }
        forget(shared, manager, &stale).await?;
        if needs_reload(manager, plan).await? {
            shared.reload(manager).await?;
        }
        files::write(&PlannedFile {
            path: due(shared, pod),
            mode: 0o600,
            user: None,
            group: None,
            content: Vec::new(),
        })?;
        write_made(shared, pod, plan)?;
        manager.queue(UnitOperation::Start, &infra).await?;
        return Ok(files::remove(&due(shared, pod))?);
    }
    for name in &stale {
        manager.run(UnitOperation::Stop, &unit_of(name)).await?;
    }
    forget(shared, manager, &stale).await?;
    if is_written {
        shared.reload(manager).await?;
    }
    if !other.is_empty() {
        restart_changed(manager, &infra, plan, &other).await?;
    }
    if !other.is_empty() || !stale.is_empty() {
        write_made(shared, pod, plan)?;
    }
    // Somebody may have stopped the Pod. One that runs only once is not started again because of that.
    let due = due(shared, pod);
    let runs_again = plan.restart_policy != PodRestartPolicy::Never
        || due.exists()
        || !own_folder(shared, pod).join("started").exists();
    let state = manager.properties(&infra).await?;
    if runs_again && matches!(state.text("ActiveState"), Some("inactive" | "failed")) {
        manager.queue(UnitOperation::Start, &infra).await?;
    }
    Ok(files::remove(&due)?)
}

/// Restarts changed containers, unless an init container has yet to succeed. The last one starts them then, from the units
/// as they were just reloaded.
async fn restart_changed(
    manager: &SystemdClient,
    infra: &str,
    plan: &PodPlan,
    changed: &[&PlannedUnit],
) -> Result<(), ManagerError> {
    let is_started = manager.properties(infra).await?.text("ActiveState") == Some("active");
    // This is the order in which they run, so the loop does not miss one that starts meanwhile.
    for unit in plan.units.iter().filter(|unit| unit.part == PodPart::Init) {
        // Starting an active unit would also start the init container that it wants, a second time.
        if !is_started {
            return manager.queue(UnitOperation::Start, infra).await.map(drop);
        }
        if manager.properties(&unit_of(&unit.name)).await?.text("ActiveState") != Some("inactive") {
            return Ok(());
        }
    }
    for unit in changed {
        manager.queue(UnitOperation::Restart, &unit_of(&unit.name)).await?;
    }
    Ok(())
}

async fn needs_reload(manager: &SystemdClient, plan: &PodPlan) -> Result<bool, ManagerError> {
    for unit in &plan.units {
        if manager.properties(&unit_of(&unit.name)).await?.flag("NeedDaemonReload") == Some(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes stopped containers and their units.
async fn forget(shared: &Arc<PodBackendState>, manager: &SystemdClient, names: &[String]) -> Result<(), BringError> {
    if names.is_empty() {
        return Ok(());
    }
    shared.engine.remove(names).await?;
    for name in names {
        let unit = unit_of(name);
        let (own, unit_file) = (Arc::clone(shared), unit.clone());
        let said = said_by(&shared.engine.setting.folders.run, name);
        task::blocking(move || -> Result<(), BringError> {
            own.units.remove(&super::crash_backoff::drop_in(&unit_file))?;
            own.units.remove(&unit_file)?;
            Ok(files::remove(&said)?)
        })
        .await?;
        // systemd remembers failed units until they are reset; it has already forgotten the others.
        match manager.reset_failed(&unit).await {
            Ok(()) | Err(ManagerError::NoSuchUnit { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Stops a Pod's containers, each within its grace period, and removes everything that belonged to the Pod.
pub(crate) async fn down(
    shared: &Arc<PodBackendState>,
    manager: &SystemdClient,
    pod: &ResourceRef,
) -> Result<(), BringError> {
    let name = pod_name(pod);
    let mut names: Vec<String> = made(shared, pod).into_keys().collect();
    if names.is_empty() {
        let own = Arc::clone(shared);
        let units = task::blocking(move || own.units.ours()).await?;
        let owner = shared.engine.setting.owner();
        let units = units
            .iter()
            .filter(|unit| is_own(unit, &owner) && pod_name_of_unit(&unit.name) == Some(&name));
        names = units
            .filter_map(|unit| Some(unit.name.strip_suffix(".service")?.to_owned()))
            .collect();
    }
    if !names.is_empty() {
        match manager.run(UnitOperation::Stop, &unit_of(&name)).await {
            Ok(_) | Err(ManagerError::NoSuchUnit { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        forget(shared, manager, &names).await?;
    }
    let written = shared.engine.setting.folders.state.join("volumes").join(&name);
    let folders = [written, own_folder(shared, pod)];
    // A Pod's volumes may be large.
    task::blocking(move || folders.iter().try_for_each(|folder| files::remove(folder))).await?;
    Ok(())
}
