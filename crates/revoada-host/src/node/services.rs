//! The services of a node between one start and the next stop: what is opened, in which order, and how it ends.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_core::FeatureLevel;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::BackendKind;
use revoada_core::keyspace::KeyspaceView;
use revoada_core::limits;
use revoada_mesh::consensus::{CheckpointRule, Consensus, ConsensusConfig};
use revoada_mesh::disk_id::DiskId;
use revoada_mesh::identity;
use revoada_mesh::keyspace::RaftKeyspace;
use revoada_mesh::membership::{Gossip, GossipConfig, NodeFacts};
use revoada_mesh::transport::{NodeProtocol, NodeTransport};
use revoada_node::directory::StoredDirectory;
use revoada_node::hooks::{BackupReports, RoomCheck, StopReason, SupervisedComponents};
use revoada_node::member::{
    ClusterMember, MemberDependencies, MemberOptions, OpenedMember, ResourceUsage, WorkingMember, judgement,
};
use revoada_node::tasks::panicked;
use revoada_node::{VERSION, generation};
use revoada_store::Keyspace;
use revoada_store::access::CallerBackends;
use revoada_store::audit::AuditTrail;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::service_fn;

use super::backend::{self, KeptMemory, NodeBackend};
use super::first_start;
use super::folder::{check_cluster, check_key, has_cluster, read_cluster_file};
use super::listeners::{NodeListener, etcd_listeners};
use super::retry::ServicesFailure;

use crate::addresses::{self, ConfiguredAddresses};
use crate::backup;
use crate::boot::BootError;
use crate::config::{EtcdApiConfig, EtcdBounds};
use crate::content::{ContentDependencies, ContentHealth, NodeContent};
use crate::faces::{ApiContext, EtcdApiContext, NodeApis};
use crate::group::{ByName, GroupCounters, NodeRaftGroup};
use crate::https::{self, HttpsKeeper, HttpsListener};
use crate::introduction::port::AdmittingMember;
use crate::jobs::{JobsDependencies, NodeJobs};
use crate::kubernetes::{self, Kubernetes, KubernetesDependencies, KubernetesSettings};
use crate::listen::{self, ControlSocket, EtcdListener, ServiceSlot};
use crate::login_secret;
use crate::options::NodeOptions;
use crate::page::{PageContext, PageSlot};
use crate::process_metrics;
use crate::rollout::{NodeRollout, RolloutDependencies};
use crate::roster::{self, EtcdMemberSettings};
use crate::served::unserved;
use crate::{access, versions};

use super::{NodeStartReason, RunningNode, ServicesOutcome, start_log, trial};

/// Everything that is open before the node serves requests.
struct OpenedNode {
    cluster_file: Arc<ClusterFile>,
    me: NodeId,
    transport: Arc<NodeTransport>,
    listener: NodeListener,
    https: Option<HttpsListener>,
    etcd: Vec<EtcdListener>,
    kubernetes: Option<KubernetesSettings>,
    member: Arc<ClusterMember>,
    addresses: Arc<ConfiguredAddresses>,
    start: NodeStartRecord,
    directory: Arc<StoredDirectory>,
}

/// Record of one start of a node.
struct NodeStartRecord {
    started_ms: u64,
    generation: u64,
    spool: PathBuf,
}

impl NodeStartRecord {
    fn note(options: &NodeOptions) -> Result<Self, BootError> {
        let folder = &options.config.folder;
        let started_ms = (options.clock_ms)();
        let path = folder.join("generation");
        let generation =
            generation::next(&*options.log.files, &path, started_ms).map_err(|source| BootError::Folder {
                verb: "write",
                path,
                source,
            })?;
        let spool = folder.join("spool");
        fs::create_dir_all(&spool).map_err(|source| BootError::Folder {
            verb: "create",
            path: spool.clone(),
            source,
        })?;
        Ok(Self {
            started_ms,
            generation,
            spool,
        })
    }
}

/// All parts of a node that run between its start and its stop.
pub(super) struct NodeServices {
    pub running: RunningNode,
    pub member: Arc<ClusterMember>,
    gossip: Arc<Gossip>,
    tasks: JoinSet<()>,
    listeners: CancellationToken,
    stopping: watch::Sender<bool>,
    stop_request: watch::Receiver<Option<StopReason>>,
    removed: CancellationToken,
    kubernetes: Option<Kubernetes>,
    jobs: Option<NodeJobs>,
    pub directory: Arc<StoredDirectory>,
    programs: SupervisedComponents,
}

