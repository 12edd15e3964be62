//! The task of one download: it carries out the steps of its plan, and reports answers and the passing of time to it.
//!
//! Rejected: a task for each peer that takes chunks from a shared queue. Its decisions could not be tested without a network.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use super::download::SharedDownload;
use super::links::{BlobCall, CallReply, ReplyAddress};
use super::plan::{ChunkRequestOutcome, FetchNeeds, FetchPlan, FetchStep};
use super::wire::{BlobReply, BlobRequest};
use super::{BlobExchange, limits, stopping};
use crate::ContentError;
use crate::store::{DiskJob, OpenBlob, VerifiedChunk};

pub(super) struct DownloadDriver {
    exchange: BlobExchange,
    download: Arc<SharedDownload>,
    blob: OpenBlob,
    plan: FetchPlan,
    started: Instant,
    /// The number of the download's holders that the plan has been offered.
    holders_seen: usize,
    calls: BTreeMap<u64, BlobCall>,
    queue: mpsc::UnboundedSender<CallReply>,
    replies: mpsc::UnboundedReceiver<CallReply>,
    jobs: FuturesUnordered<BoxFuture<'static, Result<DiskOutcome, ContentError>>>,
    /// One of the jobs syncs, verifies or seals the copy.
    is_tending: bool,
    unsynced_bytes: u64,
    /// The newest failure of another node, for the error of a download that gives up.
    trouble: Option<String>,
}

enum DiskOutcome {
    Written { ticket: u64, chunk: Option<VerifiedChunk> },
    Tended,
}

impl DownloadDriver {
    pub fn start(exchange: BlobExchange, download: Arc<SharedDownload>, blob: OpenBlob) {
        let (queue, replies) = mpsc::unbounded_channel();
        let mut driver = Self {
            exchange,
            download,
            blob,
            plan: FetchPlan::new(),
            started: Instant::now(),
            holders_seen: 0,
            calls: BTreeMap::new(),
            queue,
            replies,
            jobs: FuturesUnordered::new(),
            is_tending: false,
            unsynced_bytes: 0,
            trouble: None,
        };
        tokio::spawn(async move {
            if let Err(error) = driver.run().await {
                driver.download.fail(None, &error);
            }
        });
    }

