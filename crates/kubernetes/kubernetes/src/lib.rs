//! Kubernetes: upstream's own components, whose control plane runs on the nodes that the committed roles name, with
//! this node's etcd API as its storage.
//!
//! A control-plane node runs kube-apiserver, kube-controller-manager and kube-scheduler (`revoada_core::payloads`
//! decides, `revoada_supervise` runs them). This crate has what is special to Kubernetes: the search for binaries,
//! their flags and keys, and the local endpoint through which all clients reach the API.
//!
//! ```text
//! FOLDER/kubernetes/etcd.sock         the etcd API, for this node's API server only
//! FOLDER/kubernetes/keys/             files of the control-plane components, while the node runs them
//! FOLDER/kubernetes/kube-….log        their logs
//! FOLDER/kubernetes/machine/          files of kubelet and kube-proxy, on a machine that runs Pods
//! ```
//!
//! A node that is alone on its machine also runs Pods, whatever its role ([`machine`]), and the leader updates the Node
//! objects ([`nodes`]). The cluster's users have the same permissions here as in the native API ([`users`]).
//!
//! Rejected: an API server of our own. Software for Kubernetes relies on the behaviour of upstream's, documented or
//! not.

#![warn(clippy::unwrap_used)]

mod admission;
mod api;
mod certs;
mod cni_plugins;
mod conditions;
mod config;
mod containerd;
mod control_plane;
mod controllers;
mod cri;
mod declared_settings;
mod dns;
mod editor_policies;
mod events;
mod fencing;
mod files;
mod flags;
mod forwarding;
mod health;
mod issuers;
mod key_store;
mod keys;
mod kubeconfig;
mod kubelet;
mod leading;
mod leases;
mod leaving;
mod listeners;
mod logs;
mod machine;
mod network;
mod network_policies;
mod nodes;
mod own_node;
#[cfg(test)]
mod pinned_file;
mod pod_security;
mod programs;
mod proxy;
mod refusal;
mod release;
mod release_routes;
mod requests;
mod restores;
mod routes;
mod subsystem;
mod user_requests;
mod users;
pub mod volume_store;
mod volumes;
mod watched;

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Router;
use futures::future::BoxFuture;
use revoada_attest::{NodeId, NodeKey};
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::{FaceKind, FaceSpec};
use revoada_core::error::{ErrorChain, causes};
use revoada_core::keyspace::Revision;
use revoada_core::limits;
use revoada_core::payloads::{
    self, ComponentAction, ComponentObservations, ControlPlaneComponent, KUBE_APISERVER, ProgramSeen, ProgramState,
    RoleKnowledge,
};
use revoada_core::roles::{MemberLiveness, Roles};
use revoada_mesh::consensus::Consensus;
use revoada_mesh::keyspace::WallClock;
use revoada_mesh::membership::GossipView;
use revoada_mesh::runtime::Runtime;
use revoada_net::proxy_settings::ProxySettings;
use revoada_node::hooks::SupervisedComponents;
use revoada_node::leadership::Leadership;
use revoada_supervise::SupervisedComponent;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

pub use admission::ServeWebhook;
pub use conditions::warning_of as component_warning;
pub use config::KubernetesPlace;
pub use controllers::{ControllerClient, KubernetesControllers};
#[cfg(feature = "testing")]
pub use key_store::{begin_rotation, is_locked_out, put_keys_of};
pub use kubeconfig::{KUBECONFIG_EXTENSION, KubeconfigMade};
pub use leaving::{MachineCleanupError, clean_up_machine};
pub use listeners::EtcdSocket;
pub use logs::programs_with_logs;
pub use programs::{ProgramLookup, look_for_programs, version_found as kubernetes_version_found};
pub use proxy::KubernetesUserProxy;
pub use release::{RELEASE_CONDITION, RecordedRelease, ReleaseStore, ReleaseStoreError};
pub use revoada_kubernetes_release::{KubernetesRelease, ReleaseFile};
pub use subsystem::KubernetesSubsystem;

