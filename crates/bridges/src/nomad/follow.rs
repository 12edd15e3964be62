//! The follower of a Nomad: lists the jobs whenever one changes, and reads those that did.
//!
//! The list is authoritative. The call blocks until something has changed, and the response has its index; but the list
//! is long if there are many jobs, so there are pauses between the calls. The event stream is only a hint: it names a
//! job that has just changed, which is read at once. Missed events are made up for by the next list. Every read has
//! an index, and an older one never replaces a newer one, so the order of the reads does not matter. Rejected: the
//! stream alone. Its buffer is short, and it resumes at the closest index that is left (nomad#12538, #11296).
//!
//! If the index of the list or of a job goes back, the servers were restored or replaced: the mirror is filled anew, and
//! from then on an offset is added, so that revoada's revisions never go back. The offset is stored in a variable of that
//! Nomad. All nodes use the highest one, and renumber what they have already: a job has one revision everywhere.

use std::cmp;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use revoada_core::error::ErrorChain;
use revoada_core::keyspace::{EntryNumbers, Revision};
use revoada_core::resource::{Resource, ResourceRef, key, stored};
use revoada_net::backoff::Backoff;
use revoada_store::{Keyspace, MirrorKeyspace, NumberedResource, ObservedResource};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::api::{JobListResponse, JobListStub, JobReadResponse, JobSubmission, NomadApiError, NomadClient};
use super::http::NomadResponseStream;
use super::job::{self, JobNumbers};
use crate::limits::{
    HTTP_CONNECTIONS_MAX, NOMAD_EVENT_BYTES_MAX, NOMAD_EVENTS_SILENCE_MAX, NOMAD_LIST_EVERY, NOMAD_OFFSET_STEP,
    NOMAD_WAIT, RETRY_PAUSE, RETRY_PAUSE_MAX,
};

/// State that the follower and the writers share.
pub(super) struct FollowedNomad {
    pub(super) nomad: NomadClient,
    /// Served namespace, `*` for all.
    pub(super) namespace: String,
    /// Prefix of the names of served jobs.
    pub(super) prefix: String,
    pub(super) mirror: Arc<MirrorKeyspace>,
    /// Progress of the first read.
    pub(super) reading: watch::Sender<FirstReadProgress>,
    known: Mutex<KnownJobs>,
    /// The event stream is connected, so that lists are needed less often.
    hinted: AtomicBool,
    /// The event stream has ended since the last list, as it does when the servers restart or are restored.
    interrupted: AtomicBool,
    /// Namespaces whose jobs are listed but may not be read, with the time of the last attempt.
    denied: Mutex<BTreeMap<String, Instant>>,
}

/// Progress of the first read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FirstReadProgress {
    /// The read is under way.
    UnderWay,
    /// The read has failed, and is repeated.
    Failed,
    /// All jobs were read.
    Whole,
}

/// Last read state of all jobs, in Nomad's indexes.
#[derive(Debug, Default)]
struct KnownJobs {
    /// Number of the history, which changes after an index went back.
    history: u64,
    /// The mirror was filled with the jobs of this history.
    begun: bool,
    /// Offset of the revisions from Nomad's indexes.
    above: u64,
    /// Newest index of all reads.
    newest: u64,
    jobs: BTreeMap<ResourceRef, JobReadIndex>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct JobReadIndex {
    /// Index of the read.
    index: u64,
    /// Time of the registration; none if the job does not exist.
    submitted: Option<u64>,
}

/// A job from Nomad, as a resource.
struct ReadJob {
    resource: Resource,
    numbers: JobNumbers,
}

impl FollowedNomad {
    pub(super) fn new(nomad: NomadClient, namespace: String, prefix: String, mirror: Arc<MirrorKeyspace>) -> Self {
        Self {
            nomad,
            namespace,
            prefix,
            mirror,
            reading: watch::Sender::new(FirstReadProgress::UnderWay),
            known: Mutex::default(),
            hinted: AtomicBool::new(false),
            interrupted: AtomicBool::new(false),
            denied: Mutex::default(),
        }
    }

    /// Follows Nomad until the task is aborted.
    pub(super) async fn run(&self) -> ! {
        tokio::join!(self.follow_lists(), self.follow_events()).0
    }

