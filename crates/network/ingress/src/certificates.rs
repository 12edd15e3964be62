//! The certificates of the ingress as a subsystem: the leader gets them, and every serving node fetches them from the leader.
//!
//! Rejected: reading them from each node's own state. Most workers receive no log, and the leader has to know that every ingress
//! has a challenge before it tells the CA.

mod delivery;
mod leader;
mod local_ca;
mod secrets;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_certificates::{CertificatesStatus, TlsSecret};
use revoada_core::error::ErrorKind;
use revoada_mesh::keyspace::WallClock;
use revoada_mesh::membership::GossipView;
use revoada_net::proxy_settings::ProxySettings;
use revoada_node::SubsystemContext;
use revoada_node::leadership::Leadership;
use revoada_node::subsystem::{LeaderRefusal, Subsystem};
use revoada_rpc::NodeRpc;
use revoada_store::{HealthCheck, Keyspace, StoreBackend};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::leader::IssuerTerm;
pub(crate) use self::secrets::refuse_wrong_key;
use crate::demand::EdgeParts;

const NAME: &str = "certificates";
/// The interval at which a node looks whether the leader, the routes or its ingress have changed.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// The certificates of the ingress, on a trusted node. Cloning it is cheap.
#[derive(Clone)]
pub struct IngressCertificates(Arc<CertificatesNode>);

struct CertificatesNode {
    parts: EdgeParts,
    /// The resources with the TLS Secrets; none if Kubernetes has those.
    resources: Option<Arc<dyn StoreBackend>>,
    /// The TLS Secrets of Kubernetes, while the leader follows them.
    kubernetes_secrets: watch::Sender<Option<Vec<TlsSecret>>>,
    rpc: NodeRpc,
    keyspace: Arc<dyn Keyspace>,
    leadership: Leadership,
    gossip: watch::Receiver<GossipView>,
    clock_ms: WallClock,
    proxies: ProxySettings,
    /// The issuer, while this node leads.
    term: Mutex<Option<Arc<IssuerTerm>>>,
    /// The last warning from the leader, while this node serves.
    warning: Mutex<Option<String>>,
}

impl IngressCertificates {
    /// Makes it, and answers the calls of other nodes from now on. The TLS Secrets are among the `resources`.
    /// Without those they come from Kubernetes.
    pub fn new(node: &SubsystemContext<'_>, parts: EdgeParts, resources: Option<Arc<dyn StoreBackend>>) -> Self {
        let node = Arc::new(CertificatesNode {
            parts,
            resources,
            kubernetes_secrets: watch::Sender::default(),
            rpc: node.rpc.clone(),
            keyspace: node.keyspace.clone(),
            leadership: node.leadership.clone(),
            gossip: node.view.clone(),
            clock_ms: node.clock_ms.clone(),
            proxies: node.proxies.clone(),
            term: Mutex::default(),
            warning: Mutex::default(),
        });
        delivery::answer_nodes(&node);
        Self(node)
    }

    /// Replaces the TLS Secrets of Kubernetes. None says that they are not known: a running issuer keeps the last ones, and the
    /// next issuer waits.
    pub(crate) fn set_kubernetes_secrets(&self, secrets: Option<Vec<TlsSecret>>) {
        self.0.kubernetes_secrets.send_if_modified(|known| {
            let is_new = *known != secrets;
            *known = secrets;
            is_new
        });
    }

    /// Returns the state of the certificates. It is empty unless this node leads, and has read the records.
    pub fn status(&self) -> CertificatesStatus {
        self.0.term().map(|term| term.issuer.status()).unwrap_or_default()
    }

    /// On the leader, ends the pause after a failed order for a host.
    ///
    /// # Errors
    /// No HTTPS route has this host, or this node does not lead.
    pub async fn retry(&self, host: &str) -> Result<(), LeaderRefusal> {
        let unavailable = |why: &str| LeaderRefusal::new(ErrorKind::Unavailable, why);
        let committed = self.0.parts.demand.committed();
        if committed.is_some_and(|committed| !committed.hosts.contains_key(host)) {
            let why = format!("no HTTPS route has the host {host:.260?}; `revoada ingress` lists the routes");
            return Err(LeaderRefusal::new(ErrorKind::NotFound, why));
        }
        let term = self
            .0
            .term()
            .ok_or_else(|| unavailable("the leader has not read the certificates yet"))?;
        term.issuer
            .retry(host)
            .await
            .map_err(|stopped| unavailable(&stopped.reason))
    }
}

impl CertificatesNode {
    fn term(&self) -> Option<Arc<IssuerTerm>> {
        self.term.lock().clone()
    }
}

#[async_trait]
impl Subsystem for IngressCertificates {
    fn name(&self) -> &'static str {
        NAME
    }

    fn health(&self, _: u64) -> Vec<HealthCheck> {
        let warning = match self.0.term() {
            Some(term) => term.issuer.published().borrow().warning.clone(),
            None => self.0.warning.lock().clone(),
        };
        // A failing check would stop rolling restarts, which cannot help.
        Vec::from_iter(warning.map(|warning| HealthCheck::warning(NAME, &warning)))
    }

    async fn note_forced_removal(&self, node: NodeId) {
        self.0.record_exposure(node).await;
    }

    async fn run(&self, _: CancellationToken) {
        tokio::join!(self.0.issue_while_leading(), self.0.fetch_while_serving());
    }
}