use conditions::ComponentConditions;
use control_plane::{ControlPlaneFiles, find};
use flags::KubernetesAddresses;
use key_store::{BootstrapCredentialsCache, KubernetesNodeState};
use kubelet::OwnKubelet;
use leases::ComponentLeases;
use listeners::EndpointHandover;
use machine::PodComponents;
use programs::{KubernetesBinaries, KubernetesMinorVersion};
use proxy::ApiServerAddresses;
use release::ManagedPrograms;
use revoada_node::fencing::Fencing;
use revoada_node::tasks::panicked;
use revoada_store::Quota;
use revoada_store::access::AccessControl;
use revoada_store::audit::AuditTrail;
use users::credentials::LabelledCredentials;
use users::webhook::UserWebhook;

/// The Kubernetes of a node cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum KubernetesSettingsError {
    /// The declaration or the configuration asks for something that does not work.
    #[error("{what}")]
    Unsupported {
        /// The setting, and the remedy.
        what: String,
    },
    /// The folder cannot be found.
    #[error("cannot find {}", path.display())]
    Folder {
        /// The folder.
        path: PathBuf,
        /// The file system's error.
        #[source]
        source: io::Error,
    },
}

/// Settings of a node's Kubernetes, from its configuration and the cluster file.
pub struct KubernetesSettings {
    place: KubernetesAddresses,
    folder: PathBuf,
    watchdog: Option<PathBuf>,
    quota: Option<Quota>,
}

impl KubernetesSettings {
    /// Reads the settings; none for a cluster that declares another API.
    pub fn of(here: &KubernetesPlace, cluster_file: &ClusterFile) -> Result<Option<Self>, KubernetesSettingsError> {
        let unsupported = |what: String| KubernetesSettingsError::Unsupported { what };
        let kind = cluster_file.declaration().face().kind();
        let runs_work = matches!(kind, FaceKind::Kubernetes | FaceKind::Nomad);
        if here.watchdog.is_some() && (!runs_work || here.address.is_loopback()) {
            let why = "the configuration has a `watchdog`, which needs the API kubernetes or nomad and a node \
                       address that is not loopback: remove it";
            return Err(unsupported(why.to_owned()));
        }
        match (&here.config, kind) {
            (_, FaceKind::Kubernetes) => {}
            (None, _) => return Ok(None),
            (Some(_), other) => {
                let other = other.name();
                return Err(unsupported(format!(
                    "the configuration has the section `kubernetes`, but the cluster declares the API {other}: remove \
                     the section"
                )));
            }
        }
        let initial_members = cluster_file.initial_members().len();
        let face = &cluster_file.declaration().face().spec;
        let place = KubernetesAddresses::of(here).and_then(|place| place.with(face, initial_members));
        let mut place = place.map_err(unsupported)?;
        if face.has_managed_programs() {
            place.runtime.get_or_insert_with(|| containerd::SOCKET.into());
        }
        let folder = here.folder.join("kubernetes");
        // Components get this path, and run in another folder.
        let folder =
            std::path::absolute(&folder).map_err(|source| KubernetesSettingsError::Folder { path: folder, source })?;
        let neighbours = if place.has_own_machine() { 1 } else { initial_members };
        let configured = here.config.as_ref().and_then(|kubernetes| kubernetes.quota);
        let quota = configured.or_else(|| usual_quota(neighbours).map(Quota::Bytes));
        let watchdog = here.watchdog.clone();
        Ok(Some(Self {
            place,
            folder,
            watchdog,
            quota,
        }))
    }

    /// Returns the quota for the data of the API servers.
    pub const fn quota(&self) -> Option<Quota> {
        self.quota
    }
}

/// Returns the default quota in bytes: at most upstream's largest, and at most a quarter of the machine's memory for
/// all nodes on it together. Each node has the data in memory, and so has its API server.
fn usual_quota(nodes: usize) -> Option<u64> {
    let meminfo = fs::read_to_string("/proc/meminfo").ok()?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let total_kib: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    let part = total_kib * 1024 / 4 / nodes.max(1) as u64;
    Some(part.min(limits::KUBERNETES_QUOTA_BYTES_MAX))
}

