//! The mirrored kinds of an API server, and the start of their mirroring.
//!
//! Each kind is followed by a task of its own from the first time that somebody reads, watches or writes it. A request
//! for everything covers the followed kinds, and every kind with an object that has revoada's label: the server is
//! asked for one such object of each kind, which it finds without reading the rest. Rejected: a list of the kinds that
//! this process has written. Other nodes have written others, and so has this one before a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt;
use kube::client::APIGroupDiscoveryList;
use parking_lot::{Mutex, RwLock};
use revoada_core::resource::{KindSelector, ResourceRef};
use revoada_net::backoff::jittered;
use revoada_store::{KindFilter, MirrorKeyspace, StoreError};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::backend::KubeVersion;
use super::call::KubeCall;
use super::document::{OURS_LABEL, version_of};
use super::follow::{FollowedKind, KindFollower};
use super::kinds::{DISCOVERY, KubeKind, kinds};
use super::reachability::{KubeReachability, SERVER};
use super::refusal::{KubeCallError, KubeRefusalReason};
use super::revisions::RevisionOffset;
use super::server::KubeServer;
use crate::limits::{FIRST_CONTACT_MAX, KUBE_ANSWER_MAX, KUBE_PROBE_EVERY, KUBE_SEARCH_AGE_MAX, KUBE_SEARCHES_AT_ONCE};

/// Media types for a list with metadata only, or with complete objects from a server that does not support that.
const METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// Reason why nothing can be mirrored yet.
#[derive(Debug, thiserror::Error)]
pub(super) enum KubeNotReady {
    #[error(transparent)]
    Call(#[from] KubeCallError),
    #[error("it has version {0}, which is too old")]
    TooOld(String),
    #[error("cannot parse its response: {0}")]
    Answer(String),
}

/// The mirror of one API server, and the tasks that update it.
pub(super) struct KubeMirror {
    pub(super) server: KubeServer,
    pub(super) mirror: Arc<MirrorKeyspace>,
    pub(super) hearing: KubeReachability,
    pub(super) revisions: RevisionOffset,
    needed: KubeVersion,
    ended: CancellationToken,
    /// Version and kinds of the server; none before it was reached.
    known: watch::Sender<Option<DiscoveredServer>>,
    followed: RwLock<Vec<Arc<FollowedKind>>>,
    /// Highest version that the server has reported.
    furthest: AtomicU64,
    /// Held while revisions are raised because the server was restored.
    raising: tokio::sync::Mutex<()>,
    /// Time of the last search of all kinds for applied resources.
    searched: tokio::sync::Mutex<Option<Instant>>,
    not_searched: Mutex<NotSearched>,
    /// Objects that cannot be mirrored, with the reason.
    pub(super) unreadable: Mutex<BTreeMap<ResourceRef, String>>,
    begun: Mutex<bool>,
}

/// Kinds that may hold applied resources but could not be searched.
#[derive(Debug, Default)]
struct NotSearched {
    /// Kinds that this account may not list.
    denied: Vec<String>,
    /// Kinds that the server itself could not read at the last attempt.
    failing: Vec<FailingKind>,
}

/// A kind that the server itself cannot read.
#[derive(Debug, Clone)]
struct FailingKind {
    kind: KubeKind,
    why: String,
}

impl NotSearched {
    /// Removes a kind from those that the server cannot read.
    fn recovered(&mut self, kind: &KubeKind) {
        self.failing.retain(|failing| !failing.kind.is(&kind.group, &kind.kind));
    }
}

/// Version and kinds of a server.
#[derive(Debug, Clone)]
pub(super) struct DiscoveredServer {
    pub(super) version: String,
    pub(super) kinds: Arc<Vec<KubeKind>>,
}

impl KubeMirror {
    pub(super) fn of(
        server: KubeServer,
        mirror: Arc<MirrorKeyspace>,
        needed: KubeVersion,
        ended: CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self {
            server,
            hearing: KubeReachability::of(Arc::clone(&mirror)),
            mirror,
            revisions: RevisionOffset::default(),
            needed,
            ended,
            known: watch::Sender::new(None),
            followed: RwLock::default(),
            furthest: AtomicU64::new(0),
            raising: tokio::sync::Mutex::default(),
            searched: tokio::sync::Mutex::default(),
            not_searched: Mutex::default(),
            unreadable: Mutex::default(),
            begun: Mutex::new(false),
        })
    }

