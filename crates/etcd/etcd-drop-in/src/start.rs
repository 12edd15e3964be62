//! Runs one member: introduces it to the others, starts it, and serves until a signal.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use revoada_attest::NodeKey;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::topology::{AsAsked, TopologyStrategy};
use revoada_host::config::{NodeConfig, RegistryConfig, SeedNodes};
use revoada_host::introduction::meet;
use revoada_host::introduction::{
    GroupBootstrapError, IntroductionServer, JoinError, MemberIdentity, MemberIdentityError, MembershipStatus,
    PeerPort, PeerTls, node_name,
};
use revoada_host::{
    BootError, ClusterNode, EtcdListen, EtcdMemberSettings, EtcdServes, NodeOptions, NodeOutcome, RaftLogOptions,
};
use revoada_mesh::identity::{self, KeyFileError};
use revoada_net::random::random_bytes;
use revoada_system::durable_file::{self, FileReaders};
use tokio_util::sync::CancellationToken;

use crate::flags::FlagError;
use crate::notify;
use crate::parts::MemberParts;
use crate::settings::{EtcdListenUrl, EtcdServerSettings, MemberTlsSettings};
use crate::urls::{EtcdUrl, own_address};
use crate::wal::{self, WalFolderError};

/// The variable with the socket on which systemd waits for the readiness of a service.
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// Pause before this member's own name is looked up again.
const LOOKUP_PAUSE: Duration = Duration::from_millis(500);

/// Time for which a start waits for the others to say that this member was removed. A later answer still stops it.
const STANDING_WAIT_MAX: Duration = Duration::from_millis(250);

/// The reason for which a running member stopped.
#[derive(Debug, PartialEq, Eq)]
pub enum MemberExit {
    /// It was asked to stop.
    Asked,
    /// It was removed from the cluster.
    Removed,
}

