//! State that survives the process, stored beside the unit files: the limit of issued revisions, and the last start of
//! systemd that was handled.
//!
//! Revisions start at the time of the clock, which may be set back. So a limit far ahead is stored, and the next
//! process starts above it. And systemd starts only enabled units by itself: a unit that should be active without being
//! enabled is started by the bridge, once after each boot. Rejected: a folder for this alone. Whoever moves the unit
//! files would have to know about it.
//!
//! Without write access to the folder the bridge relies on the clock, and starts no units: it could not apply them
//! either.

use std::fs;
use std::io;
use std::path::Path;

use parking_lot::Mutex;
use revoada_core::keyspace::Revision;
use revoada_system::durable_file::{self, FileReaders};

use crate::limits::SYSTEMD_REVISIONS_AHEAD;

/// Name of the file, which systemd ignores.
const NAME: &str = ".revoada-systemd-dbus";

/// In-memory copy of the stored state.
#[derive(Debug, Default)]
pub(super) struct SystemdStateFile(Mutex<SystemdStateRecord>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct SystemdStateRecord {
    /// Limit of the issued revisions.
    limit: Revision,
    /// Start time of the systemd whose idle units were started, in microseconds since 1970.
    began: u64,
}

impl SystemdStateRecord {
    fn read(folder: &Path) -> io::Result<Self> {
        let text = match fs::read_to_string(folder.join(NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            text => text?,
        };
        let mut numbers = text.split_whitespace().map_while(|word| word.parse().ok());
        Ok(Self {
            limit: numbers.next().unwrap_or_default(),
            began: numbers.next().unwrap_or_default(),
        })
    }

    /// Replaces the file atomically and durably. Keeps the larger limit if another process has written one.
    fn write(mut self, folder: &Path) -> io::Result<()> {
        durable_file::create_folder(folder, FileReaders::Everyone)?;
        self.limit = self.limit.max(Self::read(folder)?.limit);
        let text = format!("{} {}\n", self.limit, self.began);
        durable_file::write(&folder.join(NAME), text.as_bytes(), FileReaders::Everyone)
    }
}

impl SystemdStateFile {
    /// Loads the state of an earlier bridge; returns the revision above which the next one starts.
    pub(super) fn read(&self, folder: &Path) -> Revision {
        let mut content = self.0.lock();
        match SystemdStateRecord::read(folder) {
            Ok(found) => *content = found,
            Err(error) => tracing::warn!(%error, ?folder, "cannot read the stored revision limit"),
        }
        content.limit
    }

    /// Reserves revisions above this one. Writes only if the limit is near.
    pub(super) fn reach(&self, folder: &Path, revision: Revision) {
        let mut content = self.0.lock();
        if revision.saturating_add(SYSTEMD_REVISIONS_AHEAD / 2) > content.limit {
            let limit = revision.saturating_add(SYSTEMD_REVISIONS_AHEAD);
            // After a failure it is not tried again at once.
            let new = SystemdStateRecord { limit, ..*content };
            *content = new;
            told(new.write(folder), folder);
        }
    }

    /// Returns true if the idle units were started after this start of systemd.
    pub(super) fn has_seen(&self, began: u64) -> bool {
        self.0.lock().began == began
    }

    /// Records that they were started. Returns true if that was stored.
    pub(super) fn saw(&self, folder: &Path, began: u64) -> bool {
        let mut content = self.0.lock();
        content.began = began;
        told(content.write(folder), folder)
    }
}

fn told(written: io::Result<()>, folder: &Path) -> bool {
    if let Err(error) = &written {
        tracing::debug!(%error, ?folder, "cannot store the revision limit");
    }
    written.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_bridge_begins_above_every_revision_that_was_handed_out() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("system");
        let kept = SystemdStateFile::default();
        assert_eq!(kept.read(&folder), 0);
        let mut revision = 5;
        for _ in 0..10 {
            kept.reach(&folder, revision);
            revision += SYSTEMD_REVISIONS_AHEAD / 2;
            assert!(SystemdStateFile::default().read(&folder) >= revision);
        }
        assert!(kept.saw(&folder, 7) && kept.has_seen(7));
        let next = SystemdStateFile::default();
        assert!(next.read(&folder) >= revision && next.has_seen(7) && !next.has_seen(8));
    }

    #[test]
    fn the_file_that_outlives_a_bridge_is_pinned() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(".revoada-systemd-dbus");
        fs::write(&file, "3000000 7\n").unwrap();
        let kept = SystemdStateFile::default();
        assert_eq!(kept.read(folder.path()), 3_000_000);
        assert!(kept.has_seen(7) && kept.saw(folder.path(), 8));
        assert_eq!(fs::read_to_string(file).unwrap(), "3000000 8\n");
    }
}
