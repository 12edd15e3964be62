//! The engine's second thread: it creates the next segment in advance and removes unneeded ones.
//!
//! Both can take milliseconds (a journal commit, a sync of the folder), and no write has to wait for them.
//! Rejected: doing them on the writer when it is idle. Under load it never is.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use super::disk::{LogFolder, SegmentFile};
use crate::failpoints::{self, Failpoint};

enum SegmentJob {
    Prepare(u64),
    Remove(Vec<u64>),
}

/// The writer's handle to the thread.
pub(super) struct SegmentPreparer {
    disk: Arc<LogFolder>,
    segment_bytes: u64,
    thread: Option<PreparerThread>,
}

struct PreparerThread {
    jobs: Sender<SegmentJob>,
    prepared: Receiver<io::Result<SegmentFile>>,
    handle: JoinHandle<()>,
}

impl SegmentPreparer {
    /// Starts the thread and requests the segment `next` at once.
    pub fn start(disk: Arc<LogFolder>, segment_bytes: u64, next: u64) -> io::Result<Self> {
        let (jobs, todo) = channel();
        let (done, prepared) = channel();
        let worker = Arc::clone(&disk);
        let handle = std::thread::Builder::new()
            .name("revoada-log-2".to_owned())
            .spawn(move || {
                let mut unwanted = VecDeque::new();
                for job in todo {
                    match job {
                        SegmentJob::Prepare(number) => {
                            if done.send(worker.create_segment(number, segment_bytes)).is_err() {
                                return;
                            }
                        }
                        SegmentJob::Remove(numbers) => {
                            unwanted.extend(numbers);
                            remove(&worker, &mut unwanted);
                        }
                    }
                }
            })?;
        let preparer = Self {
            disk,
            segment_bytes,
            thread: Some(PreparerThread { jobs, prepared, handle }),
        };
        preparer.send(SegmentJob::Prepare(next));
        Ok(preparer)
    }

    /// Makes a preparer without a thread, which does each job at once.
    pub fn inline(disk: Arc<LogFolder>, segment_bytes: u64) -> Self {
        Self {
            disk,
            segment_bytes,
            thread: None,
        }
    }

    /// Takes the segment `number`, which was requested when the one before it was taken, and requests the next one.
    ///
    /// A failed preparation is retried once: unlike a failed sync it lost nothing, and the disk may have room again.
    pub fn take(&self, number: u64) -> io::Result<SegmentFile> {
        let prepared = self.thread.as_ref().and_then(|thread| thread.prepared.recv().ok());
        let segment = match prepared {
            Some(Ok(segment)) => segment,
            Some(Err(_)) | None => self.disk.create_segment(number, self.segment_bytes)?,
        };
        self.send(SegmentJob::Prepare(number + 1));
        Ok(segment)
    }

    /// Removes segments in the background.
    pub fn remove(&self, numbers: Vec<u64>) {
        if self.thread.is_none() {
            remove(&self.disk, &mut numbers.into());
            return;
        }
        self.send(SegmentJob::Remove(numbers));
    }

    fn send(&self, job: SegmentJob) {
        if let Some(thread) = &self.thread
            && thread.jobs.send(job).is_err()
        {
            tracing::warn!("the thread that prepares log segments has stopped");
        }
    }
}

impl Drop for SegmentPreparer {
    /// Waits for all requested jobs, so that nothing touches the folder after it is unlocked.
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else {
            return;
        };
        // Dropping `jobs` ends the thread. `prepared` must live longer, or the thread would exit before its last jobs
        // are done.
        let PreparerThread { jobs, prepared, handle } = thread;
        drop(jobs);
        let ended = handle.join();
        drop(prepared);
        if ended.is_err() {
            tracing::error!("the thread that prepares log segments panicked");
        }
    }
}

/// Removes segments, the oldest first, and syncs the folder after each: recovery takes a gap in the numbers for data
/// loss.
///
/// Failed removals are retried with the next ones and when the log is opened; until then they only cost space.
fn remove(disk: &LogFolder, unwanted: &mut VecDeque<u64>) {
    while let Some(number) = unwanted.front().copied() {
        failpoints::hit(Failpoint::BeforeRemove);
        let removed = disk.remove_segment_gradually(number).and_then(|()| {
            failpoints::hit(Failpoint::AfterRemove);
            disk.sync_folder()
        });
        if let Err(error) = removed
            && error.kind() != io::ErrorKind::NotFound
        {
            let file = disk.segment_path(number);
            tracing::warn!(file = %file.display(), %error, "cannot remove a log segment; retrying later");
            return;
        }
        unwanted.pop_front();
    }
}