/// Services of a node that its Kubernetes uses.
pub struct KubernetesContext {
    /// Its key.
    pub key: NodeKey,
    /// The cluster file.
    pub cluster_file: Arc<ClusterFile>,
    /// Its consensus.
    pub consensus: Consensus,
    /// The terms in which it leads.
    pub leadership: Leadership,
    /// The membership, as gossip reports it.
    pub view: watch::Receiver<GossipView>,
    /// Components that run here, as reported to the other nodes.
    pub reported: SupervisedComponents,
    /// The time, in milliseconds since 1970.
    pub clock_ms: WallClock,
    /// Its fencing.
    pub fencing: Arc<Fencing>,
    /// The etcd API of the node.
    pub etcd: EtcdSocket,
    /// Its HTTP server, for the webhooks.
    pub serve_webhook: ServeWebhook,
    /// The users and their permissions.
    pub access: AccessControl,
    /// Its audit log.
    pub audit: AuditTrail,
    /// The proxies for its own containerd.
    pub proxies: ProxySettings,
    /// The cluster's volumes; none in a build without jobs.
    pub volumes: Option<Arc<dyn volume_store::VolumeStore>>,
    /// The store of the programs, in a cluster with `managedPrograms`.
    pub release: Option<Arc<dyn ReleaseStore>>,
}

/// The Kubernetes of a running node.
pub struct Kubernetes {
    stop: CancellationToken,
    /// Runs the components. It is apart from the node's tasks, so that it can stop them in order after a failure too.
    task: tokio::sync::Mutex<JoinSet<()>>,
    host: Arc<KubernetesHost>,
    /// Routes for the calls that other nodes forward to this one.
    routes_for_nodes: Router,
    /// Takes the connections of users from the listener of the HTTPS API.
    pub user_proxy: KubernetesUserProxy,
}

