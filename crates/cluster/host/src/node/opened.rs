//! The first half of a node's start: it reads its folder, binds its ports and starts consensus.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_mesh::consensus::{CheckpointRule, ConsensusConfig};
use revoada_mesh::disk_id::DiskId;
use revoada_mesh::identity;
use revoada_mesh::transport::NodeTransport;
use revoada_node::directory::StoredDirectory;
use revoada_node::generation;
use revoada_node::member::{ClusterMember, MemberOptions, OpenedMember};

use super::folder::{check_cluster, check_key, has_cluster, read_cluster_file};
use super::listeners::{NodeListener, etcd_listeners};
use super::{NodeStartReason, first_start};
use crate::addresses::ConfiguredAddresses;
use crate::boot::BootError;
use crate::config::{EtcdApiConfig, EtcdBounds};
use crate::https::HttpsListener;
#[cfg(feature = "kubernetes")]
use crate::kubernetes::etcd_bounds as kubernetes_bounds;
use crate::listen::EtcdListener;
use crate::options::NodeOptions;
use crate::roster::EtcdMemberSettings;
use crate::served::unserved;

/// Everything that is open before the node serves requests.
pub(super) struct OpenedNode {
    pub cluster_file: Arc<ClusterFile>,
    pub me: NodeId,
    pub transport: Arc<NodeTransport>,
    pub etcd_bounds: EtcdBounds,
    /// The node serves the etcd API, to clients or to Kubernetes.
    pub serves_etcd: bool,
    pub member: Arc<ClusterMember>,
    pub addresses: Arc<ConfiguredAddresses>,
    pub start: NodeStartRecord,
    pub directory: Arc<StoredDirectory>,
}

/// The ports that a node has bound.
pub(super) struct BoundListeners {
    pub nodes: NodeListener,
    pub https: Option<HttpsListener>,
    pub etcd: Vec<EtcdListener>,
}

/// Record of one start of a node.
pub(super) struct NodeStartRecord {
    pub started_ms: u64,
    pub generation: u64,
    pub spool: PathBuf,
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

impl OpenedNode {
    pub async fn open(options: &NodeOptions, reason: &NodeStartReason) -> Result<(Self, BoundListeners), BootError> {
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

        let nodes = NodeListener::open(as_member, config.listen).await?;
        let origins = options.listener_origins();
        let https = HttpsListener::bind(options, address.ip(), &origins).await?;
        let mut etcd = Vec::new();
        for listen in etcd_listeners(options, declaration.face().kind())? {
            etcd.push(EtcdListener::bind(&listen, &origins).await?);
        }
        let of_kubernetes = kubernetes_bounds(config, &cluster_file, address.ip())?;
        let serves_etcd = !etcd.is_empty() || of_kubernetes.is_some();
        let etcd_bounds = of_kubernetes.or_else(|| config.etcd.as_ref().map(EtcdApiConfig::bounds));
        let transport = Arc::new(NodeTransport::new(&key, found.gate()).map_err(BootError::Tls)?);
        let member = Arc::new(found.start(transport.clone()).await.map_err(BootError::Consensus)?);
        let opened = Self {
            cluster_file,
            me,
            transport,
            etcd_bounds: etcd_bounds.unwrap_or_default(),
            serves_etcd,
            member,
            addresses,
            start,
            directory,
        };
        Ok((opened, BoundListeners { nodes, https, etcd }))
    }
}

/// Refuses a cluster or a configuration with Kubernetes.
#[cfg(not(feature = "kubernetes"))]
fn kubernetes_bounds(
    config: &crate::config::NodeConfig,
    cluster_file: &ClusterFile,
    _: std::net::IpAddr,
) -> Result<Option<EtcdBounds>, BootError> {
    let kind = cluster_file.declaration().face().kind();
    if config.kubernetes.is_none() && kind != revoada_core::declaration::FaceKind::Kubernetes {
        return Ok(None);
    }
    let what = "this program was compiled without Kubernetes: enable the feature `kubernetes` of the crate revoada";
    Err(BootError::Unsupported { what: what.to_owned() })
}
