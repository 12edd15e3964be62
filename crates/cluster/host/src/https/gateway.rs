//! The way from the port of the HTTPS API to Kubernetes, for its users.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::net::TcpStream;

/// Serves a connection to its end if it is for Kubernetes, and returns any other one unread.
type ConnectionDiversion = Arc<dyn Fn(TcpStream) -> BoxFuture<'static, Option<TcpStream>> + Send + Sync>;

/// Holds the proxy of the node's Kubernetes. It is empty on a node without one.
#[derive(Clone, Default)]
pub(crate) struct KubernetesGateway(pub Option<ConnectionDiversion>);

impl KubernetesGateway {
    /// Forwards a user's connection to Kubernetes until it ends. Returns any other connection unread.
    pub async fn divert(&self, stream: TcpStream) -> Option<TcpStream> {
        match &self.0 {
            Some(proxy) => proxy(stream).await,
            None => Some(stream),
        }
    }
}