impl NodeServices {
    pub async fn boot(
        options: &NodeOptions,
        slot: &ServiceSlot,
        reason: &NodeStartReason,
        memory: &KeptMemory,
    ) -> Result<Self, BootError> {
        let config = &options.config;
        let folder = &config.folder;
        let cluster_file = read_cluster_file(config, &options.topologies)?;
        // A new folder gets its owner only after the checks below: a refused start must not keep a corrected one from running.
        let future_owner = match has_cluster(folder) {
            true => check_cluster(folder, &cluster_file).map(|()| None)?,
            false => Some(cluster_file.clone()),
        };
        let key = identity::load_or_create(&folder.join("node.key"), || {
            let mut seed = [0; 32];
            (options.entropy)(&mut seed).map(|()| seed)
        })
        .map_err(BootError::Key)?;
        let path = folder.join(StoredDirectory::FILE);
        let directory = StoredDirectory::open(options.log.files.clone(), path.clone());
        let directory = directory.map_err(|source| BootError::Folder {
            verb: "read",
            path,
            source,
        })?;
        let cluster_file = Arc::new(directory.continue_cluster(cluster_file));
        if options.as_member.is_none() {
            check_key(config, &cluster_file, &key, directory.name(&key.id()))?;
            first_start::check(config, &cluster_file, key.id())?;
        }
        let declaration = cluster_file.declaration();
        if options.store.is_none()
            && let Some(what) = unserved(declaration, cluster_file.initial_members().len())
        {
            return Err(BootError::Unsupported { what });
        }
        if let Some(owner) = future_owner {
            check_cluster(folder, &owner)?;
        }
        let as_member = options.as_member.as_ref();
        let strategy = declaration.strategy();
        let timing = as_member.and_then(|member| member.timing);
        let (heartbeat, election_timeout) = timing.map_or(
            (strategy.consensus.heartbeat, strategy.consensus.election_timeout),
            |timing| (timing.heartbeat, timing.election_timeout),
        );
        let snapshot_interval = as_member.and_then(|member| member.snapshot_interval);
        let me = key.id();
        let addresses = Arc::new(ConfiguredAddresses::of(config));
        let address = addresses.first(folder).await;

        let mut random = [0; 8];
        (options.entropy)(&mut random).map_err(|source| BootError::Folder {
            verb: "generate a disk id for",
            path: folder.clone(),
            source,
        })?;
        // Before the log is opened, which allocates a segment in advance. On an almost full disk it takes all space for
        // a moment, before it finds that this is too little.
        let start = NodeStartRecord::note(options)?;
        let member_options = MemberOptions {
            name: config.name.clone(),
            address,
            generation: start.generation,
            seeds: addresses.clone(),
            key: key.clone(),
            consensus: ConsensusConfig {
                id: me,
                folder: folder.clone(),
                cluster_file: cluster_file.clone(),
                election_timeout,
                heartbeat,
                snapshot_interval: snapshot_interval.unwrap_or(strategy.consensus.snapshot_interval),
                checkpoints: CheckpointRule::default(),
                log: options.log.clone(),
                new_disk: DiskId::of(random),
            },
            clock_ms: options.clock_ms.clone(),
            acquaintances: as_member.map(EtcdMemberSettings::acquaintances).unwrap_or_default(),
            directory: Arc::new(directory),
        };
        let directory = member_options.directory.clone();
        // From disk, off the runtime: a large state takes a while.
        let mut found = tokio::task::spawn_blocking(move || OpenedMember::open(member_options))
            .await
            .map_err(|error| BootError::Backend(error.into()))?
            .map_err(BootError::Consensus)?;
        first_start::record(config, &cluster_file, me);
        let alone = as_member.is_some_and(|member| member.alone);
        if reason.recovery().is_some() || alone {
            found.make_sole_voter().await.map_err(BootError::Consensus)?;
        }
        if alone {
            found.leave_acquaintances();
        }

        let listener = NodeListener::open(as_member, config.listen).await?;
        let origins = options.listener_origins();
        let https = HttpsListener::bind(options, address.ip(), &origins).await?;
        let mut etcd = Vec::new();
        for listen in etcd_listeners(options, declaration.face().kind())? {
            etcd.push(EtcdListener::bind(&listen, &origins).await?);
        }
        let kubernetes = kubernetes::settings(config, &cluster_file, address.ip())?;
        let transport = Arc::new(NodeTransport::new(&key, found.gate()).map_err(BootError::Tls)?);
        let member = Arc::new(found.start(transport.clone()).await.map_err(BootError::Consensus)?);
        let serving = OpenedNode {
            cluster_file,
            me,
            transport,
            listener,
            https,
            etcd,
            kubernetes,
            member: member.clone(),
            addresses,
            start,
            directory,
        };
        let booted = Self::serve(options, slot, serving, reason, memory).await;
        if booted.is_err() {
            // A node that reports that it could not start must not keep voting.
            member.stop().await;
        }
        booted
    }