    async fn run(&mut self) -> Result<(), ContentError> {
        let stopped = self.exchange.stopped().clone();
        while !self.blob.is_complete() {
            let wanted = self.download.wanted();
            self.ask(&wanted);
            self.advance_copy(&wanted);
            if wanted.is_empty() && self.jobs.is_empty() {
                break;
            }
            let deadline = self.plan.deadline();
            tokio::select! {
                biased;
                () = stopped.cancelled() => return Err(stopping()),
                Some(outcome) = self.jobs.next() => self.take_outcome(outcome?),
                Some(reply) = self.replies.recv() => self.take_reply(reply),
                () = self.download.changed.notified() => {}
                () = sleep_until(self.started + deadline.unwrap_or_default()), if deadline.is_some() => {}
            }
        }
        Ok(())
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn ask(&mut self, wanted: &[Range<u32>]) {
        let holders = self.download.holders();
        for holder in &holders[self.holders_seen..] {
            if self.exchange.is_other_living(holder) {
                self.plan.add_holder(*holder);
            }
        }
        self.holders_seen = holders.len();
        let is_disk_behind = self.is_tending && self.unsynced_bytes >= OpenBlob::WRITE_BACK_BYTES;
        let now = self.now();
        let (blob, exchange) = (&self.blob, &self.exchange);
        let needs = FetchNeeds {
            wanted,
            first_missing: &|start| blob.first_missing(start),
            members: &|| exchange.search_order(&holders),
            window_max: if is_disk_behind {
                0
            } else {
                exchange.downloads().window_share()
            },
        };
        for step in self.plan.steps(&needs, now) {
            self.take_step(step);
        }
        self.calls.retain(|ticket, _| self.plan.asked(*ticket).is_some());
    }

    fn take_step(&mut self, step: FetchStep) {
        let (address, size_bytes) = (self.blob.layout().address, self.blob.layout().size_bytes);
        match step {
            FetchStep::Ask {
                ticket,
                node,
                chunk,
                mode,
            } => {
                let request = BlobRequest::Chunk {
                    address,
                    size_bytes,
                    chunk,
                    mode,
                };
                self.call(ticket, node, &request);
            }
            FetchStep::Probe { ticket, node } => self.call(ticket, node, &BlobRequest::Probe { address }),
            FetchStep::GiveUp { chunk } => {
                let trouble = self.trouble.as_ref().map(|trouble| format!(" ({trouble})"));
                let message = format!(
                    "no reachable node has an intact copy of the blob {address} at byte {}{}; start a node that has it, or \
                     add or push it again",
                    self.blob.layout().offset_of(chunk),
                    trouble.unwrap_or_default()
                );
                let error = ContentError::new(ErrorKind::Unavailable, message);
                self.download.fail(Some(chunk), &error);
                self.download.changed.notify_one();
            }
        }
    }

    fn call(&mut self, ticket: u64, node: NodeId, request: &BlobRequest) {
        let queue = self.queue.clone();
        let call = self
            .exchange
            .links()
            .call(node, request, ReplyAddress { ticket, queue });
        self.calls.insert(ticket, call);
    }

    fn take_reply(&mut self, CallReply { ticket, reply, body }: CallReply) {
        let outcome = match reply {
            BlobReply::Chunk => {
                if let Some(chunk) = self.plan.arrived(ticket, self.now()) {
                    self.unsynced_bytes += body.len() as u64;
                    let writing = self.blob.write(chunk, body);
                    self.follow(
                        writing
                            .map_ok(move |chunk| DiskOutcome::Written { ticket, chunk })
                            .boxed(),
                    );
                }
                return;
            }
            BlobReply::Waiting => ChunkRequestOutcome::Parked,
            BlobReply::Redirect { node } => {
                ChunkRequestOutcome::Redirected(self.exchange.is_other_living(&node).then_some(node))
            }
            BlobReply::Lacking => ChunkRequestOutcome::Lacking,
            BlobReply::Offering => ChunkRequestOutcome::Offering,
            BlobReply::Failed { message, .. } => self.record_failure(ticket, &message),
            BlobReply::Copied | BlobReply::Holds { .. } => self.record_failure(ticket, "its reply is invalid"),
        };
        self.plan.answered(ticket, outcome);
    }

    fn take_outcome(&mut self, outcome: DiskOutcome) {
        match outcome {
            DiskOutcome::Tended => self.is_tending = false,
            DiskOutcome::Written {
                ticket,
                chunk: Some(chunk),
            } => {
                let kept_max = self.exchange.downloads().window_share().min(limits::RECENT_CHUNKS_MAX);
                self.download.announce(chunk, kept_max);
                self.plan.answered(ticket, ChunkRequestOutcome::Stored);
            }
            DiskOutcome::Written { ticket, chunk: None } => {
                let outcome = self.record_failure(ticket, "it sent wrong data");
                let (blob, reason) = (self.blob.layout().address, self.trouble.as_deref());
                tracing::warn!(%blob, reason, "discarded a chunk, and stopped asking its sender");
                self.plan.answered(ticket, outcome);
            }
        }
    }

    fn record_failure(&mut self, ticket: u64, reason: &str) -> ChunkRequestOutcome {
        if let Some(node) = self.plan.asked(ticket) {
            self.trouble = Some(format!("{}: {reason}", self.exchange.name(&node)));
        }
        ChunkRequestOutcome::Failed
    }

    /// Starts the next work on the copy as a whole, if there is any.
    fn advance_copy(&mut self, wanted: &[Range<u32>]) {
        let job = if self.is_tending {
            return;
        } else if self.blob.is_ready_to_seal() {
            self.blob.seal()
        } else if self.unsynced_bytes >= OpenBlob::WRITE_BACK_BYTES {
            self.unsynced_bytes = 0;
            self.blob.sync()
        } else if self.plan.is_idle()
            && wanted.contains(&(0..self.blob.layout().chunks()))
            && self.blob.has_unverified()
        {
            // Missing chunks come first: their hashes may repair the outboard for the others.
            self.blob.verify_some()
        } else {
            return;
        };
        self.is_tending = true;
        self.follow(job.map_ok(|()| DiskOutcome::Tended).boxed());
    }

    fn follow(&mut self, job: DiskJob<DiskOutcome>) {
        let stuck = |_| {
            ContentError::new(
                ErrorKind::Unavailable,
                "cannot store a blob: the node's disk does not respond",
            )
        };
        let job = timeout(limits::DISK_WAIT_MAX, job).map(move |ended| ended.map_err(stuck)?);
        self.jobs.push(job.boxed());
    }
}

impl Drop for DownloadDriver {
    fn drop(&mut self) {
        self.exchange.downloads().end(&self.download);
    }
}