impl Kubernetes {
    /// Starts its tasks, which run until this is dropped.
    pub fn start(settings: KubernetesSettings, parts: KubernetesContext) -> Self {
        let stop = CancellationToken::new();
        let (servers_sender, servers) = watch::channel(ApiServerAddresses::default());
        let (knowledge_sender, knowledge) = watch::channel(RoleKnowledge::Old);
        let (received_sender, received) = watch::channel(KubernetesNodeState::default());
        let face = parts.cluster_file.declaration().face();
        let managed = parts
            .release
            .map(|store| Arc::new(ManagedPrograms::open(store, &settings.folder)));
        let bin = managed.as_ref().map(|managed| managed.folder.bin());
        let programs = KubernetesBinaries::of(&face.spec).map(|programs| Arc::new(programs.or_managed_in(bin)));
        let credentials = Arc::new(LabelledCredentials::new(parts.access));
        let user_proxy = users::connections::user_proxy(credentials.clone(), servers.clone());
        let conditions = ComponentConditions::new(parts.clock_ms.clone());
        let bound = UserWebhook::bind(&settings.folder).inspect_err(|error| {
            let why = format!("this node's API server refuses the cluster's users until the node restarts: {error}");
            conditions.fails("user-webhook", &why);
        });
        let (webhook, webhook_listener) = bound.ok().map(|bound| (bound.webhook, bound.listener)).unzip();
        let host = Arc::new(KubernetesHost {
            credentials,
            webhook,
            audit: parts.audit,
            proxies: parts.proxies,
            kubelet: Arc::new(OwnKubelet::new(
                programs.clone(),
                &settings.place.name,
                &settings.folder,
            )),
            me: parts.key.id(),
            key: parts.key,
            place: settings.place,
            folder: settings.folder,
            watchdog: settings.watchdog,
            aside: EndpointHandover::default(),
            payloads: payloads::payloads(face.kind()),
            programs,
            managed,
            servers: servers.clone(),
            received,
            admissions: BootstrapCredentialsCache::default(),
            consensus: parts.consensus,
            leadership: parts.leadership,
            view: parts.view,
            fencing: parts.fencing,
            reported: parts.reported,
            conditions,
            clock_ms: parts.clock_ms,
            cluster_file: parts.cluster_file,
            stopping: stop.clone(),
        });
        let (running, until, for_users) = (host.clone(), stop.clone(), user_proxy.clone());
        let task = async move {
            // The listeners outlast the components, which need them until they exit.
            let ended = CancellationToken::new();
            let _guard = ended.clone().drop_guard();
            let mut beside = JoinSet::new();
            if let Some(store) = parts.volumes.filter(|_| running.place.has_own_machine()) {
                beside.spawn(volumes::keep(running.clone(), store, parts.etcd.bind));
            }
            beside.spawn(listeners::serve_etcd(running.clone(), parts.etcd, ended.clone()));
            if running.place.has_own_machine() {
                beside.spawn(admission::serve(running.clone(), parts.serve_webhook, ended.clone()));
            }
            if let Some(listener) = webhook_listener {
                beside.spawn(users::webhook::serve(
                    running.clone(),
                    listener,
                    parts.serve_webhook,
                    ended.clone(),
                ));
            }
            beside.spawn(listeners::serve_api(running.clone(), servers, for_users, ended));
            beside.spawn(learn(running.consensus.clone(), knowledge_sender));
            beside.spawn(key_store::keep(running.clone()));
            beside.spawn(issuers::remember(running.clone()));
            beside.spawn(network_policies::keep(running.clone()));
            beside.spawn(editor_policies::keep(running.clone()));
            beside.spawn(user_requests::keep(running.clone()));
            if let Some(managed) = running.managed.clone() {
                beside.spawn(release::keep(running.clone(), managed));
            }
            if running.place.has_own_machine() {
                beside.spawn(key_store::poll_leader(running.clone(), received_sender));
                beside.spawn(nodes::keep(running.clone()));
                beside.spawn(kubelet::check_for_pods(running.clone()));
                beside.spawn(own_node::keep(running.clone()));
                beside.spawn(cni_plugins::keep(running.clone()));
                beside.spawn(fencing::keep(running.clone()));
                if !running.has_own_pod_network() {
                    beside.spawn(network::keep(running.clone()));
                }
            }
            tokio::select! {
                () = running.run(knowledge, servers_sender, until) => {}
                error = panicked(&mut beside) => std::panic::resume_unwind(error.into_panic()),
            }
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(task);
        Self {
            routes_for_nodes: forwarding::for_nodes(&host),
            host,
            user_proxy,
            task: tokio::sync::Mutex::new(tasks),
            stop,
        }
    }

    /// Stops the components in order. The node still answers them meanwhile.
    async fn stop(&self) {
        self.stop.cancel();
        // A task that has panicked has dropped its components, which kills them.
        self.task.lock().await.join_next().await;
    }

    /// Waits until its task has ended, and panics if that has. Cancel-safe.
    async fn forward_panic(&self) {
        let ended = self.task.lock().await.join_next().await;
        if let Some(Err(Ok(panic))) = ended.map(|ended| ended.map_err(JoinError::try_into_panic)) {
            std::panic::resume_unwind(panic);
        }
    }
}

/// The Kubernetes of one node.
struct KubernetesHost {
    me: NodeId,
    key: NodeKey,
    place: KubernetesAddresses,
    folder: PathBuf,
    watchdog: Option<PathBuf>,
    aside: EndpointHandover,
    cluster_file: Arc<ClusterFile>,
    payloads: &'static [ControlPlaneComponent],
    programs: Option<Arc<KubernetesBinaries>>,
    /// The source of those, in a cluster with `managedPrograms`.
    managed: Option<Arc<ManagedPrograms>>,
    consensus: Consensus,
    leadership: Leadership,
    view: watch::Receiver<GossipView>,
    fencing: Arc<Fencing>,
    reported: SupervisedComponents,
    /// Problems on this node that concern no running component.
    conditions: ComponentConditions,
    /// The users and their credentials.
    credentials: Arc<LabelledCredentials>,
    /// Answers the API server's questions about users; none if its listener could not be opened.
    webhook: Option<UserWebhook>,
    audit: AuditTrail,
    proxies: ProxySettings,
    /// The kubelet of this machine.
    kubelet: Arc<OwnKubelet>,
    /// The API servers of the cluster.
    servers: watch::Receiver<ApiServerAddresses>,
    /// The newest answer of the leader about the cluster.
    received: watch::Receiver<KubernetesNodeState>,
    admissions: BootstrapCredentialsCache,
    clock_ms: WallClock,
    /// Cancelled when the components have to stop.
    stopping: CancellationToken,
}

/// The running components, and their files.
#[derive(Default)]
struct RunningComponents {
    programs: BTreeMap<&'static str, SupervisedComponent>,
    /// Components that depend on no role.
    machine: PodComponents,
    /// Files of the control-plane components.
    component_files: ControlPlaneFiles,
    leases: ComponentLeases,
    /// Time since which this node has been outside of the control plane.
    released: Option<Instant>,
    /// Time of the last search for binaries that are not needed yet.
    looked_for: Option<Instant>,
    /// Revision at which Kubernetes created its data, or at which that was last restored.
    data_created_at: Option<Revision>,
}

impl KubernetesHost {
    /// Compares the running components with the wanted ones until `stop`, and then stops all of them.
    async fn run(
        self: Arc<Self>,
        knowledge: watch::Receiver<RoleKnowledge>,
        servers: watch::Sender<ApiServerAddresses>,
        stop: CancellationToken,
    ) {
        let mut runs = RunningComponents::default();
        let mut ticks = tokio::time::interval(limits::COMPONENTS_POLL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                _ = ticks.tick() => {}
            }
            let now = *knowledge.borrow();
            self.reconcile(&mut runs, now, &servers);
        }
        runs.programs.values().for_each(SupervisedComponent::stop);
        // The other nodes learn of it meanwhile, and send no more clients here. A component that takes too long is
        // killed.
        while !runs.programs.is_empty() {
            self.report(&runs, &self.seen(&runs));
            ticks.tick().await;
            runs.programs.retain(|_, program| !program.has_stopped());
        }
        runs.leases.finish().await;
        runs.machine.finish_write().await;
        self.reported.lock().clear();
        self.delete_files(&mut runs.component_files);
    }