    async fn serve(
        options: &NodeOptions,
        slot: &ServiceSlot,
        serving: OpenedNode,
        reason: &NodeStartReason,
        memory: &KeptMemory,
    ) -> Result<Self, BootError> {
        let OpenedNode {
            cluster_file,
            me,
            transport,
            listener,
            https,
            etcd,
            kubernetes,
            member,
            addresses,
            start,
            directory,
        } = serving;
        let NodeStartRecord {
            started_ms,
            generation,
            spool,
        } = start;
        let config = &options.config;
        start_log::starts(config, &cluster_file);
        // With the addresses that it remembers, it may know better than with its seeds alone.
        addresses::announce_if_changed(&addresses, &member);

        let is_planned = *reason == NodeStartReason::Redeclared || super::is_planned_start();
        let site = config.site(cluster_file.initial_members().get(&me));
        let etcd_url = config
            .etcd
            .as_ref()
            .map(|etcd| etcd.url_on(member.address().get().ip()));
        let facts = NodeFacts {
            name: config.name.clone(),
            version: VERSION.to_owned(),
            feature_level: FeatureLevel::NEWEST.number(),
            pid: std::process::id(),
            started_ms,
            zone: site.zone.unwrap_or_default().to_owned(),
            rack: site.rack.unwrap_or_default().to_owned(),
            by_operator: config.operator || is_planned,
            restarted_itself: is_planned && !config.operator,
            etcd_url: etcd_url.unwrap_or_default(),
            https: config.https_address(),
            address: Some(member.address().announced()),
            ..NodeFacts::default()
        };
        let gossip_config = GossipConfig {
            id: me,
            generation,
            address: member.address().get(),
            cluster: cluster_file.digest(),
            seeds: addresses.found(),
            judgement: judgement(&cluster_file),
        };
        let gossip = Gossip::start(gossip_config, transport.clone(), member.book().clone(), facts.clone())
            .await
            .map_err(BootError::Gossip)?;
        let gossip = Arc::new(gossip);

        let keyspace = Arc::new(raft_keyspace(options, member.consensus()));
        let NodeBackend {
            plain,
            store,
            mut routes,
            audit,
        } = backend::open(options, &cluster_file, keyspace.clone(), memory).await?;
        let (stopping, stopping_seen) = watch::channel(false);
        let backups = backup::of(config, &cluster_file, started_ms);
        let bounds = match (&kubernetes, &config.etcd) {
            // The API servers compact by themselves, and the leader keeps the history within its limits.
            (Some(kubernetes), _) => EtcdBounds {
                quota: kubernetes.quota(),
                auto_compaction: None,
                recovers: true,
            },
            (None, etcd) => etcd.as_ref().map(EtcdApiConfig::bounds).unwrap_or_default(),
        };
        let (faces, serves_etcd) = (options.faces.clone(), !etcd.is_empty() || kubernetes.is_some());
        let look = move |keys: &KeyspaceView| faces.room(&bounds, keys);
        let (programs, passed_on) = (SupervisedComponents::default(), Arc::default());
        let fencing = kubernetes::fencing(&member, config, &options.log, &cluster_file, options.clock_ms.clone())?;
        let runs = programs.clone();
        let features = kubernetes::features(&member, &fencing, &passed_on, kubernetes.is_some());
        let https_keeper = HttpsKeeper::new(options, &member, &cluster_file, gossip.view(), https.as_ref());
        let rollout = NodeRollout::default();
        let features = backend::with_audit_pages(
            &rollout.added_to(&https_keeper.added_to(&features)),
            &config.folder,
            options.clock_ms.clone(),
        );
        let content_health = ContentHealth::default();
        let features = crate::content::with_record_reads(&content_health.added_to(&features), &keyspace);
        let WorkingMember {
            admin,
            metrics,
            api_token,
            mut handlers,
            tasks: doing,
            stop_request,
            facts: own_facts,
            roster,
        } = member.work(MemberDependencies {
            view: gossip.view(),
            facts,
            announcer: gossip.clone(),
            measure: measures(&config.folder),
            store: store.clone(),
            recovery: reason.recovery(),
            backups: backups.clone().map(|backups| backups as Arc<dyn BackupReports>),
            programs: programs.clone(),
            features,
            bounds_history: options.faces.bounds_history(&bounds),
            room: serves_etcd.then(|| Arc::new(look) as RoomCheck),
            check_declaration: trial::check(options, cluster_file.declaration(), plain.clone()),
        });
        let metrics: Arc<dyn Fn() -> String + Send + Sync> = Arc::new(move || process_metrics::text() + &metrics());
        let access = access::open(options, member.consensus(), keyspace.clone(), api_token);
        let audit = AuditTrail::new(audit, &access);
        let store = access.in_snapshots_of(store);
        let mut versions = versions::of(options, &cluster_file, &access, keyspace.clone(), plain.clone());
        let content = NodeContent::start(ContentDependencies {
            options,
            cluster_file: &cluster_file,
            member: &member,
            view: gossip.view(),
            keyspace: keyspace.clone(),
            resources: plain,
            access: access.clone(),
            audit: audit.clone(),
        })
        .await?;
        if let Some(content) = &content {
            handlers.insert(NodeProtocol::Content, content.handler());
            routes = routes.merge(content.routes());
            content_health.observe(content);
        }
        let mut jobs = NodeJobs::start(JobsDependencies {
            options,
            cluster_file: &cluster_file,
            member: &member,
            directory: directory.clone(),
            view: gossip.view(),
            keyspace: keyspace.clone(),
            access: access.clone(),
            audit: audit.clone(),
            metrics: metrics.clone(),
            certificates: https.as_ref().map(|https| https.certificates.clone()),
        })
        .await?;
        if let Some(jobs) = &jobs {
            versions = jobs.running_resources_of(versions);
            handlers.insert(NodeProtocol::Work, jobs.handler());
            routes = routes.merge(jobs.routes());
            #[cfg(all(feature = "content", feature = "jobs"))]
            if let Some(content) = &content {
                content.serve_work(jobs.service());
            }
        }
        let may_finish_upgrade = rollout.finish_check();
        let rollout = rollout.start(RolloutDependencies {
            options,
            member: &member,
            admin: admin.clone(),
            content: content.as_ref(),
            jobs: jobs.as_ref(),
            components: programs.clone(),
        });
        routes = routes.merge(rollout.routes);
        let backends = CallerBackends {
            versions,
            access: access.clone(),
            audit: audit.clone(),
        };

        handlers.insert(NodeProtocol::Gossip, gossip.handler());
        let listeners = CancellationToken::new();
        let evicted = transport.evicted();
        let mut tasks = JoinSet::new();
        tasks.spawn(
            listeners
                .clone()
                .run_until_cancelled_owned(transport.serve(listener, handlers))
                .map_unit(),
        );
        routes = routes.merge(https::routes(https_keeper.clone(), admin.clone()));
        tasks.spawn(https_keeper.keep());
        if let Some(jobs) = &mut jobs {
            tasks.spawn(jobs.run(listeners.clone()));
        }
        if let Some(content) = &content {
            tasks.spawn(content.run(listeners.clone()));
        }
        let page = PageSlot::default();
        let gateway = kubernetes::KubernetesGateway::default();
        if let Some(https) = https {
            tasks.spawn(https.serve(
                slot.clone(),
                page.clone(),
                access.clone(),
                cluster_file.digest(),
                gateway.clone(),
                listeners.clone(),
            ));
        }
        let mut its_kubernetes = None;
        if serves_etcd {
            let group = Arc::new(NodeRaftGroup {
                me,
                address: member.address().clone(),
                cluster_file: cluster_file.clone(),
                consensus: member.consensus().clone(),
                view: gossip.view(),
                facts: own_facts,
                admin: admin.clone(),
                by_name: options.as_member.as_ref().map(|member| ByName::of(member, roster)),
                counters: GroupCounters::default(),
            });
            let counts = listeners
                .clone()
                .run_until_cancelled_owned(group.clone().count_leaders());
            tasks.spawn(counts.map_unit());
            let probes = listeners
                .clone()
                .run_until_cancelled_owned(group.clone().probe_members());
            tasks.spawn(probes.map_unit());
            let clients = group.counters.clients.clone();
            let served = options.faces.serve_etcd(EtcdApiContext {
                bounds,
                keyspace: keyspace.clone(),
                group,
                clock_ms: options.clock_ms.clone(),
                entropy: options.entropy.clone(),
                metrics: metrics.clone(),
                stopping: stopping_seen.clone(),
            });
            for listener in etcd {
                tasks.spawn(listener.serve(served.clone(), clients.clone(), listeners.clone()));
            }
            if let Some(settings) = kubernetes {
                let dependencies = KubernetesDependencies {
                    member: &member,
                    cluster_file: cluster_file.clone(),
                    view: gossip.view(),
                    programs,
                    clock_ms: options.clock_ms.clone(),
                    fencing,
                    etcd: served.clone(),
                    passed_on,
                    access: access.clone(),
                    audit,
                    gateway,
                };
                let started = kubernetes::start(settings, dependencies);
                routes = routes.merge(kubernetes::routes(&started));
                its_kubernetes = Some(started);
            }
            // For operators, who need no etcd user on the control socket.
            routes = routes.nest_service(listen::ETCD_PATH, service_fn(move |call| served(call)));
        }
        let mut removed = evicted.clone();
        if let Some(as_member) = &options.as_member {
            removed = CancellationToken::new();
            as_member.introductions.host(AdmittingMember {
                consensus: member.consensus().clone(),
                cluster_file: cluster_file.clone(),
                token: as_member.pins.token.clone(),
                left_out: as_member.left_out(),
            });
            let word = as_member.word(config.folder.clone());
            let (consensus, on_removal) = (member.consensus().clone(), removed.clone());
            tasks.spawn(async move {
                roster::keep(word, me, consensus, evicted).await;
                on_removal.cancel();
            });
        }
        tasks.spawn(addresses::watch(addresses, member.clone()));
        tasks.spawn(login_secret::keep(member.consensus().clone(), options.entropy.clone()));
        for task in doing {
            tasks.spawn(task);
        }
        if let Some(standing) = backups {
            let is_replicated = cluster_file.declaration().backend().kind() == BackendKind::Openraft;
            let replica = is_replicated.then(|| keyspace.clone() as Arc<dyn Keyspace>);
            let clock_ms = options.clock_ms.clone();
            tasks.spawn(backup::keep_while_replicated(
                standing,
                store.clone(),
                replica,
                clock_ms,
            ));
        }
        tasks.spawn(start_log::joins(config.name.clone(), admin.clone()));
        tasks.spawn(access.keep());
        tasks.spawn(rollout.task);
        let parts = ApiContext {
            backends,
            admin: admin.clone(),
            may_finish_upgrade,
            metrics,
            stopping: stopping_seen,
            spool,
            routes,
        };
        let for_page = PageContext::of(options, &cluster_file, &member, gossip.view());
        let routers = options.faces.serve_with_page(parts, for_page);
        *slot.write() = routers.api;
        page.fill(routers.page);
        Ok(Self {
            running: RunningNode { store, admin },
            member,
            gossip,
            tasks,
            listeners,
            stopping,
            stop_request,
            removed,
            kubernetes: its_kubernetes,
            jobs,
            directory,
            programs: runs,
        })
    }

