use std::net::SocketAddr;

use axum::Router;
use axum::response::IntoResponse as _;
use futures::StreamExt as _;
use revoada_attest::{Block, BlockBody, NodeId, NodeKey, Role, Transition, TransitionKind};
use revoada_core::cluster_file::InitialMember;
use revoada_core::declaration::{BackendConfig, BackendSpec, ClusterDeclaration, prescribed_for};
use revoada_core::keyspace::KeyspaceView;
use revoada_core::machine::ClusterCommand;
use revoada_mesh::log::RaftLogOptions;
use revoada_mesh::transport::link::{LinkCallError, LinkMessage, NodeLink};
use revoada_mesh::transport::{ConnectionGate, Hello, KnownPositions, NodeConnectError, NodeRefusal, NodeRefusalKind};
use revoada_store::KeyspaceRoom;
use revoada_store::admin::declaring::DeclarationRequest;
use std::os::unix::fs::PermissionsExt as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::folder::{check_cluster, check_key};
use super::*;
use crate::backends::{self, Backends, OpenedBackend};
use crate::config::{AllowedOrigins, EtcdBounds, NodeConfig, SeedNodes};
use crate::faces::{ApiContext, EtcdApiContext, NodeApis};
use crate::listen::EtcdRequestHandler;
use revoada_core::FeatureLevel;
use revoada_core::cluster_file::ClusterFile;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::transport::{NodeProtocol, NodeTransport};
use std::path::Path;
use std::time::Duration;

/// Far longer than any step of these tests takes.
const SOON: Duration = Duration::from_secs(10);

/// Returns an address that is reserved until the tests end: Linux assigns the port of a bound socket to no other one, and with
/// `SO_REUSEADDR` a node can still listen on it.
fn reserved_address() -> SocketAddr {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    std::mem::forget(socket);
    address
}

/// Answers every request with a line of text.
struct Lines;

impl NodeApis for Lines {
    fn serve(&self, _: ApiContext) -> Router {
        Router::new().fallback(|| async { "running" })
    }

    fn serve_etcd(&self, _: EtcdApiContext) -> EtcdRequestHandler {
        Arc::new(|_| Box::pin(async { Ok("running".into_response()) }))
    }

    fn bounds_history(&self, _: &EtcdBounds) -> bool {
        true
    }

    fn room(&self, _: &EtcdBounds, _: &KeyspaceView) -> KeyspaceRoom {
        KeyspaceRoom::default()
    }

    fn unavailable(&self, what: &str, causes: Vec<String>) -> Router {
        let text = [vec![what.to_owned()], causes].concat().join(": ");
        Router::new().fallback(move || async move { text })
    }
}

/// An external system that never answers.
struct Nowhere;

#[async_trait::async_trait]
impl Backends for Nowhere {
    async fn open(
        &self,
        declaration: &ClusterDeclaration,
        _: &backends::BackendPlace,
    ) -> Result<OpenedBackend, backends::BackendFailure> {
        Err(format!("{} does not answer", declaration.backend().kind()).into())
    }
}

fn key(n: u8) -> NodeKey {
    NodeKey::from_seed([n; 32])
}

fn cluster_file(name: &str) -> ClusterFile {
    let mut draft = prescribed_for("solo", 1).unwrap();
    draft.name = name.to_owned();
    let initial_members = [(key(1).id(), InitialMember::named("node-1"))];
    ClusterFile::validate(ClusterDeclaration::validate(draft).unwrap(), initial_members, None).unwrap()
}

/// A cluster of one, in `folder`.
fn options(folder: &Path) -> NodeOptions {
    fs::write(folder.join("genesis.json"), cluster_file("homelab").render()).unwrap();
    NodeOptions {
        config: NodeConfig {
            name: "node-1".to_owned(),
            folder: folder.join("data"),
            genesis: folder.join("genesis.json"),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: None,
            seeds: SeedNodes::default(),
            zone: None,
            rack: None,
            control: None,
            http: None,
            etcd: None,
            kubernetes: None,
            jobs: None,
            registry: Some(crate::config::RegistryConfig::OFF),
            watchdog: None,
            cors: AllowedOrigins::default(),
            backup: None,
            operator: false,
        },
        faces: Arc::new(Lines),
        backends: Arc::new(Nowhere),
        clock_ms: Arc::new(|| 1_000),
        entropy: Arc::new(|bytes| {
            bytes.fill(1);
            Ok(())
        }),
        log: RaftLogOptions {
            segment_bytes: 1 << 18,
            ..RaftLogOptions::default()
        },
        topologies: Vec::new(),
        store: None,
        as_member: None,
    }
}