    fn reconcile(
        self: &Arc<Self>,
        runs: &mut RunningComponents,
        knowledge: RoleKnowledge,
        servers: &watch::Sender<ApiServerAddresses>,
    ) {
        runs.programs.retain(|_, program| !program.has_stopped());
        self.kill_controllers_after_restore(runs);
        self.learn_version();
        let mut programs = self.reported_by_others();
        programs.insert(
            self.me,
            self.seen(runs).into_iter().chain(runs.machine.seen()).collect(),
        );
        let roles = self.consensus.read(|state| state.roles().clone());
        let is_control_plane = roles.get(&self.me).is_some_and(|record| record.is_voter());
        runs.released = (!is_control_plane).then(|| runs.released.unwrap_or_else(Instant::now));
        let sight = ComponentObservations {
            me: self.me,
            roles: &roles,
            knowledge,
            programs: &programs,
            released: runs.released.map_or(Duration::ZERO, |since| since.elapsed()),
        };
        let wanted = payloads::wanted(self.payloads, &sight);
        for (name, wanted) in &wanted {
            match (wanted, runs.programs.get(name)) {
                (ComponentAction::Runs, None) if !self.has_programs() => {}
                (ComponentAction::Runs, None) => self.start(runs, name),
                (ComponentAction::Stops, Some(program)) => program.stop(),
                (ComponentAction::Restarts, Some(program)) if program.may_restart() && !program.is_stopping() => {
                    tracing::info!(component = name, "restarting an outdated component");
                    program.stop();
                }
                (ComponentAction::Runs | ComponentAction::Restarts, Some(_))
                | (ComponentAction::Stops | ComponentAction::Restarts, None)
                | (ComponentAction::Waits, _) => {}
            }
        }
        if !is_control_plane && knowledge == RoleKnowledge::Current {
            self.prepare(&mut runs.looked_for);
        }
        let runs_none = wanted.values().all(|wanted| *wanted == ComponentAction::Stops) && runs.programs.is_empty();
        if runs_none {
            self.delete_files(&mut runs.component_files);
        }
        self.renew(&mut runs.component_files);
        if self.has_programs() {
            runs.machine.reconcile(self, &sight);
        }
        let seen = self.seen(runs);
        self.report(runs, &seen);
        programs.insert(self.me, seen);
        let newest = servers_of(programs.values().flatten());
        servers.send_if_modified(|servers| {
            let changes = *servers != newest;
            *servers = newest;
            changes
        });
    }

