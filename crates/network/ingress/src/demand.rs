//! What the certificates and the floating address need from the rest of the ingress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_certificates::{CertificateSettings, CertificateWish};
use revoada_floating::FloatingSettings;
use revoada_rpc::NodeRoster;

use crate::serving::IngressServing;

/// The committed state of the ingress. The default is that of a disabled one.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CommittedIngress {
    /// The settings for certificates, while the ingress is enabled.
    pub certificates: Option<CertificateSettings>,
    /// The settings of the floating address, if there is one.
    pub floating: Option<FloatingSettings>,
    /// The HTTP port of every node.
    pub http_port: u16,
    /// The host names of the HTTPS routes, in lower case.
    pub hosts: BTreeMap<String, CertificateWish>,
    /// The nodes that should serve routes, also those that are down or drained: the trusted ones, but no witness.
    pub nodes: BTreeSet<NodeId>,
    /// Those of them on which the floating address reaches the LoadBalancer Services of Kubernetes; empty if none has it.
    pub preferred_holders: BTreeSet<NodeId>,
}

/// The source of the [`CommittedIngress`].
pub trait IngressDemand: Send + Sync {
    /// Returns it; none unless this node leads and has read the committed state. It is called often, and never blocks.
    fn committed(&self) -> Option<Arc<CommittedIngress>>;
}

/// Forgets a leader's state however its work ends.
pub struct ClearedOnDrop<'a, T>(pub &'a Mutex<Option<T>>);

impl<T> Drop for ClearedOnDrop<'_, T> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

/// The parts of a node that the certificates and the floating address need, beside those of every subsystem.
#[derive(Clone)]
pub struct EdgeParts {
    /// The committed state.
    pub demand: Arc<dyn IngressDemand>,
    /// The nodes of the cluster.
    pub roster: Arc<dyn NodeRoster>,
    /// The ingress of this node.
    pub serving: IngressServing,
}
