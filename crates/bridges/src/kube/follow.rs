//! The follower of one kind: lists all objects, then watches for changes, and writes both into the mirror.
//!
//! A new watch continues after the last version of the previous one, so that no event is missed or repeated. If the
//! server does not have that version any more (a restart is enough), the objects are listed again, and the mirror emits
//! the differences: the present state of each object, without the lost states in between. Rejected: ending every watch
//! in that case. Servers are restarted every week, and usually nothing has changed meanwhile.
//!
//! A server whose etcd was restored from a backup accepts a watch above its newest version, and stays silent until it
//! reaches that version again. So its newest version is read before each watch.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::StatusCode;
use parking_lot::RwLock;
use revoada_core::error::ErrorChain;
use revoada_core::keyspace::{KeyRange, RangeQuery};
use revoada_core::resource::{Resource, key, key_prefix, parse_key};
use revoada_net::backoff::{Backoff, jittered};
use revoada_store::{ExistingResource, Keyspace as _, MirrorKeyspace, ObservedResource};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::call::{KubeCall, escaped};
use super::document::{address, seen, version_of};
use super::kinds::KubeKind;
use super::mirroring::KubeMirror;
use super::refusal::{KubeCallError, KubeRefusal, KubeRefusalReason};
use crate::limits::{
    KUBE_EVENT_BYTES_MAX, KUBE_FORGOTTEN_MAX, KUBE_PAGE_OBJECTS, KUBE_SILENCE_MAX, KUBE_UNREADABLE_OBJECTS_MAX,
    KUBE_WATCH_DURATION, RETRY_PAUSE, RETRY_PAUSE_MAX,
};

/// A kind that is followed.
pub(super) struct FollowedKind {
    /// The kind in the version that is read. Only its follower changes it, between two watches.
    kind: RwLock<Arc<KubeKind>>,
    /// Name of the kind in messages.
    pub(super) name: String,
    told: watch::Sender<KindMirrorProgress>,
}

/// Progress of the mirror for one kind.
#[derive(Debug, Clone, Default)]
struct KindMirrorProgress {
    /// Version of the server up to which the mirror is complete; 0 if the kind has to be listed first.
    up_to: u64,
    /// All objects were listed at least once.
    was_read: bool,
    /// Error of the first list, or the server's refusal of later ones.
    refused: Option<KubeCallError>,
}

impl FollowedKind {
    pub(super) fn of(kind: KubeKind) -> Self {
        let name = match kind.group.is_empty() {
            true => kind.kind.clone(),
            false => format!("{}.{}", kind.kind, kind.group),
        };
        Self {
            kind: RwLock::new(Arc::new(kind)),
            name,
            told: watch::Sender::new(KindMirrorProgress::default()),
        }
    }

    /// Returns the kind in the version that is read.
    pub(super) fn kind(&self) -> Arc<KubeKind> {
        Arc::clone(&self.kind.read())
    }

    /// Waits until the kind was listed; returns the error if that is not possible. With `stale`, an earlier state is
    /// enough.
    pub(super) async fn read(&self, stale: bool) -> Result<(), KubeCallError> {
        let known = |told: &KindMirrorProgress| match &told.refused {
            Some(refused) => Some(Err(refused.clone())),
            None => (told.up_to > 0 || stale && told.was_read).then_some(Ok(())),
        };
        if let Some(known) = known(&self.told.borrow()) {
            return known;
        }
        let mut told = self.told.subscribe();
        // The sender lives as long as `self`.
        let told = told.wait_for(|told| known(told).is_some()).await;
        told.map_or(Ok(()), |told| known(&told).unwrap_or(Ok(())))
    }

    /// Returns true if this account may not read the kind, or not any more.
    pub(super) fn is_denied(&self) -> bool {
        let told = self.told.borrow();
        told.refused
            .as_ref()
            .is_some_and(|refused| refused.is(KubeRefusalReason::Denied))
    }

    /// Returns the version of the server up to which the mirror is complete.
    pub(super) fn up_to(&self) -> u64 {
        self.told.borrow().up_to
    }

    /// Waits until the mirror is complete up to `version`.
    pub(super) async fn until(&self, version: u64) {
        let mut told = self.told.subscribe();
        drop(told.wait_for(|told| told.up_to >= version).await);
    }

    fn tell(&self, up_to: u64) {
        self.told.send_if_modified(|told| {
            let news = told.up_to != up_to || told.refused.is_some();
            *told = KindMirrorProgress {
                up_to,
                was_read: true,
                refused: None,
            };
            news
        });
    }

    /// Marks the mirrored state as newer than the server, which was restored from a backup.
    fn went_back(&self) {
        self.told.send_modify(|told| told.up_to = 0);
    }