async fn control(folder: &Path) -> String {
    let mut socket = tokio::net::UnixStream::connect(folder.join("data/control.sock"))
        .await
        .unwrap();
    socket
        .write_all(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.unwrap();
    answer
}

/// Asks the control socket until it answers with `part`.
async fn answers(folder: &Path, part: &str) -> String {
    let asked = async {
        loop {
            let answer = control(folder).await;
            if answer.contains(part) {
                return answer;
            }
        }
    };
    timeout(SOON, asked)
        .await
        .unwrap_or_else(|_| panic!("the control socket never says {part}"))
}

#[tokio::test]
async fn a_folder_has_one_owner_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let first = ClusterNode::prepare(options(dir.path())).unwrap();
    let error = ClusterNode::prepare(options(dir.path())).err().unwrap();
    assert!(
        matches!(&error, BootError::Owned { owner, .. } if *owner == std::process::id().to_string()),
        "{error}"
    );
    drop(first);
    ClusterNode::prepare(options(dir.path())).unwrap();
}

#[tokio::test]
async fn the_data_folder_gets_mode_0700_even_if_it_already_exists() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(dir.path());
    let folder = options.config.folder.clone();
    let mode = || fs::metadata(&folder).unwrap().permissions().mode() & 0o777;
    drop(ClusterNode::prepare(self::options(dir.path())).unwrap());
    assert_eq!(mode(), 0o700);
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).unwrap();
    drop(ClusterNode::prepare(options).unwrap());
    assert_eq!(mode(), 0o700);
}

#[tokio::test]
async fn a_node_exits_when_only_another_configuration_lets_it_start() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(dir.path());
    fs::remove_file(dir.path().join("genesis.json")).unwrap();
    let stop = CancellationToken::new();
    let node = tokio::spawn(
        ClusterNode::prepare(options)
            .unwrap()
            .run(stop.clone(), |_| panic!("it never started")),
    );
    let stopped = timeout(SOON, node).await.unwrap().unwrap();
    assert!(
        matches!(stopped, NodeOutcome::NeverBooted(BootError::Folder { .. })),
        "{stopped:?}"
    );
    assert!(!dir.path().join("data/control.sock").exists());
}

#[tokio::test]
async fn a_node_whose_backend_cannot_be_opened_reports_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(dir.path());
    let mut draft = prescribed_for("solo", 1).unwrap();
    draft.backend = BackendSpec::new(BackendConfig::NomadHttp {
        address: "http://127.0.0.1:1".to_owned(),
        token_file: None,
        region: None,
        namespace: None,
        prefix: None,
        ca: None,
    });
    let declaration = ClusterDeclaration::validate(draft).unwrap();
    let initial_members = [(key(1).id(), InitialMember::named("node-1"))];
    let cluster_file = ClusterFile::validate(declaration, initial_members, None).unwrap();
    fs::write(&options.config.genesis, cluster_file.render()).unwrap();
    let stop = CancellationToken::new();
    let node = tokio::spawn(
        ClusterNode::prepare(options)
            .unwrap()
            .run(stop.clone(), |_| panic!("it never started")),
    );
    let answer = answers(dir.path(), "could not start").await;
    assert!(answer.contains("nomad-http does not answer"), "{answer}");
    stop.cancel();
    let stopped = timeout(SOON, node).await.unwrap().unwrap();
    assert!(
        matches!(stopped, NodeOutcome::NeverBooted(BootError::Backend(_))),
        "{stopped:?}"
    );
}

#[tokio::test]
async fn a_folder_of_another_cluster_is_refused_by_name_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    check_cluster(dir.path(), &cluster_file("homelab")).unwrap();
    check_cluster(dir.path(), &cluster_file("homelab")).unwrap();
    let error = check_cluster(dir.path(), &cluster_file("other")).unwrap_err();
    for digest in [cluster_file("homelab").digest(), cluster_file("other").digest()] {
        assert!(error.to_string().contains(&digest.to_string()), "{error}");
    }
    check_cluster(dir.path(), &cluster_file("homelab")).unwrap();
}

