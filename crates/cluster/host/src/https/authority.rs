//! The cluster's CA as the log stores it, and its changes. Certificates and keys are in PEM.

use std::collections::BTreeSet;

use revoada_attest::{NodeId, NodeKey};
use revoada_core::limits;
use revoada_core::timestamp::milliseconds;
use revoada_net::tls;
use revoada_node::sealed_secret::SealedSecret;
use serde::{Deserialize, Serialize};

use super::HttpsCertificateError;
use super::issuer::{CertificateSigner, new_key};

/// The public part of the CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HttpsAuthority {
    pub certificate: String,
    /// The SHA-256 of the certificate in DER, in lower-case hex.
    pub sha256: String,
    pub valid_until_ms: u64,
    /// The CAs before it, the newest first.
    pub former: Vec<FormerHttpsAuthority>,
}

impl HttpsAuthority {
    /// Returns true if `pem` is the certificate of this CA or of a former one.
    pub fn is_or_succeeds(&self, pem: &[u8]) -> bool {
        pem == self.certificate.as_bytes() || self.former.iter().any(|former| pem == former.certificate.as_bytes())
    }
}

/// A CA that was replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FormerHttpsAuthority {
    pub certificate: String,
    /// The certificate that it has signed for the next CA.
    pub successor: String,
}

/// The last rotation that an operator has requested.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RequestedHttpsRotation {
    /// The SHA-256 of the CA that it created, which identifies it.
    pub id: String,
    /// The members at that time. Each replaces its own certificate once; a node that joins later keeps its own.
    pub nodes: BTreeSet<NodeId>,
}

/// The CA with its key, which is sealed to every member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredHttpsAuthority {
    pub public: HttpsAuthority,
    pub key: SealedSecret,
    pub rotation: RequestedHttpsRotation,
}

/// A change of the CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HttpsAuthorityChange {
    /// There is no CA.
    Create,
    /// No voter can open the key, so it signs no successor.
    Lost,
    /// Nodes have joined, and need the key.
    Share,
    /// A node that had the key was removed.
    Exposed,
    /// It expires soon.
    Expiring,
    /// An operator has requested a rotation.
    Requested,
}

impl HttpsAuthorityChange {
    /// Returns the line for the log; none if the CA stays.
    pub const fn event(self) -> Option<&'static str> {
        Some(match self {
            Self::Share => return None,
            Self::Create => "created the CA of the HTTPS API",
            Self::Lost => {
                "created a new CA for the HTTPS API: no voter had the previous one, and users must log in again"
            }
            Self::Exposed => "replaced the CA of the HTTPS API: a node that had its key was removed",
            Self::Expiring => "replaced the CA of the HTTPS API: it expires soon",
            Self::Requested => "replaced the CA of the HTTPS API, at an operator's request",
        })
    }
}

impl StoredHttpsAuthority {
    /// Returns the change that these members and this time require.
    pub fn due(&self, members: &BTreeSet<NodeId>, now_ms: u64) -> Option<HttpsAuthorityChange> {
        let soon_ms = now_ms + milliseconds(limits::HTTPS_CA_ROTATE_BEFORE);
        if !self.key.holders().is_subset(members) {
            Some(HttpsAuthorityChange::Exposed)
        } else if self.public.valid_until_ms < soon_ms {
            Some(HttpsAuthorityChange::Expiring)
        } else {
            (!self.key.is_for(members)).then_some(HttpsAuthorityChange::Share)
        }
    }

    /// Returns the record after a change that the node with the key `me` makes. `present` is none if it is lost.
    pub fn changed(
        present: Option<Self>,
        change: HttpsAuthorityChange,
        me: &NodeKey,
        members: &BTreeSet<NodeId>,
        now_ms: u64,
    ) -> Result<Self, HttpsCertificateError> {
        let present = match present {
            Some(mut present) if change == HttpsAuthorityChange::Share => {
                present.key.share(me, members)?;
                return Ok(present);
            }
            other => other,
        };
        let (key, valid_until_ms) = (new_key()?, now_ms + milliseconds(limits::HTTPS_CA_VALID));
        let signer = CertificateSigner::of_cluster(&key, valid_until_ms)?;
        let certificate = signer.certify(&signer)?;
        let sha256 = tls::fingerprint(&tls::certificates_in(&certificate)?[0]);
        let (mut former, mut rotation) = (Vec::new(), RequestedHttpsRotation::default());
        if let Some(present) = present {
            let successor = present.signer(me)?.certify(&signer)?;
            let certificate = present.public.certificate;
            (former, rotation) = (present.public.former, present.rotation);
            former.insert(0, FormerHttpsAuthority { certificate, successor });
            former.truncate(limits::HTTPS_FORMER_CAS_MAX);
        }
        if change == HttpsAuthorityChange::Requested {
            rotation = RequestedHttpsRotation {
                id: sha256.clone(),
                nodes: members.clone(),
            };
        }
        Ok(Self {
            public: HttpsAuthority {
                certificate,
                sha256,
                valid_until_ms,
                former,
            },
            key: SealedSecret::seal(&key, members)?,
            rotation,
        })
    }

    /// Opens the CA's key.
    pub fn signer(&self, me: &NodeKey) -> Result<CertificateSigner, HttpsCertificateError> {
        let key: String = self.key.open(me)?;
        Ok(CertificateSigner::of_cluster(&key, self.public.valid_until_ms)?)
    }

    /// Returns only the parts that concern this node.
    pub fn for_node(&self, node: NodeId) -> Self {
        Self {
            public: self.public.clone(),
            key: self.key.for_node(node),
            rotation: RequestedHttpsRotation {
                id: self.rotation.id.clone(),
                nodes: self.rotation.nodes.get(&node).copied().into_iter().collect(),
            },
        }
    }
}