    fn refuse(&self, error: KubeCallError) {
        self.told.send_modify(|told| told.refused = Some(error));
    }
}

/// Reason why a watch or a list ended.
#[derive(Debug, thiserror::Error)]
enum KubeFollowError {
    #[error(transparent)]
    Call(#[from] KubeCallError),
    #[error("the watch received no data for {} s", KUBE_SILENCE_MAX.as_secs())]
    Silent,
    #[error("cannot parse the response: {0}")]
    Answer(String),
    #[error("cannot update the mirror: {0}")]
    Mirror(String),
}

/// One page of a list.
#[derive(Deserialize)]
struct ObjectListPage {
    metadata: PageMetadata,
    #[serde(default)]
    items: Option<Vec<Value>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PageMetadata {
    resource_version: String,
    #[serde(default)]
    r#continue: String,
    remaining_item_count: Option<u64>,
}

/// Task that follows a kind.
pub(super) struct KindFollower {
    mirroring: Arc<KubeMirror>,
    followed: Arc<FollowedKind>,
    /// Version up to which everything is mirrored; 0 if the kind has to be listed.
    at: u64,
    /// Time of the last message from the server.
    heard: Instant,
}

impl KindFollower {
    pub(super) fn of(mirroring: Arc<KubeMirror>, followed: Arc<FollowedKind>) -> Self {
        Self {
            mirroring,
            followed,
            at: 0,
            heard: Instant::now(),
        }
    }

    /// Follows the kind until the backend is dropped, or the kind is gone.
    pub(super) async fn run(mut self) {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        loop {
            let (began, before) = (Instant::now(), self.at);
            let broken = match self.at {
                0 => self.list().await,
                _ => self.watch().await,
            };
            // If the server ends each watch at once, the pauses grow, too.
            let moved = self.at != before || began.elapsed() > KUBE_WATCH_DURATION / 2;
            if moved {
                backoff.reset();
            }
            match broken {
                Ok(()) if moved => continue,
                Ok(()) => {}
                Err(KubeFollowError::Call(error)) if error.is(KubeRefusalReason::Expired) => {
                    tracing::debug!(
                        kind = self.followed.name,
                        "the resource version of a watch has expired; listing all objects again"
                    );
                    self.at = 0;
                }
                Err(broken) => {
                    if self.is_over(&broken).await {
                        return;
                    }
                }
            }
            tokio::select! {
                () = sleep(jittered(backoff.next_pause())) => {}
                () = self.mirroring.hearing.again() => {}
            }
        }
    }

    /// Reports an error, and returns true if there is nothing to follow any more.
    async fn is_over(&mut self, broken: &KubeFollowError) -> bool {
        let why = broken.to_string();
        tracing::debug!(kind = self.followed.name, why, "cannot watch a kind");
        let first = !self.followed.told.borrow().was_read;
        let is_missing = matches!(broken, KubeFollowError::Call(error) if error.is(KubeRefusalReason::Missing));
        let is_gone = match is_missing {
            true => match self.mirroring.as_it_is_now(&self.followed.kind()).await {
                Some(now) if now.everywhere() != self.followed.kind().everywhere() => {
                    // The server still has the kind, but not in this version: another one is read.
                    *self.followed.kind.write() = Arc::new(now);
                    self.at = 0;
                    return false;
                }
                now => now.is_none(),
            },
            false => false,
        };
        let refused = match broken {
            KubeFollowError::Call(error) if first || is_gone || error.is(KubeRefusalReason::Denied) => {
                Some(error.clone())
            }
            _ => first.then(|| KubeCallError::NoAnswer(why.clone())),
        };
        let name = &self.followed.name;
        match refused {
            Some(error) => {
                // The next caller then gets the refusal, and not a report of silence.
                self.mirroring.hearing.left(name);
                if first || is_gone {
                    // Pages of a first list that broke may be in the mirror, and nobody would update them.
                    self.forget();
                    // Before the waiting callers are woken, so that their next request starts a new follower.
                    self.mirroring.leave(&self.followed);
                }
                self.followed.refuse(error);
                first || is_gone
            }
            None => {
                let why = format!("{name} cannot be watched: {why}");
                self.mirroring.hearing.broke(name, self.heard, &why);
                false
            }
        }
    }

    /// Removes all objects of the kind from the mirror.
    fn forget(&self) {
        if let Err(why) = self.see(0, &self.all_but(&HashSet::new())) {
            tracing::warn!(kind = self.followed.name, %why, "cannot remove a kind from the mirror");
        }
    }

