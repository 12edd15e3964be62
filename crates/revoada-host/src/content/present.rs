//! Starts the content and the registry of a trusted node.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use futures::future::BoxFuture;
use revoada_content::{ContentService, ContentSettings};
use revoada_core::Digest;
use revoada_mesh::transport::{ConnectionHandler, NodeConnection};
use revoada_registry::{ImageRegistry, RegistrySettings};
use tokio_util::sync::CancellationToken;

use super::containerd::KubeletRuntime;
use super::needs::DeclaredImages;
use super::peers::MemberPeers;
use super::{CONTENT_FOLDER, ContentDependencies, listener, login};
use crate::boot::BootError;
use crate::listen::ListenerOrigins;

/// The content and the registry of a trusted node.
#[derive(Clone)]
pub(crate) struct NodeContent {
    service: ContentService,
    registry: ImageRegistry,
    /// The address of the registry, unless that is off.
    address: Option<SocketAddr>,
    cluster: Digest,
    origins: ListenerOrigins,
    runtime: Option<KubeletRuntime>,
}

impl NodeContent {
    /// Opens the node's blobs. A member in the sense of etcd has none.
    pub async fn start(node: ContentDependencies<'_>) -> Result<Option<Self>, BootError> {
        if node.options.as_member.is_some() {
            return Ok(None);
        }
        let (config, consensus) = (&node.options.config, node.member.consensus().clone());
        let folder = config.folder.join(CONTENT_FOLDER);
        let site = config.site(node.cluster_file.initial_members().get(&node.member.transport().id()));
        let settings = ContentSettings {
            folder: folder.clone(),
            strategy: node.cluster_file.declaration().strategy().content.clone(),
            keyspace: node.keyspace.clone(),
            peers: Arc::new(MemberPeers::new(
                node.member,
                node.view.clone(),
                site.zone.unwrap_or_default(),
                revoada_node::member::judgement(node.cluster_file).warm_up(),
            )),
            needs: Arc::new(DeclaredImages::new(&node)),
            feature_level: Arc::new(move || consensus.read(|state| state.feature_level())),
            clock_ms: node.options.clock_ms.clone(),
        };
        let service = Box::pin(ContentService::start(settings))
            .await
            .map_err(|error| BootError::Folder {
                verb: "store content in",
                path: folder,
                source: io::Error::other(error),
            })?;
        let runtime = KubeletRuntime::of(&node);
        let registry = ImageRegistry::new(RegistrySettings {
            content: service.clone(),
            access: node.access,
            audit: node.audit,
        });
        Ok(Some(Self {
            service,
            registry,
            address: config.registry.clone().unwrap_or_default().address(),
            cluster: node.cluster_file.digest(),
            origins: node.options.listener_origins(),
            runtime,
        }))
    }

    /// Returns the blobs and records.
    pub fn service(&self) -> &ContentService {
        &self.service
    }

    /// Returns the handler of the protocol `Content`.
    pub fn handler(&self) -> ConnectionHandler {
        let service = self.service.clone();
        Arc::new(move |NodeConnection { peer, frames, .. }| {
            let service = service.clone();
            Box::pin(async move { service.serve(peer, Box::new(frames)).await })
        })
    }

    /// Gives untrusted nodes the images of their work.
    #[cfg(feature = "jobs")]
    pub fn serve_work(&self, jobs: &revoada_jobs::JobsService) {
        let registry = super::untrusted::WorkRegistry {
            content: self.service.clone(),
            registry: self.registry.clone(),
            jobs: jobs.clone(),
            upstreams: self.service.strategy().upstream_registries(),
        };
        registry.register();
    }

    /// Returns the routes of the native API for files, and for logins to the registry.
    pub fn routes(&self) -> Router {
        let login = login::routes(
            self.registry.engine_logins().clone(),
            self.address.map(|address| address.port()),
        );
        self.service.routes().merge(login)
    }

    /// Returns the task of the content. Its listener ends with `stop`.
    pub fn run(&self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let content = self.clone();
        Box::pin(async move {
            futures::join!(content.service.run(), content.registry.run(), content.listen(stop));
        })
    }

    /// Serves the registry. A cluster whose upgrade is not finished opens no new port.
    async fn listen(&self, stop: CancellationToken) {
        let Some(address) = self.address else { return };
        while self.service.require_level().await.is_err() {
            tokio::time::sleep(listener::LEVEL_POLL_INTERVAL).await;
        }
        let registry = self.registry.clone();
        let answer: listener::RegistryHandler = Arc::new(move |client, request| {
            let registry = registry.clone();
            Box::pin(async move {
                match login::challenge_of(&request) {
                    Some(challenge) => login::prove(registry.engine_logins(), address.port(), &challenge).await,
                    None => registry.answer(client, request).await,
                }
            })
        });
        let configure = async {
            if let Some(runtime) = self.runtime.clone() {
                runtime.configure(address.port()).await;
            }
        };
        futures::join!(
            listener::serve(address, self.cluster, &self.origins, answer, stop),
            configure
        );
    }
}
