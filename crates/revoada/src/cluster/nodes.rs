//! The threads of an embedded cluster's nodes.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use revoada_core::FeatureLevel;
use revoada_core::cluster_file::{ClusterFile, InitialMember};
use revoada_core::declaration::ClusterDeclaration;
use revoada_core::roles::MemberLiveness;
use revoada_core::topology::TopologyStrategy;
use revoada_host::config::{AllowedOrigins, NodeConfig, SeedNodes};
use revoada_host::{ClusterNode, NodeOptions, NodeOutcome, RunningNode};
use revoada_mesh::identity;
use revoada_mesh::log::RaftLogOptions;
use revoada_net::random::random_bytes;
use revoada_store::StoreBackend;
use revoada_store::admin::{NodeStatus, QuorumState};
use revoada_system::durable_file::{self, FileReaders};
use tokio::net::TcpSocket;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::ClusterRuntimeError;
use crate::backends::Bridges;
use crate::faces::NativeFaces;
use crate::system;

/// An embedded node's log is small: many of them may live in one program.
const SEGMENT_BYTES: u32 = 4 << 20;

/// Time for which a node that stores the state is remembered before the status is read again.
const HOLDER_LASTS: Duration = Duration::from_millis(500);

/// The longest wait of a start for the backend. One that is unreachable does not keep a cluster from starting.
const BACKEND_WAIT_MAX: Duration = Duration::from_secs(5);

struct EmbeddedNodeThread {
    name: String,
    running: watch::Receiver<Option<RunningNode>>,
    runtime: Handle,
    join: Option<JoinHandle<NodeOutcome>>,
}

impl EmbeddedNodeThread {
    /// Returns false once it has ended, as that of a removed node does.
    fn is_alive(&self) -> bool {
        self.running.has_changed().is_ok()
    }
}

/// The running nodes. Dropping them stops them and waits.
pub(super) struct EmbeddedNodes {
    threads: parking_lot::Mutex<Vec<EmbeddedNodeThread>>,
    stop: CancellationToken,
    /// A node that stores the state, and the time at which the status showed that.
    holder: parking_lot::Mutex<Option<(Instant, String)>>,
    _temporary: Option<tempfile::TempDir>,
    _reserved_ports: Vec<TcpSocket>,
}

