//! The first start of a node with a changed declaration.
//!
//! A node checks what it can before it closes any service. If it cannot start all the same, or its components fail, it goes
//! back to the former declaration and reports the reason, and the leader lets no other node restart. Rejected: retries with
//! the new one. The node would stay away, and each further node would follow it.

use std::fs::{self, File, OpenOptions};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use revoada_core::declaration::{ClusterDeclaration, DeclarationFinding, FaceSpec};
use revoada_core::error::{ErrorChain, causes};
use revoada_core::limits::RESTART_MS_MAX;
use revoada_core::payloads::{ProgramSeen, ProgramState};
use revoada_node::backend_health::check_reachability;
use revoada_node::directory::StoredDirectory;
use revoada_node::hooks::{DeclarationCheck, SupervisedComponents};
use revoada_store::StoreBackend;

use super::backend::AUDIT_LOG;
use super::retry::is_of_disk;
use crate::backends::{BackendPlace, Backends};
use crate::boot::BootError;
use crate::options::NodeOptions;

/// Interval at which the components are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks at which a component may have failed. Some need a few attempts.
const FAILURES_MAX: u32 = 15;
/// Number of checks until all components have to be ready.
const POLLS_MAX: u32 = 180;
/// Number of checks within which a kubelet or kube-proxy that outlived the restart notices its changed settings.
const POLLS_MIN: u32 = 4;
/// Time limit for a backend to answer with new credentials: half of the time for which the leader awaits the restart.
const ACCESS_WAIT_MAX: Duration = Duration::from_millis(RESTART_MS_MAX / 2);
const ACCESS_PAUSE: Duration = Duration::from_millis(100);

/// Returns the check of a node that runs with the declaration `running` and the backend `store`.
pub(super) fn check(
    options: &NodeOptions,
    running: &ClusterDeclaration,
    store: Arc<dyn StoreBackend>,
) -> DeclarationCheck {
    let (place, backends, running) = (options.backend_place(), options.backends.clone(), running.clone());
    Arc::new(move |next| {
        let (place, backends, running, store) = (place.clone(), backends.clone(), running.clone(), store.clone());
        Box::pin(async move {
            let has_other_access = next.backend().config != running.backend().config;
            let (folder, declared) = (place.folder.clone(), next.clone());
            let checked = tokio::task::spawn_blocking(move || check_files(&folder, &running, &declared)).await;
            checked.unwrap_or_else(|error| Err(error.to_string()))?;
            if !has_other_access {
                return Ok(());
            }
            let (checked, is_in_use) = tokio::join!(check_access(&*backends, &next, &place), is_in_use(&*store));
            // A node that has never reached the backend has nothing to lose, and must not hold up the others.
            if is_in_use { checked } else { Ok(()) }
        })
    })
}

/// Returns false if the backend is unreachable and this node has no resources of it for stale reads.
async fn is_in_use(store: &dyn StoreBackend) -> bool {
    let seen = async { check_reachability(store).await.ok || store.health().await.resource_count > 0 };
    tokio::time::timeout(ACCESS_WAIT_MAX, seen).await.unwrap_or(true)
}

/// Checks that the backend accepts the credentials of the next declaration. A patient node would start without them.
async fn check_access(backends: &dyn Backends, next: &ClusterDeclaration, place: &BackendPlace) -> Result<(), String> {
    let mut why = "it does not answer".to_owned();
    let reached = async {
        let opened = backends.open(next, place).await;
        let store = opened.map_err(|error| ErrorChain(&*error).to_string())?.store;
        loop {
            match check_reachability(&*store).await {
                seen if seen.ok => return Ok(()),
                seen => why = seen.detail,
            }
            tokio::time::sleep(ACCESS_PAUSE).await;
        }
    };
    let reached = tokio::time::timeout(ACCESS_WAIT_MAX, reached).await;
    let reached = reached.unwrap_or(Err(why));
    reached.map_err(|why| format!("the backend is unreachable with the new settings: {why}"))
}