#[tokio::test]
async fn a_node_alone_boots_serves_stops_and_boots_again() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let stop = CancellationToken::new();
        let (reported, started) = tokio::sync::oneshot::channel();
        let mut reported = Some(reported);
        let node = ClusterNode::prepare(options(dir.path())).unwrap();
        let node = tokio::spawn(node.run(stop.clone(), move |running| {
            assert!(reported.take().unwrap().send(running).is_ok());
        }));
        let running = timeout(SOON, started).await.unwrap().unwrap();
        answers(dir.path(), "running").await;
        let bootstrapped = async {
            while running.admin.status().await.unwrap().cluster.leader.as_deref() != Some("node-1") {
                tokio::task::yield_now().await;
            }
        };
        timeout(SOON, bootstrapped)
            .await
            .expect("a single node bootstraps by itself");
        stop.cancel();
        assert!(matches!(
            timeout(SOON, node).await.unwrap().unwrap(),
            NodeOutcome::Asked
        ));
    }
}

/// Waits until the only node reports something about the declaration.
async fn reports(admin: &Arc<dyn ClusterAdmin>, is_so: impl Fn(Option<&str>, bool) -> bool) {
    let reported = async {
        loop {
            let status = admin.status().await.unwrap();
            let node = &status.nodes[0];
            if is_so(node.refused.as_deref(), node.outdated) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, reported).await.expect("the node reports it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_start_with_a_changed_declaration_runs_with_the_former_one() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(dir.path());
    let first = cluster_file("homelab").at_level(FeatureLevel::NEWEST);
    fs::write(&options.config.genesis, first.render()).unwrap();
    let log = options.config.folder.join("audit.log");
    let (stop, (sender, mut starts)) = (CancellationToken::new(), tokio::sync::mpsc::unbounded_channel());
    let node = ClusterNode::prepare(options).unwrap();
    let runs = tokio::spawn(node.run(stop.clone(), move |running| drop(sender.send(running.admin))));
    let admin = starts.recv().await.unwrap();

    let mut draft = first.declaration().draft();
    draft.backend.audit = true;
    let request = DeclarationRequest::dry_run(&ClusterDeclaration::validate(draft).unwrap());
    let planned = async {
        loop {
            if let Ok(planned) = admin.change_declaration(request.clone()).await {
                return planned;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let request = request
        .clone()
        .replacing(timeout(SOON, planned).await.unwrap().replaces);

    // It checks the file before it closes anything.
    fs::create_dir(&log).unwrap();
    admin.change_declaration(request.clone()).await.unwrap();
    reports(&admin, |why, _| {
        why.is_some_and(|why| why.contains("cannot write the audit log"))
    })
    .await;
    assert!(starts.try_recv().is_err(), "it has not restarted");

    // Only an attempt shows that this file is damaged.
    fs::remove_dir(&log).unwrap();
    fs::write(&log, "this is no audit log\n").unwrap();
    admin.change_declaration(request.clone()).await.unwrap();
    let admin = timeout(SOON, starts.recv()).await.unwrap().unwrap();
    reports(&admin, |why, _| {
        why.is_some_and(|why| why.contains("cannot open the storage backend"))
    })
    .await;

    fs::remove_file(&log).unwrap();
    timeout(SOON, async {
        while admin.change_declaration(request.clone()).await.is_err() {}
    })
    .await
    .unwrap();
    let admin = timeout(SOON, starts.recv()).await.unwrap().unwrap();
    reports(&admin, |why, is_outdated| why.is_none() && !is_outdated).await;
    assert!(fs::metadata(&log).unwrap().len() > 0, "the log is in use");
    stop.cancel();
    runs.await.unwrap();
}

#[test]
fn a_key_that_the_cluster_file_does_not_know_is_refused_with_a_hint() {
    let dir = tempfile::tempdir().unwrap();
    let config = options(dir.path()).config;
    check_key(&config, &cluster_file("homelab"), &key(1), None).unwrap();
    let error = check_key(&config, &cluster_file("homelab"), &key(2), None)
        .unwrap_err()
        .to_string();
    assert!(error.contains(&key(2).id().to_string()), "{error}");
    let known = format!("node-1 has the key {}; restore the file node.key", key(1).id());
    assert!(error.contains(&known), "{error}");
    assert!(
        error.ends_with("`revoada join-token create --replace node-1`"),
        "{error}"
    );
    let renamed = NodeConfig {
        name: "node-9".to_owned(),
        ..config
    };
    let error = check_key(&renamed, &cluster_file("homelab"), &key(1), None)
        .unwrap_err()
        .to_string();
    assert!(error.ends_with("this key is node-1's"), "{error}");
}

/// Commits a transition that the driver would not: the admission or eviction of a node that is not in the cluster file.
async fn transit(consensus: &Consensus, kind: TransitionKind, node: NodeId, from: Option<Role>, to: Option<Role>) {
    let committed = async {
        loop {
            let (cluster, index, parent) = consensus.read(|state| {
                let chain = state.chain();
                (chain.cluster(), chain.len(), chain.head())
            });
            let transition = Transition {
                node,
                name: "node-9".to_owned(),
                kind,
                from,
                to,
                reason: "a test".to_owned(),
            };
            let body = BlockBody {
                cluster,
                index,
                parent,
                term: consensus.view().term,
                time_ms: 1_000,
                proposer: key(1).id(),
                transition,
            };
            // Until the node leads, and has done what it does by itself.
            if let Ok(Ok(_)) = consensus
                .propose(ClusterCommand::Transit(Block::seal(body, &key(1))))
                .await
            {
                return;
            }
        }
    };
    timeout(SOON, committed).await.expect("the transition is committed");
}

/// Accepts all nodes, and sends the hello that it was given.
struct Guest(Hello);

impl ConnectionGate for Guest {
    fn hello(&self, _: &NodeId) -> Hello {
        self.0.clone()
    }

    fn admit(&self, _: &NodeId, _: &Hello, _: &KnownPositions) -> Result<(), NodeRefusal> {
        Ok(())
    }

    fn keeps(&self, _: &NodeId) -> Result<(), NodeRefusal> {
        Ok(())
    }
}

#[tokio::test]
async fn an_evicted_node_loses_the_connections_that_it_has() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path());
    options.config.listen = reserved_address();
    fs::create_dir_all(&options.config.folder).unwrap();
    let slot: ServiceSlot = Arc::new(RwLock::new(Router::new()));
    let services = NodeServices::boot(&options, &slot, &NodeStartReason::Planned, &KeptMemory::new())
        .await
        .unwrap();
    let consensus = services.member.consensus().clone();
    let address = options.config.listen;
    let guest = Guest(Hello {
        name: "node-9".to_owned(),
        ..services.member.gate().hello(&key(9).id())
    });
    let guest = NodeTransport::new(&key(9), Arc::new(guest)).unwrap();
    let call = async || guest.connect(address, None, NodeProtocol::Forward, SOON).await;
    assert!(matches!(
        call().await.unwrap_err(),
        NodeConnectError::RefusedByPeer { source, .. } if source.kind == NodeRefusalKind::UnknownKey
    ));

    transit(&consensus, TransitionKind::Admit, key(9).id(), None, Some(Role::Worker)).await;
    let mut connection = call().await.unwrap();
    let link = NodeLink::start(call().await.unwrap());
    transit(&consensus, TransitionKind::Evict, key(9).id(), Some(Role::Worker), None).await;
    let mut next = async || timeout(SOON, connection.frames.next()).await.expect("it is cut off");
    let mut end = next().await;
    if matches!(&end, Some(Ok(frame)) if *frame == LinkMessage::GOODBYE.encode()) {
        end = next().await;
    }
    assert!(!matches!(end, Some(Ok(_))), "{end:?}");
    let asked = link.call(1, bytes::Bytes::new(), SOON).await;
    assert!(
        matches!(asked, Err(LinkCallError::Broken | LinkCallError::NotSent)),
        "{asked:?}"
    );
    assert!(matches!(
        call().await.unwrap_err(),
        NodeConnectError::RefusedByPeer { source, .. } if source.kind == NodeRefusalKind::Evicted
    ));

    let stop = CancellationToken::new();
    stop.cancel();
    services.run(&stop, &slot, &Lines, &ControlSocket::default()).await;
}

/// The nodes of a cluster of three, in folders below `folder`.
fn three(folder: &Path) -> Vec<NodeOptions> {
    let draft = prescribed_for("quorum-3m", 3).unwrap();
    let initial_members = (1..=3).map(|n| (key(n).id(), InitialMember::named(format!("node-{n}"))));
    let cluster_file =
        ClusterFile::validate(ClusterDeclaration::validate(draft).unwrap(), initial_members, None).unwrap();
    let addresses = [(); 3].map(|()| reserved_address());
    let of_node = |n: u8| {
        let mut options = options(folder);
        options.config.name = format!("node-{n}");
        options.config.folder = folder.join(&options.config.name);
        options.config.listen = addresses[usize::from(n) - 1];
        options.config.seeds = addresses.iter().copied().collect();
        options.entropy = Arc::new(move |bytes| {
            bytes.fill(n);
            Ok(())
        });
        fs::create_dir_all(&options.config.folder).unwrap();
        options
    };
    let nodes = (1..=3).map(of_node).collect();
    fs::write(folder.join("genesis.json"), cluster_file.render()).unwrap();
    nodes
}

/// Starts the nodes of a cluster, and waits until all of them are members.
async fn bootstrap(all: &[NodeOptions]) -> Vec<NodeServices> {
    let slot: ServiceSlot = Arc::new(RwLock::new(Router::new()));
    let mut nodes = Vec::new();
    for options in all {
        nodes.push(
            NodeServices::boot(options, &slot, &NodeStartReason::Planned, &KeptMemory::new())
                .await
                .unwrap(),
        );
    }
    let consensus = nodes[0].member.consensus().clone();
    let bootstrapped = async {
        while consensus.newest().await.is_err() || consensus.read(|state| state.roles().members().count()) < all.len() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, bootstrapped).await.expect("the cluster bootstraps");
    nodes
}

/// Stops nodes at once.
#[cfg(feature = "kubernetes")]
async fn stop(nodes: Vec<NodeServices>) {
    let slot: ServiceSlot = Arc::new(RwLock::new(Router::new()));
    let stop = CancellationToken::new();
    stop.cancel();
    let control = ControlSocket::default();
    futures::future::join_all(nodes.into_iter().map(|node| node.run(&stop, &slot, &Lines, &control))).await;
}

#[cfg(feature = "kubernetes")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_of_the_cas_begins_on_any_node() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = bootstrap(&three(dir.path())).await;
    let keys = [1, 2, 3].map(key);
    for (node, key) in nodes.iter().zip(&keys) {
        let consensus = node.member.consensus();
        revoada_kubernetes::put_keys_of(&keys.each_ref().map(NodeKey::id), consensus).await;
        revoada_kubernetes::begin_rotation(key, consensus).await;
    }
    stop(nodes).await;
}

#[cfg(feature = "kubernetes")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_node_that_cannot_decrypt_the_kubernetes_keys_records_it_in_the_history() {
    let dir = tempfile::tempdir().unwrap();
    let slot: ServiceSlot = Arc::new(RwLock::new(Router::new()));
    let all = three(dir.path());
    let nodes = bootstrap(&all).await;
    let consensus = nodes[0].member.consensus().clone();
    revoada_kubernetes::put_keys_of(&[key(2).id()], &consensus).await;
    consensus.newest().await.unwrap();
    stop(nodes).await;

    let left = NodeServices::boot(
        &all[0],
        &slot,
        &NodeStartReason::Recovered("a fire".to_owned()),
        &KeptMemory::new(),
    )
    .await
    .unwrap();
    let consensus = left.member.consensus().clone();
    let forgotten = async {
        while consensus.newest().await.is_err() || revoada_kubernetes::is_locked_out(&consensus, &key(1)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, forgotten).await.expect("the keys are forgotten");
    let history = left.running.admin.history().await.unwrap();
    let reported = history
        .items
        .iter()
        .filter(|item| item.reason.contains("keys of Kubernetes"));
    assert_eq!(reported.count(), 2, "{history:?}");
    stop(vec![left]).await;
}
