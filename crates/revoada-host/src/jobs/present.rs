//! Starts and stops the jobs of a node.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use futures::future::BoxFuture;
use revoada_attest::NodeId;
use revoada_core::Digest;
use revoada_core::declaration::FaceSpec;
use revoada_core::error::ErrorKind;
use revoada_core::placement::NodeSite;
use revoada_jobs::{
    AgentSettings, HostVolume, JobsService, JobsSettings, LeaderSettings, LoopbackRegistry, NOMAD_PATH, WorkId,
    WorkRoster,
};
use revoada_mesh::transport::{ConnectionHandler, NodeTransport};
use revoada_store::access::AuthenticatedCaller;
use revoada_store::versions::ResourceVersions;
use tokio_util::sync::CancellationToken;

use super::JobsDependencies;
use super::listener::NomadListeners;
use super::roster::MemberRoster;
use crate::boot::BootError;
use crate::config::{JobsConfig, NodeConfig};

/// The jobs of a node whose cluster declares the Nomad API.
pub(crate) struct NodeJobs {
    service: JobsService,
    listeners: Option<NomadListeners>,
}

/// A node, as its agent needs it.
pub(crate) struct AgentPlace<'a> {
    pub config: &'a NodeConfig,
    pub site: NodeSite<'a>,
    /// The digest of its cluster.
    pub cluster: Digest,
    pub region: &'a str,
    /// The address under which other nodes reach it.
    pub address: IpAddr,
    pub transport: Arc<NodeTransport>,
    pub roster: Arc<dyn WorkRoster>,
    pub upstreams: super::MirroredRegistries,
}

impl NodeJobs {
    /// Starts the jobs of a trusted node; none unless its cluster declares the Nomad API.
    pub async fn start(node: JobsDependencies<'_>) -> Result<Option<Self>, BootError> {
        let declaration = node.cluster_file.declaration();
        let (FaceSpec::Nomad { region }, None) = (&declaration.face().spec, &node.options.store) else {
            return Ok(None);
        };
        let listeners = NomadListeners::bind(node.options, node.access.clone(), node.certificates).await?;
        let content = declaration.strategy().content.clone();
        let config = &node.options.config;
        let place = AgentPlace {
            config,
            site: config.site(node.cluster_file.initial_members().get(&node.member.key().id())),
            cluster: node.cluster_file.digest(),
            region,
            address: node.member.address().get().ip(),
            transport: node.member.transport().clone(),
            roster: Arc::new(MemberRoster::new(
                node.member,
                node.cluster_file,
                node.directory,
                node.view,
            )),
            upstreams: Arc::new(move || content.upstream_registries()),
        };
        let leader = LeaderSettings {
            consensus: node.member.consensus().clone(),
            keyspace: node.keyspace,
            access: node.access,
            audit: node.audit,
            region: region.clone(),
            election_timeout: declaration.strategy().consensus.election_timeout,
            clock_ms: node.options.clock_ms.clone(),
            entropy: node.options.entropy.clone(),
            metrics: node.metrics,
            stale: revoada_jobs::StaleReads::default(),
        };
        let mut jobs = Self::start_agent(place, Some(leader)).await?;
        jobs.listeners = Some(listeners);
        let service = jobs.service.clone();
        let is_alive = move |node: &NodeId| service.is_alive(node);
        node.member.untrusted().set_liveness(Some(Arc::new(is_alive)));
        Ok(Some(jobs))
    }

    /// Starts the agent, without Nomad's API. An untrusted node has no `leader`.
    pub async fn start_agent(place: AgentPlace<'_>, leader: Option<LeaderSettings>) -> Result<Self, BootError> {
        let folder = place.config.folder.join(JobsConfig::FOLDER);
        let failed = |source| BootError::Folder {
            verb: "run jobs in",
            path: folder.clone(),
            source,
        };
        let settings = JobsSettings {
            agent: agent_settings(&place, place.transport.id(), &folder).map_err(failed)?,
            transport: place.transport,
            roster: place.roster,
            leader,
        };
        Ok(Self {
            service: Box::pin(JobsService::start(settings)).await.map_err(failed)?,
            listeners: None,
        })
    }