impl EmbeddedNodes {
    pub fn start(
        declaration: &ClusterDeclaration,
        own: Option<Arc<dyn TopologyStrategy>>,
        store: Option<Arc<dyn StoreBackend>>,
        folder: Option<PathBuf>,
        nodes: usize,
    ) -> Result<Self, ClusterRuntimeError> {
        system::install_crypto();
        let unusable = |path: &Path| {
            let path = path.to_owned();
            move |source| ClusterRuntimeError::Folder { path, source }
        };
        let (folder, temporary) = match folder {
            Some(folder) => (folder, None),
            None => {
                let temporary = tempfile::tempdir().map_err(unusable(Path::new("a temporary folder")))?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        durable_file::create_folder(&folder, FileReaders::Everyone).map_err(unusable(&folder))?;
        let own: Vec<_> = own.into_iter().collect();
        let cluster_file_path = folder.join("genesis.json");
        let cluster_file = match fs::read(&cluster_file_path) {
            Ok(bytes) => {
                let cluster_file =
                    ClusterFile::parse_with(&bytes, &own).map_err(|source| ClusterRuntimeError::StoredGenesis {
                        path: folder.clone(),
                        source,
                    })?;
                if cluster_file.declaration() != declaration {
                    return Err(ClusterRuntimeError::OtherCluster {
                        path: folder,
                        asked: declaration.id(),
                        found: cluster_file.declaration().id(),
                    });
                }
                cluster_file
            }
            Err(_) => create_cluster_file(declaration, &folder, nodes)?,
        };
        let reserved: std::io::Result<Vec<_>> = cluster_file
            .initial_members()
            .values()
            .map(|_| reserve_port())
            .collect();
        let reserved = reserved.map_err(unusable(&folder))?;
        let addresses: std::io::Result<Vec<_>> = reserved.iter().map(TcpSocket::local_addr).collect();
        let addresses = addresses.map_err(unusable(&folder))?;
        let seeds: SeedNodes = addresses.iter().copied().collect();
        let stop = CancellationToken::new();
        let started = Self {
            threads: parking_lot::Mutex::default(),
            stop: stop.clone(),
            holder: parking_lot::Mutex::default(),
            _temporary: temporary,
            _reserved_ports: reserved,
        };
        let bridges = Arc::new(Bridges::default());
        for (initial_member, listen) in cluster_file.initial_members().values().zip(addresses) {
            let config = NodeConfig {
                name: initial_member.name.clone(),
                folder: folder.join("nodes").join(&initial_member.name),
                genesis: cluster_file_path.clone(),
                listen,
                advertise: None,
                seeds: seeds.clone(),
                zone: initial_member.zone.clone(),
                rack: initial_member.rack.clone(),
                control: None,
                http: None,
                etcd: None,
                kubernetes: None,
                jobs: None,
                registry: Some(revoada_host::config::RegistryConfig::OFF),
                watchdog: None,
                cors: AllowedOrigins::default(),
                backup: None,
                operator: true,
            };
            let options = NodeOptions {
                config,
                faces: Arc::new(NativeFaces::default()),
                backends: bridges.clone(),
                clock_ms: system::clock(),
                entropy: Arc::new(system::entropy),
                log: RaftLogOptions {
                    segment_bytes: SEGMENT_BYTES,
                    ..RaftLogOptions::default()
                },
                topologies: own.clone(),
                store: store.clone(),
                as_member: None,
            };
            let thread = spawn(options, stop.clone())?;
            started.threads.lock().push(thread);
        }
        Ok(started)
    }

    /// Waits until a node reports that the cluster is bootstrapped and has a leader.
    pub async fn wait_until_bootstrapped(&self, limit: Duration) -> Result<(), ClusterRuntimeError> {
        let deadline = Instant::now() + limit;
        loop {
            let why = match self.call(|node| async move { Ok(node.admin.status().await?) }).await {
                Ok(status) if status.cluster.state == QuorumState::Formed && status.cluster.leader.is_some() => {
                    return Ok(());
                }
                Ok(status) => status.cluster.state.sentence().to_owned(),
                Err(error) => error.to_string(),
            };
            let failed = self.threads.lock().iter_mut().find_map(|thread| {
                let ended = thread.join.as_ref().is_some_and(JoinHandle::is_finished);
                ended.then(|| (thread.name.clone(), thread.join.take()))
            });
            if let Some((node, Some(join))) = failed {
                match join.join() {
                    // The cluster file still names a node that was removed.
                    Ok(NodeOutcome::Removed) => {}
                    Ok(NodeOutcome::NeverBooted(source)) => return Err(ClusterRuntimeError::Boot { node, source }),
                    _ => return Err(ClusterRuntimeError::NotRunning),
                }
            }
            if Instant::now() >= deadline {
                return Err(ClusterRuntimeError::NotFormed {
                    seconds: limit.as_secs(),
                    why,
                });
            }
            // Off any timer of the caller's runtime, which may have none.
            self.pause().await;
        }
    }

    /// Waits until the backend is healthy: the mirror of another system refuses all requests before its first read.
    pub async fn backend_read(&self) {
        let deadline = Instant::now() + BACKEND_WAIT_MAX;
        let is_healthy = |node: RunningNode| async move { Ok(node.store.health().await.is_healthy()) };
        while !self.call(is_healthy).await.unwrap_or(false) && Instant::now() < deadline {
            self.pause().await;
        }
    }

    /// Returns the backend of a running node, of one that stores the state if such a node is known.
    pub fn store(&self) -> Result<Arc<dyn StoreBackend>, ClusterRuntimeError> {
        let holder = self.holder.lock().clone().map(|(_, name)| name);
        let (_, running) = self.running(holder.as_deref()).ok_or(ClusterRuntimeError::NotRunning)?;
        Ok(running.store)
    }

    /// The node of that name, or whichever runs.
    fn running(&self, name: Option<&str>) -> Option<(Handle, RunningNode)> {
        let threads = self.threads.lock();
        let of = |thread: &EmbeddedNodeThread| Some((thread.runtime.clone(), thread.running.borrow().clone()?));
        let named = threads.iter().filter(|thread| name == Some(thread.name.as_str()));
        named
            .chain(threads.iter())
            .filter(|thread| thread.is_alive())
            .find_map(of)
    }

    /// Makes the next call read the status again to find a node that stores the state.
    pub fn forget_holder(&self) {
        self.holder.lock().take();
    }

    /// Returns a node that stores the state: a drained one, or a worker beyond the standbys, could not answer a read.
    async fn holder(&self) -> Option<String> {
        if let Some((since, name)) = &*self.holder.lock()
            && since.elapsed() < HOLDER_LASTS
        {
            return Some(name.clone());
        }
        let (runtime, running) = self.running(None)?;
        let status = runtime.spawn(async move { running.admin.status().await });
        let status = status.await.ok()?.ok()?;
        let holds = |node: &&NodeStatus| node.membership == MemberLiveness::Alive && (node.voter || node.learner);
        let nodes = status.nodes.iter();
        let leader = nodes.clone().find(|node| node.leader);
        let name = leader.into_iter().chain(nodes.filter(holds)).next()?.name.clone();
        *self.holder.lock() = Some((Instant::now(), name.clone()));
        Some(name)
    }

    async fn pause(&self) {
        let of = |thread: &EmbeddedNodeThread| thread.is_alive().then(|| thread.runtime.clone());
        let runtime = self.threads.lock().iter().find_map(of);
        if let Some(runtime) = runtime {
            // The node's thread may have ended, which the next check reports.
            drop(runtime.spawn(tokio::time::sleep(Duration::from_millis(20))).await);
        }
    }

    /// Runs `act` with a running node, on the node's own runtime.
    pub async fn call<T, F>(&self, act: impl FnOnce(RunningNode) -> F) -> Result<T, ClusterRuntimeError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ClusterRuntimeError>> + Send + 'static,
    {
        let holder = self.holder().await;
        let (runtime, running) = self.running(holder.as_deref()).ok_or(ClusterRuntimeError::NotRunning)?;
        runtime
            .spawn(act(running))
            .await
            .map_err(|_| ClusterRuntimeError::NotRunning)?
    }

    /// Stops all and waits, without blocking the caller's runtime.
    pub async fn stop(&self) {
        self.stop.cancel();
        let joins: Vec<_> = self
            .threads
            .lock()
            .iter_mut()
            .filter_map(|thread| thread.join.take())
            .collect();
        let (done, wait) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            for join in joins {
                // A node that panicked has already printed its message.
                drop(join.join());
            }
            done.send(()).unwrap_or_default();
        });
        drop(wait.await);
    }
}