    async fn follow_lists(&self) -> ! {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        loop {
            let Err(broken) = self.lists(&mut backoff).await;
            let why = ErrorChain(&broken).to_string();
            tracing::debug!(%why, "cannot reach Nomad");
            self.mirror.lost(why);
            self.reading.send_if_modified(|reading| {
                let is_first = *reading == FirstReadProgress::UnderWay;
                if is_first {
                    *reading = FirstReadProgress::Failed;
                }
                is_first
            });
            backoff.wait().await;
        }
    }

    /// Requests one list after the other, the first without blocking.
    async fn lists(&self, backoff: &mut Backoff) -> Result<Infallible, NomadApiError> {
        let mut index = 0;
        // Duration of a list that does not block.
        let mut takes = Duration::ZERO;
        loop {
            // The list includes everything that was read before the call, unless the servers were restored.
            let newest = self.known.lock().newest;
            let asked = Instant::now();
            let JobListResponse { index: now, stubs } = self
                .nomad
                .jobs(&self.namespace, &self.prefix, index, NOMAD_WAIT)
                .await?;
            if index == 0 {
                takes = asked.elapsed();
            }
            let listed: BTreeMap<ResourceRef, JobListStub> = stubs.into_iter().filter_map(reference).collect();
            if now < newest || self.is_older(now, &listed) {
                tracing::warn!(
                    from = newest,
                    to = now,
                    "Nomad was restored to an earlier state; reading all jobs again"
                );
                self.went_back().await?;
            }
            self.agree(0).await?;
            self.compare(now, listed).await?;
            self.mirror.fresh();
            self.reading.send_replace(FirstReadProgress::Whole);
            backoff.reset();
            // A call with index 0 would not block, and the loop would never rest.
            index = now.max(1);
            // Without events, at most half of the time is spent on lists.
            sleep(match self.hinted.load(Ordering::Relaxed) {
                true => NOMAD_LIST_EVERY,
                false => takes.min(NOMAD_LIST_EVERY),
            })
            .await;
            if self.interrupted.swap(false, Ordering::Relaxed) {
                // Restored servers may be behind this index, and would block until they reach it.
                index = 0;
            }
        }
    }

    /// Returns true if a list at `index` has an older version of a job than a read up to that index, or another job at
    /// the same index. In one history that is impossible: the servers were restored, and have since passed their earlier
    /// index.
    fn is_older(&self, index: u64, listed: &BTreeMap<ResourceRef, JobListStub>) -> bool {
        let known = self.known.lock();
        let is_older = |(reference, stub): (&ResourceRef, &JobListStub)| {
            let seen = known.jobs.get(reference);
            seen.is_some_and(|seen| match stub.modify_index.cmp(&seen.index) {
                cmp::Ordering::Less => seen.index <= index,
                cmp::Ordering::Equal => seen.submitted.is_some_and(|submitted| submitted != stub.submit_time),
                cmp::Ordering::Greater => false,
            })
        };
        listed.iter().any(is_older)
    }

