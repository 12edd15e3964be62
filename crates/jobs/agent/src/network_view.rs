//! The node's view of the network on its disk, from which names and connections work after a restart without a leader.
//!
//! The file is a journal of JSON lines: a whole view, and then changes. So a change costs as much as it is large, until the
//! changes outweigh the view and the file is written anew. Appends are not synced, because a machine that loses power also
//! loses the containers that the view is for.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use revoada_scheduler::{NetworkChange, NetworkView};
use revoada_system::durable_file::{self, FileReaders};
use revoada_system::task;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The name of the file, in the agent's folder.
const JOURNAL_FILE: &str = "network-view";
/// The size of the changes up to which the file is not written anew, however small the view is.
const CHANGES_BYTES_MIN: usize = 64 << 10;
/// Time before the agent tries again to write the file.
const RETRY_TIME: Duration = Duration::from_secs(5);

/// Reads the stored view, up to the first line that is not complete. It blocks.
pub(crate) fn load(folder: &Path) -> NetworkView {
    let (bytes, mut view) = (
        std::fs::read(folder.join(JOURNAL_FILE)).unwrap_or_default(),
        NetworkView::default(),
    );
    let changes = serde_json::Deserializer::from_slice(&bytes).into_iter::<NetworkChange>();
    changes.map_while(Result::ok).for_each(|change| view.apply(change));
    view
}

/// The writing end of the file.
struct ViewJournal {
    path: PathBuf,
    /// The view in the file.
    stored: Arc<NetworkView>,
    /// The bytes that may still be appended. The first change writes the file anew, since its last line may be torn.
    room_bytes: usize,
}

fn line_of(change: &NetworkChange) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(change)?;
    line.push(b'\n');
    Ok(line)
}

impl ViewJournal {
    fn new(folder: &Path, stored: Arc<NetworkView>) -> Self {
        Self {
            path: folder.join(JOURNAL_FILE),
            stored,
            room_bytes: 0,
        }
    }

    /// Brings the file up to date. It blocks.
    fn store(&mut self, view: Arc<NetworkView>) -> io::Result<()> {
        let change = view.changes_since(&self.stored);
        if change.is_empty() {
            return Ok(());
        }
        let line = line_of(&change)?;
        // After a failure, no room is left.
        if let Some(room_bytes) = std::mem::take(&mut self.room_bytes).checked_sub(line.len()) {
            OpenOptions::new().append(true).open(&self.path)?.write_all(&line)?;
            self.room_bytes = room_bytes;
        } else {
            let whole = line_of(&view.as_whole())?;
            durable_file::write(&self.path, &whole, FileReaders::Owner)?;
            self.room_bytes = whole.len().max(CHANGES_BYTES_MIN);
        }
        self.stored = view;
        Ok(())
    }
}

/// Stores each new view until `detached` is cancelled, and then the last one. `stored` is the view that [`load`] returned.
pub(crate) async fn keep(
    folder: &Path,
    stored: Arc<NetworkView>,
    mut views: watch::Receiver<Arc<NetworkView>>,
    detached: &CancellationToken,
) {
    let mut journal = ViewJournal::new(folder, stored);
    loop {
        let (is_last, view) = (detached.is_cancelled(), Arc::clone(&views.borrow_and_update()));
        let result;
        (result, journal) = task::blocking(move || (journal.store(view), journal)).await;
        if let Err(error) = &result {
            tracing::warn!(%error, "cannot store the network's names, which a restart without a leader needs");
        }
        if is_last {
            return;
        }
        tokio::select! {
            Ok(()) = views.changed(), if result.is_ok() => {}
            () = tokio::time::sleep(RETRY_TIME), if result.is_err() => {}
            () = detached.cancelled() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::{NetworkEndpoint, WorkId};

    use super::*;

    fn with_endpoint(view: &NetworkView, id: u128, port: u16) -> Arc<NetworkView> {
        let endpoint = NetworkEndpoint {
            allocation: WorkId(id),
            listening: vec![port],
            ..NetworkEndpoint::default()
        };
        let mut view = view.clone();
        view.apply(NetworkChange {
            range: "10.50.0.0/16".parse().ok(),
            endpoints: vec![Arc::new(endpoint)],
            ..NetworkChange::default()
        });
        Arc::new(view)
    }

    #[test]
    fn the_file_has_the_last_view_and_stays_small() {
        let folder = tempfile::tempdir().unwrap();
        let mut journal = ViewJournal::new(folder.path(), Arc::new(load(folder.path())));
        for port in 1..1_000 {
            journal
                .store(with_endpoint(&journal.stored, (port % 7).into(), port))
                .unwrap();
        }
        assert_eq!(load(folder.path()), *journal.stored);
        assert_eq!(journal.stored.endpoints().count(), 7);
        assert!(std::fs::metadata(&journal.path).unwrap().len() < 2 * CHANGES_BYTES_MIN as u64);
    }

    #[test]
    fn a_torn_line_loses_only_its_own_change() {
        let folder = tempfile::tempdir().unwrap();
        let mut journal = ViewJournal::new(folder.path(), Arc::default());
        let first = with_endpoint(&journal.stored, 1, 80);
        journal.store(first.clone()).unwrap();
        journal.store(with_endpoint(&first, 2, 80)).unwrap();
        let bytes = std::fs::read(&journal.path).unwrap();
        std::fs::write(&journal.path, &bytes[..bytes.len() - 9]).unwrap();
        assert_eq!(load(folder.path()), *first);

        let third = with_endpoint(&first, 3, 80);
        ViewJournal::new(folder.path(), first).store(third.clone()).unwrap();
        assert_eq!(load(folder.path()), *third);
    }
}