    /// Updates the version that the cluster's API servers have reached. A node without the cluster's data gets it from
    /// the leader.
    fn learn_version(&self) {
        let Some(programs) = &self.programs else { return };
        let known = [
            key_store::version_reached(&self.consensus),
            self.received.borrow().version.clone(),
        ];
        let newest = known
            .iter()
            .flatten()
            .filter_map(|version| KubernetesMinorVersion::of(version))
            .max();
        if let Some(newest) = newest {
            programs.reach(newest);
        }
    }

    /// Returns the components on all live nodes, this one included.
    fn programs_of_all(&self) -> BTreeMap<NodeId, Vec<ProgramSeen>> {
        let mut programs = self.reported_by_others();
        programs.insert(self.me, self.reported.lock().clone());
        programs
    }

    /// Returns true if a rotation may take its next step. A member that gossip has not reported may be outdated.
    fn may_advance_rotation(&self) -> bool {
        let roles = self.consensus.read(|state| state.roles().clone());
        let is_reported = |node: &NodeId| *node == self.me || self.view.borrow().contains_key(node);
        !awaits_gossip(&roles, is_reported) && self.has_nothing_outdated()
    }

    /// Returns true if no component waits for its node's turn to restart.
    fn has_nothing_outdated(&self) -> bool {
        let programs = self.programs_of_all();
        !programs.values().flatten().any(ProgramSeen::takes_its_turn)
    }

    fn reported_by_others(&self) -> BTreeMap<NodeId, Vec<ProgramSeen>> {
        let view = self.view.borrow();
        let living = view.iter().filter(|(_, peer)| peer.membership != MemberLiveness::Dead);
        let reported = living.map(|(id, peer)| {
            let wanted = peer.facts.programs.iter().filter(|seen| seen.is_wanted());
            (*id, wanted.cloned().collect())
        });
        reported.collect()
    }

    /// Returns the state of the control-plane components on this node, in their start order.
    fn seen(&self, runs: &RunningComponents) -> Vec<ProgramSeen> {
        let programs = self
            .payloads
            .iter()
            .filter_map(|payload| runs.programs.get(payload.program));
        programs.map(SupervisedComponent::seen).collect()
    }

    fn report(&self, runs: &RunningComponents, seen: &[ProgramSeen]) {
        fencing::report(self);
        let mut reported = seen.to_vec();
        reported.extend(runs.machine.seen());
        reported.extend(self.conditions.beside(&reported));
        *self.reported.lock() = reported;
    }

    /// Returns true if an API server is ready for clients.
    fn has_api(&self) -> bool {
        !self.servers.borrow().ready.is_empty()
    }

    /// Returns true if the declaration has volumes switched on.
    fn has_volumes(&self) -> bool {
        let face = &self.cluster_file.declaration().face().spec;
        face.kubernetes_options().services.has_volumes()
    }

    fn has_own_pod_network(&self) -> bool {
        let face = &self.cluster_file.declaration().face().spec;
        matches!(
            face,
            FaceSpec::Kubernetes {
                own_pod_network: true,
                ..
            }
        )
    }

    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis((self.clock_ms)())
    }
}