    /// Reads the jobs that are newer in a list at `index`, and removes those that are missing in it.
    async fn compare(&self, index: u64, listed: BTreeMap<ResourceRef, JobListStub>) -> Result<(), NomadApiError> {
        let (history, changed) = {
            let known = self.known.lock();
            let denied = self.denied.lock();
            let is_newer = |(reference, stub): &(&ResourceRef, &JobListStub)| {
                let tried = denied.get(&reference.namespace);
                tried.is_none_or(|tried| tried.elapsed() > NOMAD_WAIT)
                    && known
                        .jobs
                        .get(*reference)
                        .is_none_or(|seen| seen.index < stub.modify_index)
            };
            let changed: Vec<_> = listed.iter().filter(is_newer).map(|(one, _)| one.clone()).collect();
            (known.history, changed)
        };
        let reads = stream::iter(changed).map(|reference| async move {
            match self.read_job(&reference).await {
                // With all namespaces, some may contain jobs that this token may list but not read.
                Err(error) if self.namespace == "*" && error.is_denied() => {
                    self.denied.lock().insert(reference.namespace, Instant::now());
                    Ok(None)
                }
                read => {
                    self.denied.lock().remove(&reference.namespace);
                    read.map(|read| Some((reference, read)))
                }
            }
        });
        let reads: Vec<_> = reads.buffer_unordered(HTTP_CONNECTIONS_MAX).try_collect().await?;
        let mut reads: Vec<_> = reads.into_iter().flatten().collect();
        // In the order of the changes, so that each gets its own revision.
        reads.sort_by_key(|(_, (index, read))| read.as_ref().map_or(*index, |read| read.numbers.modified));
        {
            let mut known = self.known.lock();
            if !known.begun {
                self.begin(&mut known, index, reads);
                return Ok(());
            }
        }
        for (reference, (index, read)) in reads {
            self.see(history, &reference, index, read);
        }
        let missing: Vec<ResourceRef> = {
            let mut known = self.known.lock();
            known
                .jobs
                .retain(|_, seen| seen.submitted.is_some() || seen.index > index);
            let is_missing = |(reference, seen): &(&ResourceRef, &JobReadIndex)| {
                seen.submitted.is_some() && seen.index <= index && !listed.contains_key(*reference)
            };
            known
                .jobs
                .iter()
                .filter(is_missing)
                .map(|(one, _)| one.clone())
                .collect()
        };
        for reference in &missing {
            self.see(history, reference, index, None);
        }
        Ok(())
    }

    /// Fills the mirror with all jobs, at Nomad's own indexes and the offset, which ends all watches: those that were
    /// read after a list at `index`, and those that were seen later. At index 0 this only renumbers the known jobs.
    fn begin(&self, known: &mut KnownJobs, index: u64, reads: Vec<(ResourceRef, (u64, Option<ReadJob>))>) {
        let reads = reads
            .into_iter()
            .filter_map(|(reference, (_, read))| Some((reference, read?)));
        let mut jobs: BTreeMap<ResourceRef, ReadJob> = reads.collect();
        for (reference, seen) in &known.jobs {
            if jobs.get(reference).map_or(index, |read| read.numbers.modified) >= seen.index {
                continue;
            }
            match seen.submitted.and_then(|_| self.mirrored(reference)) {
                Some(resource) => {
                    let numbers = job::numbers(&resource.content["status"]["job"]);
                    jobs.insert(reference.clone(), ReadJob { resource, numbers });
                }
                None => drop(jobs.remove(reference)),
            }
        }
        let above = known.above;
        known.newest = known.newest.max(index);
        let mut entries = Vec::with_capacity(jobs.len());
        for (reference, ReadJob { resource, numbers }) in jobs {
            // A later lower index shows that the servers were restored, even if no job changes before.
            known.newest = known.newest.max(numbers.modified);
            let seen = JobReadIndex {
                index: numbers.modified,
                submitted: Some(numbers.submitted),
            };
            known.jobs.insert(reference, seen);
            let numbers = EntryNumbers {
                create_revision: numbers.created + above,
                mod_revision: numbers.modified + above,
                version: numbers.version + 1,
            };
            entries.push(NumberedResource { resource, numbers });
        }
        known.begun = true;
        let mut revision = (known.newest + above).max(1);
        if self.is_read() {
            revision = revision.max(self.mirror.revision() + 1);
        }
        if let Err(error) = self.mirror.begin(revision, &entries) {
            // If the indexes are not consistent, the mirror still shows the jobs, at revisions of its own.
            tracing::warn!(
                error = %ErrorChain(&error),
                "the indexes of Nomad are inconsistent, and are not used as revisions"
            );
            let resources: Vec<_> = entries.into_iter().map(|one| one.resource).collect();
            self.told(self.mirror.saw_all(revision, &resources, |_| true));
        }
    }

    fn is_read(&self) -> bool {
        *self.reading.borrow() == FirstReadProgress::Whole
    }

    /// Reads a job and updates the mirror; returns the revision of the job's last change, or of its deletion.
    pub(super) async fn read(&self, reference: &ResourceRef) -> Result<Revision, NomadApiError> {
        let history = self.known.lock().history;
        let (index, read) = self.read_job(reference).await?;
        Ok(self.see(history, reference, index, read))
    }

