//! The leader's work for upstream Kubernetes: it follows the objects, commits the routes, and writes statuses, Events and
//! the admission policy for ports.
//!
//! Those are separate loops, so a slow write to an API server delays no route.

mod api;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::select_all;
use revoada_certificates::TlsSecret;
use revoada_core::error::ErrorChain;
use revoada_routes::RouteSettings;
use revoada_scheduler::WorkState;
use revoada_system::task;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub use self::api::{KubernetesApi, KubernetesWriteFailed};
use crate::kubernetes::{
    IngressEntrances, KubernetesObjects, KubernetesReactions, KubernetesRoutes, KubernetesTrafficOptions, ObjectKind,
    ObjectWarning, StatusChange, port_rules,
};
use crate::kubernetes_records::{RouteRecordsError, RouteRecordsWriter};
use crate::limits::{KUBERNETES_PAUSE, POLICY_REWRITTEN_AFTER, UPKEEP_INTERVAL, WARNING_DELAY};
use crate::node::IngressNode;
use crate::settings::IngressSettings;
use crate::term::{FollowedKubernetes, IngressLeader};

impl IngressLeader {
    fn is_enabled(&self) -> bool {
        self.jobs.cluster().states().borrow().has_ingress()
    }

    /// Returns the addresses and the ports of the ingress; none while it is disabled.
    fn entrances(&self) -> Option<IngressEntrances> {
        let state = self.jobs.cluster().states().borrow().clone();
        let settings = IngressSettings::of(state.ingress()?).ok()?;
        Some(IngressEntrances::of(&state, &settings))
    }

    fn serve_routes(&self, routes: &KubernetesRoutes) {
        self.kubernetes.send_if_modified(|demand| {
            let is_new = demand.routes != *routes;
            if is_new {
                Arc::make_mut(demand).routes = routes.clone();
            }
            is_new
        });
    }
}

/// Forgets the objects and the Secrets when nothing follows them any more.
struct Following<'a>(&'a IngressNode, &'a IngressLeader);

impl Drop for Following<'_> {
    fn drop(&mut self) {
        self.0.certificates.set_kubernetes_secrets(None);
        self.1.followed.send_replace(None);
    }
}

/// The parsed TLS Secrets, each with its object. Checking a key takes too long to repeat it at each change.
type ParsedSecrets = BTreeMap<String, (Arc<Value>, Option<TlsSecret>)>;

fn parse_secrets(objects: &KubernetesObjects, mut known: ParsedSecrets) -> ParsedSecrets {
    let secrets = objects
        .0
        .get(&ObjectKind::TlsSecret)
        .into_iter()
        .flat_map(|all| all.iter());
    let parsed = secrets.map(|(key, object)| {
        let same = known.remove(key).filter(|(before, _)| before == object);
        let parse = || {
            let (namespace, name) = key.split_once('/').unwrap_or_default();
            (object.clone(), TlsSecret::parse(namespace, name, object))
        };
        (key.clone(), same.unwrap_or_else(parse))
    });
    parsed.collect()
}

fn routing_of(state: &WorkState) -> RouteSettings {
    state.ingress().map(|record| record.routing.clone()).unwrap_or_default()
}

/// Waits until all kinds are listed, and returns the newest objects.
async fn newest(followed: &mut watch::Receiver<Option<FollowedKubernetes>>) -> KubernetesObjects {
    let listed = followed.wait_for(Option::is_some).await.map(|known| known.clone());
    let listed = listed.ok().flatten();
    listed.expect("the leader holds the sender").objects
}