    fn mirror(&self) -> &MirrorKeyspace {
        &self.mirroring.mirror
    }

    fn told(&mut self, version: u64) {
        self.at = version;
        self.heard = Instant::now();
        self.followed.tell(version);
        self.mirroring.told(version);
        self.mirroring.hearing.heard(&self.followed.name);
    }

    /// Lists all objects page by page, so that at most one page is held beside the mirror.
    async fn list(&mut self) -> Result<(), KubeFollowError> {
        let kind = self.followed.kind();
        let first = !self.followed.told.borrow().was_read;
        let mut known = HashSet::new();
        let mut next = String::new();
        loop {
            let mut path = format!("{}?limit={KUBE_PAGE_OBJECTS}", kind.everywhere());
            if !next.is_empty() {
                path.push_str(&format!("&continue={}", escaped(&next)));
            }
            let answer = self.mirroring.server.call(&KubeCall::get(path)).await?;
            let page: ObjectListPage =
                serde_json::from_slice(&answer.body).map_err(|error| KubeFollowError::Answer(error.to_string()))?;
            drop(answer);
            let PageMetadata {
                resource_version: version,
                r#continue,
                remaining_item_count: remaining,
            } = page.metadata;
            let version: u64 = version
                .parse()
                .map_err(|_| KubeFollowError::Answer(format!("{version:?} is not a valid resource version")))?;
            next = r#continue;

            self.mirroring.begin_below(version);
            // Each page gets a revision, and the last one gets that of the list.
            let pages_left = remaining.unwrap_or(0).div_ceil(u64::from(KUBE_PAGE_OBJECTS));
            let revisions = &self.mirroring.revisions;
            let revision = revisions.of(version).saturating_sub(pages_left);
            let objects = page.items.unwrap_or_default().into_iter().filter_map(|object| {
                let since = version_of(&object).unwrap_or(version);
                Some(ExistingResource {
                    resource: self.keep(object)?,
                    since: revisions.of(since),
                })
            });
            let objects: Vec<ExistingResource> = objects.collect();
            known.extend(objects.iter().map(|one| key(&one.resource.reference)));
            let mut sightings = match first {
                // Objects that existed before get the same revision on every node.
                true => {
                    let found = self.mirror().found(revision, &objects);
                    found.map_err(|error| KubeFollowError::Mirror(ErrorChain(&error).to_string()))?;
                    Vec::new()
                }
                false => objects
                    .into_iter()
                    .map(|one| ObservedResource::There(one.resource))
                    .collect(),
            };
            if next.is_empty() {
                sightings.extend(self.all_but(&known));
            }
            self.see(revision, &sightings)?;
            if next.is_empty() {
                self.told(version);
                return Ok(());
            }
        }
    }

    /// Returns deletions for all mirrored objects of the kind except these.
    fn all_but(&self, known: &HashSet<Bytes>) -> Vec<ObservedResource> {
        let kind = self.followed.kind();
        let query = RangeQuery {
            keys_only: true,
            ..RangeQuery::of(KeyRange::Prefix(key_prefix(&kind.group, &kind.kind, None)))
        };
        // The newest revision is always readable.
        let there = self.mirror().view_at_hand().range(&query);
        let there = there.map(|range| range.entries).unwrap_or_default().into_iter();
        let others = there.filter(|entry| !known.contains(&entry.key));
        others
            .filter_map(|entry| parse_key(&entry.key))
            .map(ObservedResource::Gone)
            .collect()
    }

    fn see(&self, revision: u64, sightings: &[ObservedResource]) -> Result<(), KubeFollowError> {
        let written = self.mirror().saw(revision, sightings);
        written
            .map(drop)
            .map_err(|error| KubeFollowError::Mirror(ErrorChain(&error).to_string()))
    }

    /// Converts an object for the mirror; records the reason if that fails.
    fn keep(&self, object: Value) -> Option<Resource> {
        let kind = self.followed.kind();
        let reference = address(&kind, &object);
        let mut unreadable = self.mirroring.unreadable.lock();
        match seen(&kind, object) {
            Ok(seen) => {
                if !unreadable.is_empty() {
                    unreadable.remove(&reference);
                }
                Some(seen)
            }
            Err(error) => {
                let why = ErrorChain(&error).to_string();
                tracing::warn!(what = %reference, why, "cannot mirror an object of the API server");
                if unreadable.len() < KUBE_UNREADABLE_OBJECTS_MAX {
                    unreadable.insert(reference, why);
                }
                None
            }
        }
    }