    async fn read_job(&self, reference: &ResourceRef) -> Result<(u64, Option<ReadJob>), NomadApiError> {
        let (namespace, id) = (&reference.namespace, &reference.name);
        let JobReadResponse { index, job } = self.nomad.job(namespace, id).await?;
        let Some(job) = job else { return Ok((index, None)) };
        let numbers = job::numbers(&job);
        let there = self.mirrored(reference);
        let spec = match there.and_then(|there| job::given_before(&job, &there)) {
            Some(spec) => spec,
            None => job::given(&job, self.source(reference, &job, numbers.version).await?.as_ref()),
        };
        match job::resource(reference, job, spec) {
            Ok(resource) => Ok((index, Some(ReadJob { resource, numbers }))),
            Err(why) => {
                tracing::warn!(job = %reference, %why, "cannot mirror a Nomad job");
                // The next list has it at this index.
                Ok((numbers.modified, None))
            }
        }
    }

    /// Returns the source of a job, if it still describes the job.
    async fn source(
        &self,
        reference: &ResourceRef,
        job: &Value,
        version: u64,
    ) -> Result<Option<JobSubmission>, NomadApiError> {
        let namespace = &reference.namespace;
        let source = self.nomad.submission(namespace, &reference.name, version).await?;
        let Some(source) = source.filter(JobSubmission::is_whole) else {
            return Ok(None);
        };
        let submitted = match &*source.format {
            "hcl2" => match self.nomad.parse(namespace, &source.source).await {
                Err(error) if error.is_denied() => return Ok(Some(source)),
                // Nomad itself refuses functions that `nomad job run` offers, such as `file`.
                Err(error) if error.is_refused() => return Ok(None),
                parsed => parsed?,
            },
            _ => job::object(&source.source).unwrap_or_default(),
        };
        Ok(job::is_as_submitted(job, &submitted).then_some(source))
    }

    fn mirrored(&self, reference: &ResourceRef) -> Option<Resource> {
        let mut stored = None;
        self.mirror.look(&mut |view| {
            stored = view.get(&key(reference)).map(|version| version.value.clone());
        });
        stored::decode(&stored?, reference).ok()
    }

    /// Updates the mirror with a read job, unless a newer version was read already. Without `read`, the job did not
    /// exist at `index`.
    fn see(&self, history: u64, reference: &ResourceRef, index: u64, read: Option<ReadJob>) -> Revision {
        let mut known = self.known.lock();
        let index = read.as_ref().map_or(index, |read| read.numbers.modified);
        let seen = known.jobs.get(reference).copied();
        let is_newer = match seen {
            Some(seen) => seen.index < index,
            None => true,
        };
        if history == known.history && is_newer {
            let submitted = read.as_ref().map(|read| read.numbers.submitted);
            let sighting = match read {
                Some(read) => ObservedResource::There(read.resource),
                None => ObservedResource::Gone(reference.clone()),
            };
            let told = self.told(self.mirror.saw(index + known.above, &[sighting]));
            known.jobs.insert(reference.clone(), JobReadIndex { index, submitted });
            known.newest = known.newest.max(index);
            if submitted.is_none() {
                return told;
            }
        }
        let mut written = None;
        self.mirror
            .look(&mut |view| written = view.get(&key(reference)).map(|version| version.mod_revision));
        written.unwrap_or_else(|| self.mirror.revision())
    }

    /// Records that a job was purged at `index`, by any client.
    pub(super) fn purged(&self, reference: &ResourceRef, index: u64) -> Revision {
        let history = self.known.lock().history;
        self.see(history, reference, index, None)
    }

    fn told(&self, told: Result<Revision, revoada_store::KeyspaceError>) -> Revision {
        told.unwrap_or_else(|error| {
            tracing::warn!(error = %ErrorChain(&error), "cannot update the mirror of a Nomad job");
            self.mirror.revision()
        })
    }

    /// Forgets the jobs of the earlier history. Those of the new one get revisions above all earlier ones.
    async fn went_back(&self) -> Result<(), NomadApiError> {
        {
            let mut known = self.known.lock();
            *known = KnownJobs {
                history: known.history + 1,
                above: known.above,
                ..KnownJobs::default()
            };
        }
        self.agree(self.mirror.revision()).await
    }