impl IngressNode {
    /// Serves the Ingresses and Services of Kubernetes until the term ends, the ingress is switched, or a commit fails.
    pub(crate) async fn follow_kubernetes(&self, api: &dyn KubernetesApi, options: &KubernetesTrafficOptions) {
        let mut slot = self.leading.0.subscribe();
        let filled = slot.wait_for(Option::is_some).await.map(|known| known.clone()).ok();
        let leader = filled.flatten().expect("the node holds the sender");
        let (is_enabled, _following) = (leader.is_enabled(), Following(self, &leader));
        let is_other = |now: &Option<Arc<IngressLeader>>| now.as_ref().is_none_or(|now| !Arc::ptr_eq(now, &leader));
        let has_ended = async { drop(slot.wait_for(is_other).await) };
        let mut states = leader.jobs.cluster().states();
        let is_switched = async { drop(states.wait_for(|state| state.has_ingress() != is_enabled).await) };
        tokio::select! {
            () = has_ended => {}
            () = is_switched => {}
            never = watch_objects(api, &leader, options, is_enabled) => match never {},
            never = self.write_reactions(api, &leader, options) => match never {},
            never = write_port_rules(api, &leader, options) => match never {},
            Err(error) = self.commit_routes(&leader, options, is_enabled) => {
                tracing::warn!(error = %ErrorChain(&error), "the work on Ingresses was interrupted, and starts again");
            }
        }
    }

    async fn commit_routes(
        &self,
        leader: &IngressLeader,
        options: &KubernetesTrafficOptions,
        is_enabled: bool,
    ) -> Result<Infallible, RouteRecordsError> {
        if !options.serves_ingresses {
            // Routes that nothing updates would soon lead to the addresses of other Pods.
            if !leader.kubernetes.borrow().routes.0.is_empty() {
                let mut writer = RouteRecordsWriter::take_over(&leader.raft_term, &*self.keyspace).await?;
                writer.commit(KubernetesRoutes::default()).await?;
                leader.serve_routes(&writer.committed);
            }
            self.certificates.set_kubernetes_secrets(Some(Vec::new()));
            return std::future::pending().await;
        }
        let mut writer = RouteRecordsWriter::take_over(&leader.raft_term, &*self.keyspace).await?;
        let (mut followed, mut secrets) = (leader.followed.subscribe(), ParsedSecrets::new());
        let mut states = leader.jobs.cluster().states();
        loop {
            let (objects, before) = (newest(&mut followed).await, writer.committed.clone());
            let mut reserved = options.component_ports.clone();
            reserved.extend(leader.entrances().iter().flat_map(IngressEntrances::own_ports));
            let declared = routing_of(&states.borrow());
            let settings = declared.clone();
            let decide = move || {
                (
                    before.following(&objects, &reserved, &settings),
                    parse_secrets(&objects, secrets),
                )
            };
            let routes;
            (routes, secrets) = task::blocking(decide).await;
            // The Secrets come first, or a CA would be asked for hosts that have one.
            let parsed = secrets.values().filter_map(|(_, secret)| secret.clone());
            self.certificates
                .set_kubernetes_secrets(is_enabled.then(|| parsed.collect()));
            writer.commit(routes).await?;
            leader.serve_routes(&writer.committed);
            sleep(KUBERNETES_PAUSE).await;
            let is_declared = async { states.wait_for(|state| routing_of(state) != declared).await.is_ok() };
            tokio::select! {
                _ = followed.changed() => {}
                true = is_declared => {}
            }
        }
    }

    async fn write_reactions(
        &self,
        api: &dyn KubernetesApi,
        leader: &IngressLeader,
        options: &KubernetesTrafficOptions,
    ) -> ! {
        let (mut followed, mut published) = (leader.followed.subscribe(), leader.published.subscribe());
        let mut warned = BTreeMap::new();
        loop {
            let (objects, entrances) = (newest(&mut followed).await, leader.entrances());
            let (view, certificates) = (published.borrow_and_update().clone(), self.certificates.status());
            let options = options.clone();
            let decide = move || {
                let mut status = view.view.status.clone();
                status.certificates = certificates;
                KubernetesReactions::of(&objects, entrances.as_ref(), &options, &status)
            };
            let reactions = task::blocking(decide).await;
            leader.kubernetes.send_if_modified(|demand| {
                let is_new = demand.holders != reactions.holders;
                if is_new {
                    Arc::make_mut(demand).holders.clone_from(&reactions.holders);
                }
                is_new
            });
            if write_statuses(api, &reactions.withdrawals).await {
                write_statuses(api, &reactions.grants).await;
            }
            if let Some(class) = &reactions.class
                && let Err(error) = api.create(ObjectKind::IngressClass.path(), class).await
            {
                tracing::debug!(%error, "cannot create the IngressClass");
            }
            warned = write_warnings(api, &reactions.warnings, &warned).await;
            sleep(KUBERNETES_PAUSE).await;
            let news = async {
                tokio::select! {
                    _ = followed.changed() => {}
                    _ = published.changed() => {}
                }
            };
            // The nodes and the certificates are looked at in any case.
            let _ = timeout(UPKEEP_INTERVAL, news).await;
        }
    }
}

