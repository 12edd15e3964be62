//! Starts the content and the registry of a trusted node.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use futures::future::BoxFuture;
use revoada_content::{ContentService, ContentSettings};
use revoada_mesh::transport::{ConnectionHandler, NodeConnection};
use revoada_registry::{ImageRegistry, RegistrySettings};
use tokio_util::sync::CancellationToken;

use super::needs::DeclaredImages;
use super::peers::MemberPeers;
use super::{CONTENT_FOLDER, ContentSurroundings, listener};
use crate::boot::BootError;
use crate::listen::ListenerOrigins;

/// The content and the registry of a trusted node.
#[derive(Clone)]
pub(crate) struct NodeContent {
    service: ContentService,
    registry: ImageRegistry,
    /// The address of the registry, unless that is off.
    address: Option<SocketAddr>,
    origins: ListenerOrigins,
}

impl NodeContent {
    /// Opens the node's blobs. A member in the sense of etcd has none.
    pub async fn start(node: ContentSurroundings<'_>) -> Result<Option<Self>, BootError> {
        if node.options.as_member.is_some() {
            return Ok(None);
        }
        let (config, consensus) = (&node.options.config, node.member.consensus().clone());
        let folder = config.folder.join(CONTENT_FOLDER);
        let settings = ContentSettings {
            folder: folder.clone(),
            strategy: node.genesis.declaration().strategy().content.clone(),
            keyspace: node.keyspace.clone(),
            peers: Arc::new(MemberPeers::new(node.member, node.view.clone())),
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
        let registry = ImageRegistry::new(RegistrySettings {
            content: service.clone(),
            access: node.access,
            audit: node.audit,
        });
        Ok(Some(Self {
            service,
            registry,
            address: config.registry.clone().unwrap_or_default().address(),
            origins: ListenerOrigins::of(node.options),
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

    /// Returns the routes of the native API for files.
    pub fn routes(&self) -> Router {
        self.service.routes()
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
            tokio::time::sleep(listener::LEVEL_LOOK_EVERY).await;
        }
        let registry = self.registry.clone();
        let answer: listener::RegistryHandler = Arc::new(move |client, request| {
            let registry = registry.clone();
            Box::pin(async move { registry.answer(client, request).await })
        });
        listener::serve(address, &self.origins, answer, stop).await;
    }
}