    pub async fn run(
        mut self,
        stop: &CancellationToken,
        slot: &ServiceSlot,
        apis: &dyn NodeApis,
        control: &ControlSocket,
    ) -> ServicesOutcome {
        let consensus = self.member.consensus().clone();
        let failed = async {
            loop {
                consensus.changes().await;
                if let Some(why) = consensus.view().stopped {
                    return why;
                }
            }
        };
        let removed = self.removed.clone();
        let tried = trial::try_out(self.directory.clone(), self.programs.clone());
        let tasks = panicked(&mut self.tasks);
        let kubernetes = async {
            match &mut self.kubernetes {
                Some(kubernetes) => kubernetes.panicked().await,
                None => std::future::pending().await,
            }
        };
        // The other parts would still look alive to the other nodes, which take over only when this one is gone.
        let broken = |error| ServicesOutcome::Failed(ServicesFailure::of_task(&error));
        let ended = tokio::select! {
            () = stop.cancelled() => ServicesOutcome::Asked,
            stop_request = self.stop_request.wait_for(Option::is_some) => match stop_request.as_deref() {
                Ok(Some(StopReason::Recover { reason })) => ServicesOutcome::Recover(reason.clone()),
                Ok(Some(StopReason::Redeclared)) => ServicesOutcome::Redeclared,
                _ => ServicesOutcome::Asked,
            },
            why = failed => ServicesOutcome::Failed(ServicesFailure::of_consensus(why, &consensus)),
            error = tasks => broken(error),
            error = kubernetes => broken(error),
            () = removed.cancelled() => ServicesOutcome::Removed,
            () = tried => ServicesOutcome::Redeclared,
        };
        if let ServicesOutcome::Failed(failure) = &ended {
            // The other nodes replace it only when it is silent, and its components may take long to stop.
            *slot.write() = failure.service(apis);
            self.stopping.send_replace(true);
            self.listeners.cancel();
            self.tasks.shutdown().await;
            self.member.stop().await;
            drop(self.gossip);
            if let Some(kubernetes) = self.kubernetes.take() {
                kubernetes.stop().await;
            }
            if let Some(jobs) = self.jobs.take() {
                jobs.stop(false).await;
            }
            return ended;
        }
        // Its components write while they stop, and the other nodes learn of it.
        if let Some(kubernetes) = self.kubernetes.take() {
            kubernetes.stop().await;
        }
        self.stopping.send_replace(true);
        if matches!(ended, ServicesOutcome::Asked | ServicesOutcome::Redeclared) {
            hand_over(&consensus).await;
            // The new leader still answers what this node forwards to it.
            control.close().await;
        }
        self.listeners.cancel();
        // Tasks that use consensus end before it does.
        self.tasks.shutdown().await;
        consensus.answer_forwarded().await;
        self.member.stop().await;
        drop(self.gossip);
        if let Some(jobs) = self.jobs.take() {
            jobs.stop(matches!(ended, ServicesOutcome::Removed)).await;
        }
        ended
    }
}