    /// Returns the service, whose links carry the requests of extensions.
    #[cfg(feature = "content")]
    pub fn service(&self) -> &JobsService {
        &self.service
    }

    /// Returns the handler of the protocol `Work`.
    pub fn handler(&self) -> ConnectionHandler {
        self.service.handler()
    }

    /// Returns Nomad's API as routes of the native one.
    pub fn routes(&self) -> Router {
        let service = self.service.clone();
        let answer = tower::service_fn(move |request: Request| {
            let service = service.clone();
            async move {
                Ok(match request.extensions().get::<AuthenticatedCaller>().cloned() {
                    Some(caller) => Box::pin(service.answer(&caller, request)).await,
                    None => revoada_jobs::nomad_refusal(ErrorKind::Unauthenticated, ""),
                })
            }
        });
        Router::new().nest_service(NOMAD_PATH, answer)
    }

    /// Returns `versions` with backends that run the Pods which are applied to them.
    pub fn running_resources_of(&self, versions: Arc<dyn ResourceVersions>) -> Arc<dyn ResourceVersions> {
        self.service.running_resources_of(versions)
    }

    /// Returns the task of the jobs. Its listeners end with `stop`.
    pub fn run(&mut self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let (service, listeners) = (self.service.clone(), self.listeners.take());
        Box::pin(async move {
            let listen = async {
                if let Some(listeners) = listeners {
                    listeners.serve(&service, stop).await;
                }
            };
            futures::join!(service.run(), listen);
        })
    }

    /// Ends the agent. Its tasks run on for the node's next start, unless the node `has_left` the cluster.
    pub async fn stop(self, has_left: bool) {
        self.service.stop(has_left).await;
    }
}

fn agent_settings(place: &AgentPlace<'_>, node: NodeId, folder: &Path) -> io::Result<AgentSettings> {
    let (config, jobs) = (place.config, place.config.jobs.clone().unwrap_or_default());
    let mut meta = jobs.meta;
    for (name, value) in [("zone", place.site.zone), ("rack", place.site.rack)] {
        if let Some(value) = value {
            meta.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    let volumes = jobs.volumes.into_iter().map(|(name, volume)| {
        let volume = HostVolume {
            path: std::path::absolute(&volume.path)?.to_string_lossy().into_owned(),
            read_only: volume.read_only,
            shared: volume.shared,
        };
        Ok((name, volume))
    });
    let registry = config.registry.clone().unwrap_or_default().address();
    let registry = registry
        .filter(|_| cfg!(feature = "content"))
        .map(|address| LoopbackRegistry {
            port: address.port(),
            cluster: place.cluster.to_string(),
            upstreams: place.upstreams.clone(),
        });
    Ok(AgentSettings {
        node: WorkId::of_bytes(node.as_bytes()),
        name: config.name.clone(),
        region: place.region.to_owned(),
        folder: std::path::absolute(folder)?,
        program: own_program()?,
        address: jobs.address.unwrap_or(place.address),
        datacenter: jobs.datacenter.unwrap_or_else(|| "dc1".to_owned()),
        pool: jobs.pool.unwrap_or_else(|| "default".to_owned()),
        class: jobs.class.unwrap_or_default(),
        meta,
        volumes: volumes.collect::<io::Result<_>>()?,
        cpu_mhz: jobs.cpu_mhz,
        memory_mb: jobs.memory_mb,
        engine: jobs.engine,
        registry,
        watchdog: config.watchdog.clone(),
        peers: Arc::new(|_| Box::pin(async { Err(io::ErrorKind::NotConnected.into()) })),
    })
}

/// Returns the path of this program. After an upgrade has replaced the file, that is the new one (proc(5), `exe`).
fn own_program() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let replaced = path
        .to_str()
        .and_then(|path| path.strip_suffix(" (deleted)"))
        .map(PathBuf::from);
    Ok(replaced.unwrap_or(path))
}