/// Checks that the files exist that a node in `folder` needs for the next declaration, and did not need before.
fn check_files(folder: &Path, running: &ClusterDeclaration, next: &ClusterDeclaration) -> Result<(), String> {
    for path in next.draft().backend.config.credentials_mut() {
        let path = folder.join(&*path);
        let read = File::open(&path).and_then(|file| file.metadata());
        match read {
            Ok(metadata) if metadata.is_dir() => return Err(format!("{} is a folder", path.display())),
            Ok(_) => {}
            Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
        }
    }
    let log = folder.join(AUDIT_LOG);
    if next.audit() && !running.audit() && fs::symlink_metadata(&log).is_ok() {
        let opened = OpenOptions::new().append(true).open(&log);
        opened.map_err(|error| format!("cannot write the audit log {}: {error}", log.display()))?;
    }
    let missing = missing_programs(&next.face().spec);
    if missing.is_empty() || !missing_programs(&running.face().spec).is_empty() {
        return Ok(());
    }
    let missing: Vec<String> = missing.into_iter().map(|finding| finding.message).collect();
    Err(missing.join("; "))
}

#[cfg(feature = "kubernetes")]
fn missing_programs(face: &FaceSpec) -> Vec<DeclarationFinding> {
    revoada_kubernetes::look_for_programs(face).findings
}

#[cfg(not(feature = "kubernetes"))]
fn missing_programs(_: &FaceSpec) -> Vec<DeclarationFinding> {
    Vec::new()
}

/// The two declarations of a node that cannot start: the newest one, and the last one that worked.
#[derive(Debug, Default)]
pub(super) struct AlternateStarts {
    /// The node has failed with one of them, and tries the other one.
    is_tried: bool,
    /// It has failed with both, so they are not the reason.
    have_both_failed: bool,
}

impl AlternateStarts {
    /// Returns true if the node has to start at once with the other declaration. If it fails with both, it takes turns.
    pub async fn is_next(&mut self, options: &NodeOptions, error: &BootError) -> bool {
        let may_be_declared = matches!(
            error,
            BootError::Unsupported { .. }
                | BootError::Backend(_)
                | BootError::Certificate { .. }
                | BootError::Tls(_)
                | BootError::Folder { .. }
        );
        let had_failed = std::mem::take(&mut self.is_tried);
        if !had_failed && (!may_be_declared || causes(error).any(is_of_disk)) {
            return false;
        }
        self.have_both_failed |= had_failed;
        let (files, path) = (
            options.log.files.clone(),
            options.config.folder.join(StoredDirectory::FILE),
        );
        let why = ErrorChain(error).to_string();
        let turned = tokio::task::spawn_blocking(move || StoredDirectory::open(files, path)?.turn(why));
        let has_turned = matches!(turned.await, Ok(Ok(true)));
        self.is_tried = has_turned && !had_failed;
        if self.is_tried {
            let why = ErrorChain(error).to_string();
            tracing::error!(why, "cannot start with one declaration; trying the other one");
        }
        self.is_tried
    }

    /// Notes that the node has started. If it had failed with both declarations, it refuses neither.
    pub async fn succeeded(&mut self, directory: &Arc<StoredDirectory>) {
        if std::mem::take(self).have_both_failed {
            let directory = directory.clone();
            let forgotten = tokio::task::spawn_blocking(move || directory.retry()).await;
            if let Ok(Err(error)) = forgotten {
                tracing::warn!(%error, "cannot record the retry of the declaration");
            }
        }
    }
}

