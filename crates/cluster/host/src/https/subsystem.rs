//! The CA of the HTTPS API as a subsystem. Every node has it, also one that serves no HTTPS.

use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use bytes::Bytes;
use futures::future::BoxFuture;
use revoada_node::SubsystemContext;
use revoada_node::subsystem::{Subsystem, SubsystemRequest};
use revoada_store::ClusterAdmin;
use tokio_util::sync::CancellationToken;

use super::NodeCertificates;
use super::ca_rotation::HttpsKeeper;

pub(crate) struct HttpsSubsystem {
    keeper: Arc<HttpsKeeper>,
    admin: Arc<dyn ClusterAdmin>,
}

impl HttpsSubsystem {
    pub fn new(node: &SubsystemContext<'_>, certificates: Option<Arc<NodeCertificates>>) -> Self {
        Self {
            keeper: HttpsKeeper::new(node, certificates),
            admin: node.admin.clone(),
        }
    }
}

#[async_trait]
impl Subsystem for HttpsSubsystem {
    fn name(&self) -> &'static str {
        "https"
    }

    fn routes(&self) -> Router {
        super::routes::routes(self.keeper.clone(), self.admin.clone())
    }

    fn answer(&self, request: SubsystemRequest, body: &Bytes) -> Option<BoxFuture<'static, Bytes>> {
        (request == SubsystemRequest::Https).then(|| self.keeper.clone().answer_node(body))?
    }

    async fn run(&self, _: CancellationToken) {
        self.keeper.clone().keep().await;
    }
}