    /// Runs a task until the backend is dropped.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let ended = self.ended.clone();
        tokio::spawn(async move { ended.run_until_cancelled(task).await });
    }

    /// Probes the server; reads its version and kinds after a failure, and the first time.
    pub(super) async fn contact(&self) -> Result<(), KubeNotReady> {
        let since = Instant::now();
        let reached = self.reach().await;
        match &reached {
            Ok(()) => self.hearing.heard(SERVER),
            Err(error) => self.hearing.broke(SERVER, since, &error.to_string()),
        }
        reached
    }

    async fn reach(&self) -> Result<(), KubeNotReady> {
        self.revisions.look(&self.server, &self.mirror).await?;
        let is_known = self.known.borrow().is_some();
        match is_known && !self.hearing.is_broken(SERVER) {
            true => Ok(()),
            false => self.meet().await,
        }
    }

    /// Reads the version and kinds of a server that was unreachable: it may be another one.
    async fn meet(&self) -> Result<(), KubeNotReady> {
        // `gitVersion` has more detail, but is arbitrary in custom builds.
        #[derive(Deserialize)]
        struct Told {
            major: String,
            minor: String,
        }
        let answer = self.server.probe(&KubeCall::get("/version")).await?;
        let told: Told =
            serde_json::from_slice(&answer.body).map_err(|error| KubeNotReady::Answer(error.to_string()))?;
        let version = format!("{}.{}", told.major, told.minor);
        if KubeVersion::parse(&version).is_none_or(|version| version < self.needed) {
            return Err(KubeNotReady::TooOld(version));
        }
        // A server that has just started responds, but does not know all its kinds yet.
        match self.server.probe(&KubeCall::get("/readyz")).await {
            Err(error) if !error.is(KubeRefusalReason::Denied) => return Err(error.into()),
            _ => {}
        }
        let kinds = self.discover().await?;
        if let Some(newest) = self.newest().await {
            self.begin_below(newest + 1);
        }
        self.known.send_replace(Some(DiscoveredServer { version, kinds }));
        Ok(())
    }

    async fn discover(&self) -> Result<Arc<Vec<KubeKind>>, KubeNotReady> {
        let mut all = Vec::new();
        for root in ["/api", "/apis"] {
            let answer = self.server.call(&KubeCall::get(root).accepting(DISCOVERY)).await?;
            let told: APIGroupDiscoveryList =
                serde_json::from_slice(&answer.body).map_err(|error| KubeNotReady::Answer(error.to_string()))?;
            all.extend(kinds(told));
        }
        Ok(Arc::new(all))
    }

    /// Returns the server's newest version, if this account may read it.
    async fn newest(&self) -> Option<u64> {
        self.newest_at("/api/v1/namespaces").await.ok()
    }

    /// Returns the newest version of the server that stores this kind.
    pub(super) async fn newest_of(&self, kind: &KubeKind) -> Result<u64, KubeCallError> {
        self.newest_at(&kind.everywhere()).await
    }

    async fn newest_at(&self, path: &str) -> Result<u64, KubeCallError> {
        let call = KubeCall::get(format!("{path}?limit=1")).accepting(METADATA);
        let answer = self.server.probe(&call).await?;
        let told = serde_json::from_slice(&answer.body).ok();
        let newest = told.and_then(|list| version_of(&list));
        newest.ok_or_else(|| KubeCallError::NoAnswer("a list response has no resource version".to_owned()))
    }

    /// Records a version that the server has reported.
    pub(super) fn told(&self, version: u64) {
        self.furthest.fetch_max(version, Ordering::Relaxed);
    }

    /// Handles a server that is at `newest` after it has reported later versions: its etcd was restored from a backup.
    /// All later changes get revisions above those that were issued here.
    pub(super) async fn went_back(&self, newest: u64) {
        let _alone = self.raising.lock().await;
        if newest < self.furthest.load(Ordering::Relaxed) {
            tracing::warn!(
                newest,
                "the API server was restored to an earlier state; reading all objects again"
            );
            self.raise_from(Some(newest), self.mirror.revision() + 1).await;
            self.furthest.store(newest, Ordering::Relaxed);
        }
    }

    /// Probes the server forever.
    pub(super) async fn probe_forever(self: Arc<Self>) {
        loop {
            let pause = match self.contact().await {
                Ok(()) => KUBE_PROBE_EVERY,
                Err(error) => {
                    tracing::debug!(why = %error, "cannot reach the API server");
                    jittered(KUBE_PROBE_EVERY / 2)
                }
            };
            sleep(pause).await;
        }
    }

    /// Waits until the server was reached once.
    pub(super) async fn ready(&self) {
        // The sender lives as long as `self`.
        drop(self.known.subscribe().wait_for(Option::is_some).await);
    }

    /// Returns the version and kinds of the server.
    pub(super) fn known(&self) -> Option<DiscoveredServer> {
        self.known.borrow().clone()
    }

    /// Returns the kind, if it is followed.
    pub(super) fn followed(&self, group: &str, kind: &str) -> Option<Arc<FollowedKind>> {
        let followed = self.followed.read();
        followed
            .iter()
            .find(|followed| followed.kind().is(group, kind))
            .cloned()
    }

    /// Returns the number of followed kinds.
    pub(super) fn followed_count(&self) -> usize {
        self.followed.read().len()
    }

    /// Starts to mirror these kinds, and waits until they are listed. With `stale`, their last known state is enough.
    pub(super) async fn follow(self: &Arc<Self>, filter: &KindFilter, stale: bool) -> Result<(), StoreError> {
        if let (Some(group), Some(kind)) = (&filter.group, &filter.kind)
            && let Some(followed) = self.followed(group, kind)
        {
            return self.until_read(&followed, stale).await;
        }
        self.mirror_is_possible().await?;
        if filter.kind.is_none() {
            return self.follow_everything(filter, stale).await;
        }
        let mut found = self.matching(filter);
        // The core group does not change while a server runs, and requests without a group look there first.
        if found.is_empty() && filter.group.as_deref() != Some("") {
            self.refresh().await?;
            found = self.matching(filter);
        }
        if found.is_empty() {
            return Err(self.unknown(filter));
        }
        found.into_iter().for_each(|kind| self.begin_following(kind));
        for followed in self.all_followed(filter) {
            self.until_read(&followed, stale).await?;
        }
        Ok(())
    }

    /// Follows all kinds that the filter allows. A kind that fails does not prevent the others from being listed: its
    /// last known state is returned, and the health checks name it. A kind that this account may not read any more is
    /// left out ([`Self::denied`]).
    async fn follow_everything(self: &Arc<Self>, filter: &KindFilter, stale: bool) -> Result<(), StoreError> {
        match self.search().await {
            Err(_) if stale => {}
            searched => searched?,
        }
        let all = self.all_followed(filter);
        if !stale {
            // After an interruption of the connection most kinds recover at once.
            futures::future::join_all(all.iter().map(|followed| self.hearing.settle(&followed.name))).await;
        }
        for followed in all {
            match self.until_read(&followed, true).await {
                // The kind was removed, or this account may not read it any more.
                Err(StoreError::Denied(_) | StoreError::Invalid(_)) => {}
                Err(error) if self.contact().await.is_ok() => {
                    let kind = KubeKind::clone(&followed.kind());
                    let mut not_searched = self.not_searched.lock();
                    not_searched.recovered(&kind);
                    let why = error.to_string();
                    not_searched.failing.push(FailingKind { kind, why });
                }
                read => read?,
            }
        }
        Ok(())
    }

    fn all_followed(&self, filter: &KindFilter) -> Vec<Arc<FollowedKind>> {
        let followed = self.followed.read();
        let asked = followed.iter().filter(|followed| followed.kind().matches(filter));
        asked.cloned().collect()
    }

    /// Returns the mirrored kinds that this account may not read any more.
    pub(super) fn denied(&self) -> Vec<Arc<FollowedKind>> {
        let followed = self.followed.read();
        followed
            .iter()
            .filter(|followed| followed.is_denied())
            .cloned()
            .collect()
    }

    /// Returns the names of kinds that are missing in a list of everything, because this account may not list them.
    pub(super) fn not_listed(&self) -> Vec<String> {
        let followed = self.denied();
        let followed = followed.iter().map(|followed| followed.name.clone());
        self.not_searched
            .lock()
            .denied
            .iter()
            .cloned()
            .chain(followed)
            .collect()
    }

    /// Returns the reasons for all kinds that cannot be watched, or that the server itself cannot read. The latter are
    /// searched again, because nobody else may do so for a long time.
    pub(super) async fn in_trouble(self: &Arc<Self>) -> Vec<String> {
        let failing = self.not_searched.lock().failing.clone();
        let again = failing.into_iter().map(|FailingKind { kind, .. }| async move {
            if let Ok(holds) = timeout(FIRST_CONTACT_MAX, self.holds_ours(&kind)).await
                && self.searched(&kind, holds).is_ok()
            {
                self.not_searched.lock().recovered(&kind);
            }
        });
        futures::future::join_all(again).await;
        let mut all = self.hearing.silent_kinds();
        all.extend(
            self.not_searched
                .lock()
                .failing
                .iter()
                .map(|failing| failing.why.clone()),
        );
        all
    }

    /// Takes in the answer to a search for applied resources of a kind, which is followed if it has any. Returns the
    /// error if the kind may have some that cannot be read.
    fn searched(self: &Arc<Self>, kind: &KubeKind, holds: Result<bool, KubeCallError>) -> Result<(), KubeCallError> {
        match holds {
            Ok(true) => self.begin_following(kind.clone()),
            Ok(false) => {}
            // The kind was removed, or an aggregated API server does not support lists.
            Err(error) if error.is(KubeRefusalReason::Missing) || error.is(KubeRefusalReason::Invalid) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns the kinds that the server stores, as it last reported them.
    pub(super) async fn kinds(&self) -> Result<BTreeSet<KindSelector>, StoreError> {
        self.mirror_is_possible().await?;
        let stored = self.matching(&KindFilter::ANY).into_iter();
        let kinds = stored.map(|kind| KindSelector {
            kind: kind.kind,
            group: kind.group,
        });
        Ok(kinds.collect())
    }

    /// Returns the stored kinds that the filter allows.
    fn matching(&self, filter: &KindFilter) -> Vec<KubeKind> {
        let known = self.known.borrow();
        let kinds = known.iter().flat_map(|known| known.kinds.iter());
        kinds
            .filter(|kind| kind.kept && kind.matches(filter))
            .cloned()
            .collect()
    }

    /// Returns a kind as the server last reported it.
    pub(super) fn as_known(&self, kind: &KubeKind) -> Option<KubeKind> {
        let known = self.known.borrow();
        let mut kinds = known.iter().flat_map(|known| known.kinds.iter());
        kinds
            .find(|known| known.kept && known.is(&kind.group, &kind.kind))
            .cloned()
    }

    /// Returns true if the server stores such a kind, by its last report.
    pub(super) fn has(&self, filter: &KindFilter) -> bool {
        !self.matching(filter).is_empty()
    }

    fn unknown(&self, filter: &KindFilter) -> StoreError {
        let known = self.known.borrow();
        let mut kinds = known.iter().flat_map(|known| known.kinds.iter());
        let name = filter.kind.as_deref().unwrap_or_default();
        let group = match filter.group.as_deref() {
            None => String::new(),
            Some("") => " in the core group".to_owned(),
            Some(group) => format!(" in the group {group}"),
        };
        StoreError::invalid(match kinds.any(|kind| kind.matches(filter)) {
            true => format!("the API server does not store objects of the kind {name}"),
            false => format!("the API server has no kind {name}{group}"),
        })
    }

    async fn mirror_is_possible(&self) -> Result<(), StoreError> {
        if self.known.borrow().is_none() {
            self.mirror.served()?;
            // The server has responded, so its kinds are known in a moment.
            drop(timeout(FIRST_CONTACT_MAX, self.ready()).await);
        }
        Ok(())
    }

    /// Reads the kinds again: one may be new.
    pub(super) async fn refresh(&self) -> Result<(), StoreError> {
        let kinds = self.discover().await.map_err(|unready| match unready {
            KubeNotReady::Call(error) => error.of_read("the list of kinds"),
            unready => StoreError::unavailable_because("the list of kinds cannot be read", unready),
        })?;
        self.known.send_modify(|known| {
            if let Some(known) = known {
                known.kinds = kinds;
            }
        });
        Ok(())
    }

    fn begin_following(self: &Arc<Self>, kind: KubeKind) {
        let mut all = self.followed.write();
        if all.iter().any(|followed| followed.kind().is(&kind.group, &kind.kind)) {
            return;
        }
        let followed = Arc::new(FollowedKind::of(kind));
        all.push(Arc::clone(&followed));
        drop(all);
        self.spawn(KindFollower::of(Arc::clone(self), followed).run());
    }

    /// Returns a kind as the server has it now, or none if it was removed; without a response, the last known state.
    pub(super) async fn as_it_is_now(&self, kind: &KubeKind) -> Option<KubeKind> {
        match self.refresh().await {
            Ok(()) if !self.hearing.is_broken(SERVER) => self.as_known(kind),
            _ => Some(kind.clone()),
        }
    }

    /// Stops following a kind: its task returns, and the next request starts a new one.
    pub(super) fn leave(&self, gone: &Arc<FollowedKind>) {
        self.followed.write().retain(|followed| !Arc::ptr_eq(followed, gone));
        self.hearing.left(&gone.name);
    }

    async fn until_read(&self, followed: &FollowedKind, stale: bool) -> Result<(), StoreError> {
        match timeout(KUBE_ANSWER_MAX, followed.read(stale)).await {
            Ok(read) => read.map_err(|error| error.of_read(&followed.name))?,
            Err(_) => {
                return Err(StoreError::unavailable(format_args!(
                    "{} was not read within {} s",
                    followed.name,
                    KUBE_ANSWER_MAX.as_secs()
                )));
            }
        }
        match self.hearing.silence(&followed.name) {
            Some(why) if !stale => Err(StoreError::unavailable(format_args!(
                "only stale reads are served: {why}"
            ))),
            _ => Ok(()),
        }
    }

    /// Follows every kind that holds applied resources.
    async fn search(self: &Arc<Self>) -> Result<(), StoreError> {
        let mut searched = self.searched.lock().await;
        if searched.is_some_and(|searched| searched.elapsed() < KUBE_SEARCH_AGE_MAX) {
            return Ok(());
        }
        let began = Instant::now();
        self.refresh().await?;
        let kinds = self.matching(&KindFilter::ANY);
        let others = kinds
            .into_iter()
            .filter(|kind| self.followed(&kind.group, &kind.kind).is_none());
        let mut not_searched = NotSearched::default();
        let mut left: Vec<KubeKind> = others.collect();
        for again in [false, true] {
            let asked = mem::take(&mut left).into_iter().map(|kind| async {
                let holds = self.holds_ours(&kind).await;
                (kind, holds)
            });
            let mut answers = futures::stream::iter(asked).buffer_unordered(KUBE_SEARCHES_AT_ONCE);
            while let Some((kind, holds)) = answers.next().await {
                match self.searched(&kind, holds) {
                    Ok(()) => {}
                    // Kinds that this account may not list cannot be mirrored either; the health checks name them.
                    Err(error) if error.is(KubeRefusalReason::Denied) => not_searched.denied.push(kind.kind),
                    Err(error) if again => {
                        let why = format!("{} cannot be searched: {error}", kind.kind);
                        not_searched.failing.push(FailingKind { kind, why });
                    }
                    Err(_) => left.push(kind),
                }
            }
            if left.is_empty() && not_searched.failing.is_empty() {
                break;
            }
            // Either these kinds fail, or the whole server does: in that case the search has no result.
            self.contact().await.map_err(|unready| {
                StoreError::unavailable_because(
                    "cannot search the API server for resources that revoada has applied",
                    unready,
                )
            })?;
        }
        *self.not_searched.lock() = not_searched;
        *searched = Some(began);
        Ok(())
    }

    async fn holds_ours(&self, kind: &KubeKind) -> Result<bool, KubeCallError> {
        #[derive(Deserialize)]
        struct Found {
            #[serde(default)]
            items: Option<Vec<serde::de::IgnoredAny>>,
        }
        let path = format!("{}?limit=1&labelSelector={OURS_LABEL}", kind.everywhere());
        let answer = self.server.ask(&KubeCall::get(path).accepting(METADATA)).await?;
        let found: Found =
            serde_json::from_slice(&answer.body).map_err(|error| KubeCallError::NoAnswer(error.to_string()))?;
        // The server writes an empty list as null.
        Ok(found.items.is_some_and(|items| !items.is_empty()))
    }

    /// Ensures that the next changes get revisions above `wanted`, on every node and after every restart.
    pub(super) async fn raise(&self, wanted: u64) {
        self.raise_from(self.newest().await, wanted).await;
    }

    async fn raise_from(&self, newest: Option<u64>, wanted: u64) {
        let raised = match newest {
            Some(newest) => self
                .revisions
                .raise(&self.server, newest, wanted)
                .await
                .map_err(|error| error.to_string()),
            None => Err("cannot read the latest resource version, which needs the right to list namespaces".to_owned()),
        };
        if let Err(why) = raised {
            tracing::warn!(
                why,
                "cannot store the revision offset; revisions will go back when this node restarts"
            );
        }
    }

    /// Starts the mirror's history just below `version`, once: watches cannot resume before the first observation.
    pub(super) fn begin_below(&self, version: u64) {
        let mut begun = self.begun.lock();
        if !*begun
            && self
                .mirror
                .begin(self.revisions.of(version).saturating_sub(1), &[])
                .is_ok()
        {
            *begun = true;
        }
    }
}