    async fn watch(&mut self) -> Result<(), KubeFollowError> {
        let kind = self.followed.kind();
        let newest = self.mirroring.newest_of(&kind).await?;
        if newest < self.at {
            self.followed.went_back();
            self.at = 0;
            self.mirroring.went_back(newest).await;
            return Ok(());
        }
        // The jitter spreads the watches, which were all started at once.
        let seconds = jittered(KUBE_WATCH_DURATION).as_secs();
        let path = format!(
            "{}?watch=1&allowWatchBookmarks=true&resourceVersion={}&timeoutSeconds={seconds}",
            kind.everywhere(),
            self.at
        );
        let mut body = self.mirroring.server.stream(&KubeCall::get(path)).await?.into_body();
        let mut lines = LineSplitter::default();
        let mut goes_on = false;
        loop {
            let patience = match goes_on {
                true => KUBE_SILENCE_MAX,
                false => KUBE_FORGOTTEN_MAX,
            };
            let frame = match timeout(patience, body.frame()).await {
                Ok(frame) => {
                    self.heard = Instant::now();
                    let Some(frame) = frame else { return Ok(()) };
                    frame.map_err(|error| KubeCallError::NoAnswer(ErrorChain(&error).to_string()))?
                }
                Err(_) if goes_on => return Err(KubeFollowError::Silent),
                // By now the server would have reported an expired version.
                Err(_) => {
                    goes_on = true;
                    self.told(self.at);
                    continue;
                }
            };
            if let Ok(data) = frame.into_data() {
                lines.more(&data)?;
            }
            while let Some(line) = lines.next() {
                if !line.is_empty() {
                    self.hear(&line)?;
                }
            }
        }
    }

    fn hear(&mut self, line: &[u8]) -> Result<(), KubeFollowError> {
        #[derive(Deserialize)]
        struct Event {
            r#type: String,
            object: Value,
        }
        let event: Event = serde_json::from_slice(line).map_err(|error| KubeFollowError::Answer(error.to_string()))?;
        let version = version_of(&event.object);
        let sighting = match &*event.r#type {
            "ADDED" | "MODIFIED" => {
                let reference = address(&self.followed.kind(), &event.object);
                match self.keep(event.object) {
                    Some(resource) => Some(ObservedResource::There(resource)),
                    // Otherwise the mirror would keep an outdated state of the object.
                    None => Some(ObservedResource::Gone(reference)),
                }
            }
            "DELETED" => {
                let reference = address(&self.followed.kind(), &event.object);
                self.mirroring.unreadable.lock().remove(&reference);
                Some(ObservedResource::Gone(reference))
            }
            "BOOKMARK" => None,
            _ => {
                let code = event.object["code"].as_u64().and_then(|code| u16::try_from(code).ok());
                let code = code.and_then(|code| StatusCode::from_u16(code).ok());
                let refusal = KubeRefusal::of(
                    code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
                    None,
                    event.object.to_string().as_bytes(),
                );
                return Err(KubeCallError::Refused(refusal).into());
            }
        };
        let version = version.ok_or_else(|| KubeFollowError::Answer("an event has no resource version".to_owned()))?;
        // A bookmark changes nothing in the mirror, whose revisions belong to changes of objects.
        if let Some(sighting) = sighting {
            self.see(self.mirroring.revisions.of(version), &[sighting])?;
        }
        self.told(version);
        Ok(())
    }
}

/// Splits a stream of chunks into lines.
#[derive(Default)]
struct LineSplitter {
    kept: BytesMut,
    /// Number of bytes already searched for a line end.
    looked: usize,
}

impl LineSplitter {
    fn more(&mut self, piece: &[u8]) -> Result<(), KubeFollowError> {
        if self.kept.len() + piece.len() > KUBE_EVENT_BYTES_MAX {
            return Err(KubeFollowError::Answer(format!(
                "an event exceeds {KUBE_EVENT_BYTES_MAX} bytes"
            )));
        }
        self.kept.extend_from_slice(piece);
        Ok(())
    }

    fn next(&mut self) -> Option<BytesMut> {
        match self.kept[self.looked..].iter().position(|byte| *byte == b'\n') {
            Some(end) => {
                let line = self.kept.split_to(self.looked + end);
                self.kept.advance(1);
                self.looked = 0;
                Some(line)
            }
            None => {
                self.looked = self.kept.len();
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_put_together_from_pieces_of_any_size() {
        let text = b"one\n\nthree and more\nunfinished";
        for size in 1..text.len() {
            let mut lines = LineSplitter::default();
            let mut found = Vec::new();
            for piece in text.chunks(size) {
                lines.more(piece).unwrap();
                found.extend(std::iter::from_fn(|| lines.next()));
            }
            assert_eq!(found, ["one", "", "three and more"], "{size}");
        }
    }
}
