//! A user beside the servers, who adds entries all the time and records which ones were acknowledged.
//!
//! The application answers a POST with the stored entry, and a GET with all entries, each on a line.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_machines::{Wire, output_of, wait_until};

/// Number of entries that show that the application works.
const ENTRIES_AWAITED: usize = 5;
/// Time limit for reading all entries, in seconds.
const LISTING_LIMIT_S: &str = "120";

/// The speed of a writer.
#[derive(Debug, Clone, Copy)]
pub struct WriterPace {
    /// The pause between two entries.
    pub pause: Duration,
    /// Time limit for one request.
    pub request_limit: Duration,
    /// The longest time for which the application may accept nothing.
    pub outage_limit: Duration,
    /// A request does not wait for the end of the one before, as those of many users do not.
    pub overlaps: bool,
}

/// Writes until it is dropped.
pub struct EntryWriter {
    site: Site,
    pace: WriterPace,
    record: Arc<Mutex<WriterRecord>>,
    /// The thread ends when its sender is dropped.
    running: Option<(Sender<()>, JoinHandle<()>)>,
}

/// An application behind the ingress.
#[derive(Clone)]
struct Site {
    wire: Arc<Wire>,
    /// The address at which the ingress is asked.
    address: String,
    /// The arguments of curl that name it.
    arguments: Vec<String>,
}

#[derive(Default)]
struct WriterRecord {
    acknowledged: Vec<AcknowledgedEntry>,
    failed: Vec<FailedRequest>,
}

struct FailedRequest {
    began: Instant,
    /// The error of curl, with the answer if there was one.
    message: String,
}

struct AcknowledgedEntry {
    text: String,
    began: Instant,
    at: Instant,
}

impl Site {
    fn curl(&self, limit_s: &str) -> Command {
        let mut curl = self.wire.command("curl");
        curl.args([
            "--disable",
            "--silent",
            "--show-error",
            "--fail-with-body",
            "--noproxy",
            "*",
        ]);
        curl.args(["--connect-to", &format!("::{}:", self.address), "--max-time", limit_s]);
        curl.args(&self.arguments);
        curl
    }

    fn add(&self, text: &str, limit: Duration) -> Result<()> {
        let answer = output_of(self.curl(&limit.as_secs().to_string()).args(["--data", text]))?;
        ensure!(answer.lines().any(|line| line == text), "the answer is {answer:?}");
        Ok(())
    }

    /// Adds an entry that no other writer has, and records the outcome.
    fn add_next(&self, limit: Duration, record: &Mutex<WriterRecord>) {
        static NUMBER: AtomicU64 = AtomicU64::new(1);
        let (text, began) = (
            format!("entry-{}", NUMBER.fetch_add(1, Ordering::Relaxed)),
            Instant::now(),
        );
        let added = self.add(&text, limit).map_err(|error| format!("{error:#}"));
        let (mut record, at) = (locked(record), Instant::now());
        match added {
            Ok(()) => record.acknowledged.push(AcknowledgedEntry { text, began, at }),
            Err(message) => record.failed.push(FailedRequest { began, message }),
        }
    }
}

impl EntryWriter {
    /// Starts writing at `address`. `arguments` are those of curl that name the application: its URL, and its CA if it has one.
    pub fn start(wire: &Arc<Wire>, address: &str, arguments: &[&str], pace: WriterPace) -> Self {
        let site = Site {
            wire: Arc::clone(wire),
            address: address.to_owned(),
            arguments: arguments.iter().map(|&word| word.to_owned()).collect(),
        };
        let record = Arc::<Mutex<WriterRecord>>::default();
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn({
            let (site, record) = (site.clone(), Arc::clone(&record));
            move || {
                let add = || site.add_next(pace.request_limit, &record);
                thread::scope(|scope| {
                    while stopped.recv_timeout(pace.pause) == Err(RecvTimeoutError::Timeout) {
                        match pace.overlaps {
                            true => drop(scope.spawn(add)),
                            false => add(),
                        }
                    }
                });
            }
        });
        Self {
            site,
            pace,
            record,
            running: Some((stop, thread)),
        }
    }

    /// Waits until further entries are acknowledged.
    pub fn wait_for_more(&self) -> Result<()> {
        let wanted = locked(&self.record).acknowledged.len() + ENTRIES_AWAITED;
        wait_until("the application accepts entries", self.pace.outage_limit, || {
            let record = locked(&self.record);
            let last_failure = record.failed.last().map_or("", |request| &request.message);
            ensure!(record.acknowledged.len() >= wanted, "{last_failure}");
            Ok(())
        })
    }

    /// Returns the time since the last acknowledgement; zero before the first.
    pub fn outage(&self) -> Duration {
        let last = locked(&self.record).acknowledged.last().map(|entry| entry.at);
        last.map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Returns the longest time between two acknowledgements of which the second came after `since`.
    pub fn longest_outage(&self, since: Instant) -> Duration {
        let record = locked(&self.record);
        let later = record.acknowledged.windows(2).filter(|pair| pair[1].at > since);
        later.map(|pair| pair[1].at - pair[0].at).max().unwrap_or_default()
    }

    /// Waits for the acknowledgement of a request that began after `since`, and returns the time of the first one.
    pub fn first_commit_after(&self, since: Instant) -> Result<Instant> {
        wait_until("the application accepts an entry", self.pace.outage_limit, || {
            let record = locked(&self.record);
            let first = record.acknowledged.iter().find(|entry| entry.began > since);
            first.map(|entry| entry.at)
        })
    }

    /// Stops writing, and waits for the requests that have begun.
    pub fn finish(&mut self) -> &Self {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            drop(thread.join());
        }
        self
    }

    /// Returns the errors of the requests that began after `since`.
    pub fn failures_after(&self, since: Instant) -> Vec<String> {
        let record = locked(&self.record);
        let later = record.failed.iter().filter(|request| request.began > since);
        later.map(|request| request.message.clone()).collect()
    }

    /// Checks that the application has every acknowledged entry, and returns their number.
    pub fn check_rows(&self) -> Result<usize> {
        let texts: Vec<String> = {
            let record = locked(&self.record);
            record.acknowledged.iter().map(|entry| entry.text.clone()).collect()
        };
        let page = wait_until("the application lists its entries", self.pace.outage_limit, || {
            output_of(&mut self.site.curl(LISTING_LIMIT_S))
        })?;
        let rows: BTreeSet<&str> = page.lines().collect();
        let lost: Vec<&String> = texts.iter().filter(|text| !rows.contains(text.as_str())).collect();
        ensure!(lost.is_empty(), "acknowledged entries are lost: {lost:?}");
        Ok(texts.len())
    }
}

impl Drop for EntryWriter {
    fn drop(&mut self) {
        self.finish();
    }
}

fn locked(record: &Mutex<WriterRecord>) -> MutexGuard<'_, WriterRecord> {
    record.lock().unwrap_or_else(PoisonError::into_inner)
}
