//! Protection of units that this bridge did not write.
//!
//! A file in the administrator's folder overrides one of the same name from a package, so that a careless apply could
//! replace a unit of the system. Every unit that systemd already has and that this bridge did not write is refused,
//! including a mount that was made by hand. Rejected: asking for the path of a unit's file. Many have none.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use revoada_core::keyspace::Revision;
use revoada_core::resource::ResourceRef;
use revoada_store::{AlreadyExists, Denied, RevisionConflict, StoreError};
use rustix::fs::FlockOperation;
use rustix::io::Errno;
use tokio::time::{Instant, sleep};

use super::connection::SystemdConnection;
use super::document::DesiredUnit;
use super::manager::ListedUnit;
use super::names::{is_template, template_of};
use super::refusal::ManagerError;
use super::units::{UnitFileError, UnitFileOwnership, UnitFolder};
use crate::limits::{SYSTEMD_ALONE_EVERY, SYSTEMD_ANSWER_MAX};

/// Returns an error for each of these units that belongs to somebody else, or whose owner cannot be determined.
pub(super) async fn theirs(connected: &SystemdConnection, wanted: &[Arc<DesiredUnit>]) -> Vec<Option<StoreError>> {
    let mut refusals: Vec<Option<StoreError>> = Vec::with_capacity(wanted.len());
    let mut asked = Vec::new();
    let files = wanted.iter().map(|wanted| wanted.file.name.clone()).collect();
    let places = look_at(&connected.folder, files).await;
    for (index, (wanted, place)) in wanted.iter().zip(places).enumerate() {
        refusals.push(match place {
            Ok(UnitFileOwnership::Theirs) => Some(not_ours(&wanted.unit)),
            Ok(UnitFileOwnership::Ours(_)) => None,
            Ok(UnitFileOwnership::Free) => {
                // Templates are never loaded, and a slice is loaded as soon as a unit refers to it.
                if is_template(&wanted.unit) || wanted.reference.kind == "Slice" {
                    match connected.manager.file_state(&wanted.unit).await {
                        Ok(_) => Some(not_ours(&wanted.unit)),
                        Err(ManagerError::NoSuchUnit { .. }) => None,
                        Err(error) => Some(error.into()),
                    }
                } else {
                    if !wanted.is_drop_in() {
                        asked.push((index, &*wanted.unit));
                    }
                    None
                }
            }
            Err(error) => Some(error.into()),
        });
    }
    if asked.is_empty() {
        return refusals;
    }
    let names: Vec<&str> = asked.iter().map(|(_, unit)| *unit).collect();
    let listed = connected.manager.look_up(&names).await;
    for (index, unit) in asked {
        let is_there = |listed: &ListedUnit| listed.unit == unit && listed.load != "not-found";
        refusals[index] = match &listed {
            Ok(listed) if !listed.iter().any(is_there) => None,
            Ok(_) => match is_of_our_template(connected, unit).await {
                Ok(is_ours) => (!is_ours).then(|| not_ours(unit)),
                Err(error) => Some(error.into()),
            },
            Err(error) => Some(error.clone().into()),
        };
    }
    refusals
}

/// Returns true if systemd has this unit only because it is an instance of a template that this bridge wrote.
async fn is_of_our_template(connected: &SystemdConnection, unit: &str) -> Result<bool, ManagerError> {
    let Some(template) = template_of(unit) else {
        return Ok(false);
    };
    let place = look_at(&connected.folder, vec![template.clone()]).await.pop();
    if !matches!(place, Some(Ok(UnitFileOwnership::Ours(_)))) {
        return Ok(false);
    }
    let properties = connected.manager.properties(unit).await?;
    let path = properties.text("FragmentPath").map(Path::new);
    Ok(path.and_then(Path::file_name).is_some_and(|name| *name == *template))
}

/// Returns the error for a change to a unit that this bridge did not write.
pub(super) fn not_ours(unit: &str) -> StoreError {
    StoreError::Denied(Denied {
        what: format!("{unit} was not created by this backend and will not be modified; extend it with a DropIn"),
        source: None,
    })
}

/// Locks `folder` against other processes that write units; the lock is held until the result is dropped. None if the
/// folder cannot be opened, which the write itself will report.
pub(super) async fn alone_in(folder: &Path) -> Result<Option<File>, StoreError> {
    let Ok(open) = fs::create_dir_all(folder).and_then(|()| File::open(folder)) else {
        return Ok(None);
    };
    let deadline = Instant::now() + SYSTEMD_ANSWER_MAX;
    loop {
        match rustix::fs::flock(&open, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) if Instant::now() < deadline => sleep(SYSTEMD_ALONE_EVERY).await,
            Err(Errno::WOULDBLOCK) => {
                return Err(StoreError::unavailable(format_args!(
                    "another process holds the lock on the folder {}; nothing was written, try again",
                    folder.display()
                )));
            }
            // Some file systems have no locks; there it is up to the administrator not to run two bridges.
            Ok(()) | Err(_) => return Ok(Some(open)),
        }
    }
}

/// Returns true if the file of `before` has been replaced or removed. Files of other writers are not counted here,
/// because they are refused for that reason.
pub(super) fn is_changed(place: &Result<UnitFileOwnership, UnitFileError>, before: Option<&DesiredUnit>) -> bool {
    match place {
        Ok(UnitFileOwnership::Ours(file)) => {
            let found = DesiredUnit::found(file.clone());
            !matches!((found, before), (Some(found), Some(before)) if found.is_same(before))
        }
        Ok(UnitFileOwnership::Free) => before.is_some(),
        Ok(UnitFileOwnership::Theirs) | Err(_) => false,
    }
}

/// Returns the error for a change to a resource that is not in the expected state any more.
pub(super) fn conflict(reference: ResourceRef, expected: Option<Revision>, actual: Option<Revision>) -> StoreError {
    match (expected, actual) {
        (None, Some(revision)) => AlreadyExists { reference, revision }.into(),
        (expected, actual) => RevisionConflict {
            reference,
            expected: expected.unwrap_or_default(),
            actual,
        }
        .into(),
    }
}

/// Reads the present state of these files.
pub(super) async fn look_at(folder: &UnitFolder, files: Vec<String>) -> Vec<Result<UnitFileOwnership, UnitFileError>> {
    let folder = folder.clone();
    let looking = move || files.iter().map(|file| folder.look(file)).collect();
    // The task fails only if the runtime shuts down, and then nobody uses the result.
    tokio::task::spawn_blocking(looking).await.unwrap_or_default()
}