impl Drop for EmbeddedNodes {
    fn drop(&mut self) {
        self.stop.cancel();
        for thread in self.threads.get_mut() {
            if let Some(join) = thread.join.take() {
                // A node that panicked has already printed its message.
                drop(join.join());
            }
        }
    }
}

fn spawn(options: NodeOptions, stop: CancellationToken) -> Result<EmbeddedNodeThread, ClusterRuntimeError> {
    let name = options.config.name.clone();
    let failed = |source| ClusterRuntimeError::Folder {
        path: options.config.folder.clone(),
        source,
    };
    let runtime = system::node_runtime().map_err(failed)?;
    let handle = runtime.handle().clone();
    let guard = handle.enter();
    let node = ClusterNode::prepare(options).map_err(|source| ClusterRuntimeError::Boot {
        node: name.clone(),
        source,
    })?;
    drop(guard);
    let (sender, running) = watch::channel(None);
    let join = std::thread::Builder::new()
        .name(name.clone())
        .spawn(move || {
            runtime.block_on(node.run(stop, move |running| {
                sender.send_replace(Some(running));
            }))
        })
        .map_err(|source| ClusterRuntimeError::Folder {
            path: name.clone().into(),
            source,
        })?;
    Ok(EmbeddedNodeThread {
        name,
        running,
        runtime: handle,
        join: Some(join),
    })
}

/// Creates the keys and the cluster file. That file is written last: without it the folder contains no cluster.
fn create_cluster_file(
    declaration: &ClusterDeclaration,
    folder: &Path,
    nodes: usize,
) -> Result<ClusterFile, ClusterRuntimeError> {
    let unusable = |source| ClusterRuntimeError::Folder {
        path: folder.to_owned(),
        source,
    };
    // A cluster that exists goes on with such a value; a new one would not be what was declared.
    let finding = declaration.not_served().next();
    let ignored = finding.map(|finding| format!("{}: {}: {}", finding.path, finding.message, finding.remedy));
    if let Some(what) = ignored.or_else(|| revoada_host::unserved_content(declaration)) {
        return Err(ClusterRuntimeError::NotServed { what });
    }
    let mut initial_members = Vec::new();
    for number in 1..=nodes {
        let name = format!("node-{number}");
        let node_folder = folder.join("nodes").join(&name);
        durable_file::create_folder(&node_folder, FileReaders::Everyone).map_err(unusable)?;
        let key = identity::load_or_create(&node_folder.join("node.key"), random_bytes)
            .map_err(|error| unusable(std::io::Error::other(error)))?;
        initial_members.push((key.id(), InitialMember::named(name)));
    }
    let cluster_file =
        ClusterFile::validate(declaration.clone(), initial_members, None).map_err(ClusterRuntimeError::Genesis)?;
    let cluster_file = cluster_file.at_level(FeatureLevel::NEWEST);
    let path = folder.join("genesis.json");
    durable_file::write(&path, cluster_file.render().as_bytes(), FileReaders::Everyone).map_err(unusable)?;
    Ok(cluster_file)
}

/// Reserves a free port of loopback for as long as the socket lives. Linux assigns the port to no other socket, and a node can
/// still listen on it, because both sockets have `SO_REUSEADDR` and this one does not listen (socket(7)).
fn reserve_port() -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_is_taken_and_a_node_can_listen_on_it() {
        let reserved = reserve_port().unwrap();
        let address = reserved.local_addr().unwrap();
        assert!(TcpSocket::new_v4().unwrap().bind(address).is_err());
        std::net::TcpListener::bind(address).unwrap();
    }
}