/// Keeps the leader's objects current. They count only when all kinds are listed.
async fn watch_objects(
    api: &dyn KubernetesApi,
    leader: &IngressLeader,
    options: &KubernetesTrafficOptions,
    is_enabled: bool,
) -> ! {
    let kinds = ObjectKind::needed(options, is_enabled);
    let mut watches = Vec::new();
    for kind in kinds.iter().copied() {
        watches.push(api.watch(kind.path(), kind.trim()).map(move |all| (kind, all)).boxed());
    }
    let (mut changes, mut objects) = (select_all(watches), KubernetesObjects::default());
    while let Some((kind, all)) = changes.next().await {
        objects.0.insert(kind, all);
        if objects.0.len() == kinds.len() {
            let (objects, options) = (objects.clone(), options.clone());
            leader
                .followed
                .send_replace(Some(FollowedKubernetes { objects, options }));
        }
    }
    std::future::pending().await
}

/// Keeps the admission policy for the ports of Services current, once the upgrade is finished.
async fn write_port_rules(api: &dyn KubernetesApi, leader: &IngressLeader, options: &KubernetesTrafficOptions) -> ! {
    let (mut followed, mut written, mut written_at) = (leader.followed.subscribe(), Value::Null, Instant::now());
    let has_balancers = options.serves_load_balancers || options.guards_load_balancers;
    loop {
        let objects = newest(&mut followed).await;
        let is_upgrading = leader.jobs.cluster().states().borrow().is_upgrading();
        if has_balancers && !is_upgrading {
            let rules = port_rules(&objects, leader.entrances().as_ref(), options);
            if rules != written || written_at.elapsed() >= POLICY_REWRITTEN_AFTER {
                match api.restrict_services("service-ports.revoada.dev", &rules).await {
                    Ok(()) => (written, written_at) = (rules, Instant::now()),
                    Err(error) => tracing::debug!(%error, "cannot write the admission policy for ports"),
                }
            }
        }
        // Each write makes all API servers compile the policy.
        sleep(UPKEEP_INTERVAL).await;
    }
}

/// Returns true if all are written. The next pass decides anew about the others.
async fn write_statuses(api: &dyn KubernetesApi, changes: &[StatusChange]) -> bool {
    let mut is_done = true;
    for StatusChange { path, patch } in changes {
        if let Err(error) = api.patch(path, patch).await {
            tracing::debug!(%error, "cannot write a status");
            is_done = false;
        }
    }
    is_done
}

/// The time since which each warning holds, by its object's uid and its message.
type WarningTimes = BTreeMap<(String, String), Instant>;

/// Writes the warnings that have lasted. The objects of one manifest arrive one by one, and its Pods need a moment.
async fn write_warnings(api: &dyn KubernetesApi, warnings: &[ObjectWarning], before: &WarningTimes) -> WarningTimes {
    let (mut times, began) = (WarningTimes::new(), Instant::now());
    for warning in warnings {
        let key = (warning.object["metadata"]["uid"].to_string(), warning.message.clone());
        let since = before.get(&key).copied().unwrap_or(began);
        times.insert(key, since);
        // Many new Events must not delay the next statuses.
        if since.elapsed() >= WARNING_DELAY && began.elapsed() < UPKEEP_INTERVAL {
            api.warn(&warning.object, warning.reason, &warning.message).await;
        }
    }
    times
}