/// Hands leadership to another voter before a planned stop, so that nobody has to wait for an election.
async fn hand_over(consensus: &Consensus) {
    if !consensus.hand_over_before_stop().await {
        return;
    }
    // Its vote may be needed for the successor, and only the successor commits the last writes that it has appended.
    let follows = async {
        loop {
            let (changes, raft) = (consensus.changes(), consensus.view());
            if !raft.leads && raft.leader.is_some() {
                return consensus.has_applied(raft.last_index).await;
            }
            changes.await;
        }
    };
    let limit = consensus.allow_for_distance(Duration::from_millis(limits::HAND_OVER_MS_MAX), 2);
    if tokio::time::timeout(limit, follows).await.is_err() {
        tracing::debug!("no other node took over leadership in time");
    }
}

/// Drops the result of a future, for tasks that must not have one.
trait MapUnit: Future + Sized {
    async fn map_unit(self) {
        self.await;
    }
}

impl<F: Future> MapUnit for F {}

/// The keyspace of the Raft group, which every node has.
fn raft_keyspace(options: &NodeOptions, consensus: &Consensus) -> RaftKeyspace {
    RaftKeyspace::new(consensus.clone(), options.entropy.clone())
}

/// Measures this process, and the fuller one of the disks that hold a node's folder and its log.
fn measures(folder: &Path) -> Arc<dyn Fn() -> ResourceUsage + Send + Sync> {
    let folders = [folder.to_owned(), folder.join("log")];
    Arc::new(move || {
        let disks = folders.iter().filter_map(|folder| rustix::fs::statvfs(folder).ok());
        ResourceUsage {
            resident_bytes: resident_bytes(),
            disk_free_bytes: disks.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)).min(),
        }
    })
}

/// Returns the resident memory of this process (proc(5), `statm`); 0 if unknown.
fn resident_bytes() -> u64 {
    let pages = fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split_whitespace().nth(1)?.parse::<u64>().ok());
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}