/// Tracks if the roles that this node has are the committed ones. After an outage they are old until the node has
/// caught up, and on a node that receives no log they stay old.
///
/// Boxed, because only then does the compiler see that the future is `Send` for any runtime.
fn learn<R: Runtime>(consensus: Consensus<R>, sender: watch::Sender<RoleKnowledge>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let before = *sender.borrow();
            let now = match before {
                RoleKnowledge::Current if consensus.is_left_out().await => RoleKnowledge::LeftOut,
                RoleKnowledge::Current => RoleKnowledge::Current,
                RoleKnowledge::Old | RoleKnowledge::LeftOut if consensus.newest().await.is_ok() => {
                    RoleKnowledge::Current
                }
                RoleKnowledge::Old | RoleKnowledge::LeftOut => before,
            };
            sender.send_replace(now);
            R::sleep(match now {
                RoleKnowledge::Current => Duration::from_millis(limits::REPLICATION_POLL_MS),
                RoleKnowledge::Old | RoleKnowledge::LeftOut => limits::COMPONENTS_POLL,
            })
            .await;
        }
    })
}

/// Returns true if a member is neither reported by gossip nor recorded as down. Always false with a member list, which
/// records no failures.
fn awaits_gossip(roles: &Roles, is_reported: impl Fn(&NodeId) -> bool) -> bool {
    let mut expected = roles.members().filter(|record| record.lost_since_ms.is_none());
    !roles.roster.is_founded() && expected.any(|record| !is_reported(&record.id))
}

/// Returns the API servers among these components. One that is not ready keeps its connections: it may be stopping, and
/// still answers its last requests.
fn servers_of<'a>(programs: impl Iterator<Item = &'a ProgramSeen>) -> ApiServerAddresses {
    let mut servers = ApiServerAddresses::default();
    for program in programs.filter(|program| program.name == KUBE_APISERVER) {
        let Ok(address) = program.address.parse() else { continue };
        match program.state {
            ProgramState::Ready => servers.ready.insert(address),
            _ => servers.others.insert(address),
        };
    }
    servers
}

/// Formats an error with its causes on one line, and adds a remedy if one is known.
fn in_full(error: &(dyn Error + 'static)) -> String {
    let root = causes(error).last().unwrap_or(error);
    let to_do = match root.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => ": free some space there",
        Some(io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) => ": let the node write there",
        _ => "",
    };
    format!("{}{to_do}", ErrorChain(error))
}

#[cfg(test)]
mod tests {
    use revoada_attest::{Role, Transition, TransitionKind};
    use revoada_core::roles::RoleNote;

    use super::*;

    #[test]
    fn a_rotation_awaits_an_unreported_member_until_it_is_down_or_removed() {
        let node = NodeId::from_bytes([1; 32]);
        let admitted = Transition {
            node,
            name: "a".to_owned(),
            kind: TransitionKind::Admit,
            from: None,
            to: Some(Role::Worker),
            reason: "a test".to_owned(),
        };
        let mut roles = Roles::default();
        roles.apply(&admitted, 1_000).unwrap();
        assert!(awaits_gossip(&roles, |_| false));
        assert!(!awaits_gossip(&roles, |_| true));
        let mut down = roles.clone();
        down.apply_note(&RoleNote::Lost { node, at_ms: 2_000 }).unwrap();
        assert!(!awaits_gossip(&down, |_| false));
        roles.nodes.get_mut(&node).unwrap().evicted_at_ms = Some(2_000);
        assert!(!awaits_gossip(&roles, |_| false));
    }

    #[test]
    fn an_error_is_printed_with_its_causes_and_its_remedy() {
        let error = files::KubernetesKeyFilesError::Write {
            path: "a".into(),
            source: io::Error::from(io::ErrorKind::StorageFull),
        };
        let error = control_plane::ComponentStartError::from(error);
        assert_eq!(
            in_full(&error),
            "cannot write a: no storage space: free some space there"
        );
    }
}