    /// Moves the revision above `least` and all issued ones, and ends all watches, on every node.
    pub(super) async fn raise(&self, least: Revision) {
        let newest = self.known.lock().newest;
        let above = (least.max(self.mirror.revision()) + 1).saturating_sub(newest);
        if let Err(error) = self.agree(above).await {
            tracing::warn!(error = %ErrorChain(&error), "cannot store the revision offset for the other nodes yet");
        }
    }

    /// Raises the offset of the revisions to at least `wanted`, and to that of the other nodes.
    async fn agree(&self, wanted: u64) -> Result<(), NomadApiError> {
        let before = self.known.lock().above;
        let own = match wanted > before {
            true => wanted.next_multiple_of(NOMAD_OFFSET_STEP),
            false => before,
        };
        let shared = match self.nomad.share_offset(self.own_namespace(), own).await {
            Err(error) if error.is_refused() => {
                if own > before {
                    tracing::warn!(%error, "cannot store the revision offset; revisions will go back when this node restarts");
                }
                Ok(own)
            }
            shared => shared,
        };
        let mut known = self.known.lock();
        let above = *shared.as_ref().unwrap_or(&own);
        if above > known.above {
            known.above = above;
            if known.begun {
                self.begin(&mut known, 0, Vec::new());
            }
        }
        shared.map(drop)
    }

    /// Returns the namespace of the variable with the offset.
    fn own_namespace(&self) -> &str {
        match &*self.namespace {
            "*" => "default",
            namespace => namespace,
        }
    }

    /// Returns the namespaces whose jobs may not be read.
    pub(super) fn denied(&self) -> BTreeSet<String> {
        self.denied.lock().keys().cloned().collect()
    }

    /// Reads each job that an event names, while there is an event stream.
    async fn follow_events(&self) -> ! {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        loop {
            if let Ok(NomadResponseStream {
                response,
                permit: _permit,
            }) = self.nomad.events(&self.namespace).await
            {
                self.hinted.store(true, Ordering::Relaxed);
                if self.events(response.into_body()).await {
                    backoff.reset();
                }
                self.hinted.store(false, Ordering::Relaxed);
                self.interrupted.store(true, Ordering::Relaxed);
            }
            backoff.wait().await;
        }
    }

    /// Reads an event stream to its end; returns true if any data arrived.
    async fn events(&self, mut events: Incoming) -> bool {
        let (mut line, mut came) = (Vec::new(), false);
        // Nomad sends a heartbeat every 30 seconds.
        while let Ok(Some(Ok(frame))) = timeout(NOMAD_EVENTS_SILENCE_MAX, events.frame()).await {
            let Ok(data) = frame.into_data() else { continue };
            came = true;
            for part in data.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if line.len() > NOMAD_EVENT_BYTES_MAX {
                    // The stream is abandoned; the next list has all changes.
                    return came;
                }
                if part.ends_with(b"\n") {
                    self.hints(&line).await;
                    line.clear();
                }
            }
        }
        came
    }

    async fn hints(&self, line: &[u8]) {
        let Ok(said) = serde_json::from_slice::<Value>(line) else {
            return;
        };
        for event in said["Events"].as_array().into_iter().flatten() {
            let text = |field: &str| event[field].as_str().unwrap_or_default().to_owned();
            let reference = job_reference(text("Namespace"), text("Key"));
            let is_served = reference.name.starts_with(&self.prefix) && reference.check().is_ok();
            if event["Topic"] == "Job" && is_served && self.is_read() {
                // The next list makes up for a failure.
                let _ = self.read(&reference).await;
            }
        }
    }
}

fn job_reference(namespace: String, name: String) -> ResourceRef {
    ResourceRef {
        group: String::new(),
        kind: job::KIND.to_owned(),
        namespace,
        name,
    }
}

/// Returns the address of a listed job, and its entry. None for a job that Nomad created from another one, whose name
/// contains a slash.
fn reference(stub: JobListStub) -> Option<(ResourceRef, JobListStub)> {
    let namespace = match stub.namespace.is_empty() {
        true => "default".to_owned(),
        false => stub.namespace.clone(),
    };
    let reference = job_reference(namespace, stub.id.clone());
    (stub.parent.is_empty() && reference.check().is_ok()).then_some((reference, stub))
}