/// Waits until the components that were ready before the restart are ready again, and then keeps the declaration. Returns
/// only if the node has to go back to the former one.
pub(super) async fn try_out(directory: Arc<StoredDirectory>, programs: SupervisedComponents) {
    let ready = directory.ready_before();
    let mut failures = 0;
    let mut looks = 0;
    while directory.is_trying() {
        let may_be_outdated = looks < POLLS_MIN && ready.iter().any(|name| name == "kubelet");
        let waits_for = waits_for(&programs.lock(), &ready).or(may_be_outdated.then_some(ComponentWait::UntilStarted));
        let is_over = failures >= FAILURES_MAX || looks >= POLLS_MAX;
        let noted = match waits_for {
            Some(ComponentWait::UntilReady(seen)) if is_over => {
                let why = format!("{} is {}: {}", seen.name, seen.state, seen.detail);
                tracing::error!(
                    why,
                    "the changed declaration failed on this node; reverting to the previous one"
                );
                let directory = directory.clone();
                tokio::task::spawn_blocking(move || directory.refuse(why)).await
            }
            // A node whose role has changed does not start it again.
            Some(ComponentWait::UntilStarted) if looks < POLLS_MAX => {
                looks += 1;
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Some(ComponentWait::UntilReady(seen)) => {
                failures += u32::from(seen.state == ProgramState::Failing);
                looks += 1;
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Some(ComponentWait::UntilStarted) | None => {
                let directory = directory.clone();
                tokio::task::spawn_blocking(move || directory.accept().map(|()| false)).await
            }
        };
        match noted {
            Ok(Ok(true)) => return,
            Ok(Ok(false)) => break,
            Ok(Err(error)) => tracing::warn!(%error, "cannot store whether this node works with the declaration"),
            Err(error) => tracing::warn!(%error, "the task that stores the declaration has failed"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    std::future::pending().await
}

/// The event for which a restarted node waits.
#[derive(Debug, PartialEq)]
enum ComponentWait {
    /// A component starts that ran before, or one that still runs with its former settings restarts.
    UntilStarted,
    /// A component becomes ready.
    UntilReady(ProgramSeen),
}

fn waits_for(programs: &[ProgramSeen], ready: &[String]) -> Option<ComponentWait> {
    let of_name = |name: &String| programs.iter().find(|seen| seen.name == *name);
    let fails = ready.iter().filter_map(of_name).find(|seen| has_to_run(seen));
    let is_missing = || {
        ready
            .iter()
            .any(|name| of_name(name).is_none_or(ProgramSeen::takes_its_turn))
    };
    match fails {
        Some(seen) => Some(ComponentWait::UntilReady(seen.clone())),
        None => is_missing().then_some(ComponentWait::UntilStarted),
    }
}

/// Returns true if a component is needed here and not ready.
fn has_to_run(seen: &ProgramSeen) -> bool {
    matches!(seen.state, ProgramState::Failing | ProgramState::NotReady)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(name: &str, state: ProgramState) -> ProgramSeen {
        ProgramSeen {
            name: name.to_owned(),
            state,
            since_ms: 0,
            address: String::new(),
            version: String::new(),
            next: String::new(),
            detail: String::new(),
            last_exit: None,
        }
    }

    #[test]
    fn a_node_waits_for_the_components_that_were_ready() {
        let before = ["a".to_owned(), "b".to_owned()];
        let failing = seen("b", ProgramState::Failing);
        let running = vec![
            seen("a", ProgramState::Ready),
            failing.clone(),
            seen("c", ProgramState::NotReady),
        ];
        assert_eq!(waits_for(&running, &before), Some(ComponentWait::UntilReady(failing)));
        assert_eq!(waits_for(&running[..1], &before), Some(ComponentWait::UntilStarted));
        assert_eq!(waits_for(&running, &before[..1]), None);
        let mut outdated = running[0].clone();
        outdated.next = "1.36.1".to_owned();
        assert_eq!(waits_for(&[outdated], &before[..1]), Some(ComponentWait::UntilStarted));
        // One that another role does not need hides no failure.
        let with_missing = ["z".to_owned(), "b".to_owned()];
        assert!(matches!(
            waits_for(&running, &with_missing),
            Some(ComponentWait::UntilReady(_))
        ));
    }
}