/// A member could not start, or has failed.
#[derive(Debug, thiserror::Error)]
pub enum MemberStartError {
    /// The data-dir cannot be used.
    #[error("cannot use the data-dir")]
    Folder(#[source] std::io::Error),
    /// The data-dir is another program's.
    #[error(
        "the data-dir {0} belongs to etcd itself, whose files cannot be read: start with an empty one, and load an \
         etcd snapshot with `revoada --endpoint DATA-DIR snapshot restore FILE`, or with `migrate --from FILE`, which \
         keeps revisions but no users"
    )]
    OfEtcd(String),
    /// The log is not where `--wal-dir` says, or cannot be created there.
    #[error(transparent)]
    Wal(#[from] WalFolderError),
    /// The member's key cannot be used.
    #[error("the member's key cannot be used")]
    Key(#[from] KeyFileError),
    /// A listener cannot be opened, or a certificate cannot be used.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The record of the introduction cannot be used.
    #[error(transparent)]
    Pins(#[from] MemberIdentityError),
    /// The initial members could not be introduced to each other.
    #[error("discovery failed")]
    Bootstrap(#[from] GroupBootstrapError),
    /// The existing members did not accept this one.
    #[error("cannot join")]
    Join(#[from] JoinError),
    /// It failed while it was running.
    #[error("the member has failed: {0}")]
    Failed(String),
    /// The flags describe no valid cluster.
    #[error(transparent)]
    Group(#[from] FlagError),
    /// Something else.
    #[error("{0}")]
    Other(String),
}

/// Runs a member until `stop`, or until it is removed.
pub async fn run(
    settings: &EtcdServerSettings,
    parts: &MemberParts,
    stop: &CancellationToken,
) -> Result<MemberExit, MemberStartError> {
    let folder = &settings.data_dir;
    let made = durable_file::create_folder(folder, FileReaders::Owner);
    made.map_err(MemberStartError::Folder)?;
    let of_etcd = folder.join("member");
    if of_etcd.exists() && !wal::is_log_within(folder, &of_etcd) {
        return Err(MemberStartError::OfEtcd(folder.display().to_string()));
    }
    wal::prepare(folder, settings.wal_dir.as_deref())?;
    let key = identity::load_or_create(&folder.join("node.key"), random_bytes)?;
    let MemberTlsSettings { server, client } = settings.peer_tls()?;
    let tls = PeerTls {
        server: server
            .map(|tls| tls.config(&[b"http/1.1"]))
            .transpose()
            .map_err(BootError::from)?,
        client: client.map(|tls| tls.config(&[])).transpose().map_err(BootError::from)?,
    };
    let introductions = IntroductionServer::new(tls);
    let listeners = settings.peer_listeners().map_err(MemberStartError::Other)?;
    // Before waiting for others, so that a missing certificate is reported at once.
    let clients = settings.client_listeners()?;
    let port = PeerPort::open(&listeners, &introductions).await?;
    let Some(pins) = stop
        .run_until_cancelled(introduced(settings, &key, &introductions))
        .await
        .transpose()?
    else {
        return Ok(MemberExit::Asked);
    };
    tracing::info!(
        "local-member-id" = node_name(pins.id),
        "data-dir" = %folder.display(),
        "advertise-client-urls" = ?settings.client_urls(),
        "starting an etcd server"
    );
    let removed = CancellationToken::new();
    let asking = ask_standing(pins.clone(), key.clone(), introductions.clone(), removed.clone());
    let mut asking = tokio::spawn(stop.clone().run_until_cancelled_owned(asking));
    // The members that --force-new-cluster has left out may be a majority, and would elect a leader of their own.
    drop(tokio::time::timeout(STANDING_WAIT_MAX, &mut asking).await);
    if removed.is_cancelled() {
        return Ok(MemberExit::Removed);
    }
    let Some((options, ready)) = stop
        .run_until_cancelled(options(settings, parts, pins, port, introductions, clients))
        .await
    else {
        return Ok(MemberExit::Asked);
    };
    let served = stop.child_token();
    let announcing = tokio::spawn(announce(settings.clone(), ready, served.clone()));
    let node = ClusterNode::prepare(options)?;
    let ends = CancellationToken::new();
    let until = async {
        tokio::select! {
            () = stop.cancelled() => {}
            () = removed.cancelled() => {}
        }
        ends.cancel();
    };
    let (stopped, ()) = tokio::join!(
        async {
            let stopped = node.run(ends.clone(), drop).await;
            removed.cancel();
            stopped
        },
        until
    );
    served.cancel();
    // Neither task has anything left to report.
    drop(announcing.await);
    asking.abort();
    match stopped {
        NodeOutcome::Asked if stop.is_cancelled() => Ok(MemberExit::Asked),
        NodeOutcome::Asked | NodeOutcome::Removed => Ok(MemberExit::Removed),
        NodeOutcome::NeverBooted(error) => Err(error.into()),
        NodeOutcome::Failed(why) => Err(MemberStartError::Failed(why)),
    }
}

/// Returns the record of this member's introduction to the others, and introduces it first if there is none.
async fn introduced(
    settings: &EtcdServerSettings,
    key: &NodeKey,
    us: &IntroductionServer,
) -> Result<MemberIdentity, MemberStartError> {
    let folder = &settings.data_dir;
    if let Some(pins) = MemberIdentity::load(folder)? {
        tracing::info!("data-dir" = %folder.display(), "server has already been initialized");
        let own: [Arc<dyn TopologyStrategy>; 1] = [Arc::new(AsAsked)];
        // The node reports errors in the cluster file when it reads it.
        let cluster_file = fs::read(MemberIdentity::cluster_file_path(folder)).ok();
        let cluster_file = cluster_file.and_then(|bytes| ClusterFile::parse_with(&bytes, &own).ok());
        let initial_member = cluster_file.filter(|cluster_file| cluster_file.initial_members().contains_key(&key.id()));
        us.returned(&pins, key.id(), initial_member.as_ref());
        return Ok(pins);
    }
    let group = settings.group.as_ref().map_err(Clone::clone)?;
    let urls = settings.peer_urls();
    if settings.existing {
        tracing::info!("looking for the cluster that this member was added to");
        return Ok(meet::join(folder, group, &urls, key, us).await?);
    }
    tracing::info!(
        initial_members = group.members.len(),
        "waiting until all initial members have exchanged their keys"
    );
    Ok(meet::initial_members(folder, group, &urls, key, us).await?)
}

/// Asks the other members if this one was removed while it was down.
async fn ask_standing(pins: MemberIdentity, key: NodeKey, us: Arc<IntroductionServer>, removed: CancellationToken) {
    if meet::standing(&pins, key.id(), us.tls()).await == MembershipStatus::Removed {
        removed.cancel();
    }
}

async fn options(
    settings: &EtcdServerSettings,
    parts: &MemberParts,
    pins: MemberIdentity,
    port: PeerPort,
    introductions: Arc<IntroductionServer>,
    clients: Vec<EtcdListen>,
) -> (NodeOptions, CancellationToken) {
    // A member that is alone may be a copy on another machine, where its stored name does not resolve.
    let is_stored = settings.advertises_default && !settings.alone && pins.members.len() > 1;
    let own = pins.members.iter().find(|member| is_stored && member.id == pins.id);
    let stored = own.and_then(|member| EtcdUrl::parse(member.peer_urls.first()?).ok());
    let address = address(
        stored.as_ref().unwrap_or(&settings.advertise_peers[0]),
        &settings.listen_peers,
    )
    .await;
    let others = pins.members.iter().filter(|member| member.id != pins.id);
    let mut seeds = SeedNodes::default();
    for url in others.flat_map(|member| &member.peer_urls) {
        match async { EtcdUrl::parse(url)?.resolve().await }.await {
            // The member may listen on only one of its addresses.
            Ok(found) => found.into_iter().for_each(|seed| _ = seeds.insert(seed)),
            Err(why) => tracing::warn!(
                why,
                "cannot resolve the URL of a member, which is not contacted at first"
            ),
        }
    }
    let folder = settings.data_dir.clone();
    let config = NodeConfig {
        name: node_name(pins.id),
        genesis: MemberIdentity::cluster_file_path(&folder),
        folder,
        listen: address,
        advertise: Some(address),
        seeds,
        zone: None,
        rack: None,
        control: None,
        http: None,
        etcd: None,
        kubernetes: None,
        jobs: None,
        registry: Some(RegistryConfig::OFF),
        watchdog: None,
        cors: settings.cors.clone(),
        backup: None,
        operator: false,
    };
    let ready = CancellationToken::new();
    let as_member = EtcdMemberSettings {
        pins,
        name: settings.name.clone(),
        client_urls: settings.client_urls(),
        port,
        introductions,
        listen: clients,
        strict: settings.strict,
        learners_max: settings.learners_max,
        timing: settings.timing,
        snapshot_interval: settings.snapshot_count,
        // Without a log there is nothing to recover, and the member starts as in etcd.
        alone: settings.alone && wal::has_log(&settings.data_dir),
        ready: ready.clone(),
    };
    let options = NodeOptions {
        config,
        faces: (parts.apis)(settings.options.clone()),
        backends: Arc::clone(&parts.backends),
        clock_ms: Arc::clone(&parts.clock_ms),
        entropy: Arc::clone(&parts.entropy),
        log: RaftLogOptions::default(),
        topologies: vec![Arc::new(AsAsked)],
        store: None,
        as_member: Some(as_member),
    };
    (options, ready)
}

/// Returns the address at which others reach this member; waits until its own name resolves.
async fn address(url: &EtcdUrl, listeners: &[EtcdUrl]) -> SocketAddr {
    let mut is_logged = false;
    loop {
        let chosen = |found| own_address(found, listeners).ok_or_else(|| format!("{url} has no address"));
        match url.resolve().await.and_then(chosen) {
            Ok(address) => return address,
            Err(why) if !is_logged => tracing::warn!(why, "waiting until this member's own name resolves"),
            Err(_) => {}
        }
        is_logged = true;
        tokio::time::sleep(LOOKUP_PAUSE).await;
    }
}

/// Logs the lines that scripts wait for, once the member serves.
async fn announce(settings: EtcdServerSettings, ready: CancellationToken, stop: CancellationToken) {
    if stop.run_until_cancelled(ready.cancelled()).await.is_none() {
        return;
    }
    tracing::info!(
        "local-member-name" = settings.name,
        "advertise-client-urls" = ?settings.client_urls(),
        "published local member to cluster through raft"
    );
    for EtcdListenUrl { url, .. } in settings
        .listen_clients
        .iter()
        .filter(|listen| listen.serves != EtcdServes::Metrics)
    {
        tracing::info!("ready to serve client requests");
        let (traffic, address) = ("grpc+http", url.address());
        if url.secure() {
            tracing::info!(traffic, address, "serving client traffic securely");
        } else {
            tracing::info!(
                traffic,
                address,
                "serving client traffic insecurely; this is strongly discouraged!"
            );
        }
    }
    let socket = std::env::var(NOTIFY_SOCKET).ok();
    if let Err(error) = notify::ready(socket.as_deref()) {
        tracing::warn!(%error, "cannot notify systemd that this service is ready");
    }
}
