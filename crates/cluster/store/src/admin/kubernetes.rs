//! Requests and answers about a cluster's Kubernetes, and their paths.
//!
//! A client sends them to a node and needs no Kubernetes itself, so they are apart from the code that answers.

use serde::{Deserialize, Serialize};

/// Path at which a kubeconfig is requested.
pub const KUBECONFIG_PATH: &str = "/v1/kubernetes/kubeconfig";
/// Path at which the kubeconfig of a user is requested. Root and `operator` get `not-found` unless they name a user.
pub const USER_KUBECONFIG_PATH: &str = "/v1/kubernetes/user-kubeconfig";
/// Path at which such a kubeconfig is checked, by its `tls-server-name` as the parameter `name`. The answer is a
/// [`CertsStatus`], or `conflict` if the credential behind it was removed.
pub const KUBECONFIG_CREDENTIAL_PATH: &str = "/v1/kubernetes/credential";
/// Path of the nodes: `NODE/open` below it makes a drained node schedulable again.
pub const KUBERNETES_NODES_PATH: &str = "/v1/kubernetes/nodes";
/// Path at which the CAs are listed (`GET`) and rotated (`POST`).
pub const CERTS_PATH: &str = "/v1/kubernetes/certs";
/// Path of the request that a node leaves the shared address of the Kubernetes API to the other nodes of its machine.
pub const KUBERNETES_ASIDE_PATH: &str = "/v1/kubernetes/aside";

/// Parameters of a kubeconfig.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KubeconfigWanted {
    /// The user's name.
    pub user: String,
    /// The group that the user is in; `system:masters` may do everything.
    pub group: String,
    /// Duration of its validity, in seconds.
    pub valid_s: u64,
    /// The kubeconfig is for a machine outside of the cluster.
    #[serde(default)]
    pub outside: bool,
}

/// Parameters of the kubeconfig of one of the cluster's users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserKubeconfigWanted {
    /// The user; none for the caller. Only administrators may name another one.
    #[serde(default)]
    pub user: Option<String>,
    /// Duration of its validity, in seconds.
    pub valid_s: u64,
    /// The kubeconfig names the host of `face.outside`.
    #[serde(default)]
    pub outside: bool,
}

/// Parameters of a rotation of the CAs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertsWanted {
    /// Duration of each half of the rotation, in seconds.
    pub overlap_s: u64,
}

/// The CAs of the cluster's Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertsStatus {
    /// All trusted CAs.
    pub authorities: Vec<AuthorityStatus>,
    /// The rotation in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<CertsChange>,
}

/// One CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityStatus {
    /// Its name.
    pub name: String,
    /// The CA signs certificates. One that does not is the next or the former one of a rotation.
    pub signs: bool,
    /// End of its validity, in RFC 3339.
    pub valid_until: String,
    /// The SHA-256 of its certificate, in hexadecimal digits.
    pub sha256: String,
}

/// Progress of a rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertsChange {
    /// The next step, in words.
    pub next: String,
    /// All API servers trust the next CAs, so a kubeconfig that is created from now on outlasts the rotation.
    pub is_known: bool,
    /// Time of the next step, in RFC 3339.
    pub due: String,
    /// Components that have to restart before the next step, as `NODE/COMPONENT`.
    pub waits_for: Vec<String>,
}

impl CertsChange {
    /// The next step in the first half of a rotation.
    pub const NEXT_SIGN: &str = "the next CAs sign";
    /// The next step in its second half. Commands recognize it by its first two words.
    pub const FORMER_DISTRUSTED: &str = "the former CAs are no longer trusted";

    /// Returns true in the second half of a rotation.
    pub fn is_signed_by_next(&self) -> bool {
        self.next.starts_with("the former")
    }
}

/// The Pods that are left on a node that is being drained.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodsLeft {
    /// Pods that still have to leave, as `NAMESPACE/NAME: REASON`.
    pub pods: Vec<String>,
}
