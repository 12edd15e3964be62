//! The root keys of the cluster's Kubernetes: two CAs, and the key that signs the tokens of service accounts.
//!
//! The first leader creates them, and all control-plane nodes use the same ones. They are stored in the cluster's log,
//! sealed to the nodes that may have to use them: the voters, and those that may replace a voter at any moment, so that
//! a promotion waits for nobody. Each node issues its own certificates with them. Those are valid for weeks, and never
//! leave the node.

#[cfg(test)]
mod pinned;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData, SerialNumber,
};
use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_core::timestamp::milliseconds;
use revoada_net::tls;
use revoada_node::sealed_secret::SealError;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use serde::{Deserialize, Serialize};

/// Time before its issue from which on a certificate is valid, because clocks differ.
pub(super) const GRACE: Duration = Duration::from_secs(86_400);

/// The group of administrators.
pub(super) const ADMINISTRATORS: &str = "system:masters";
/// The group of kubelets.
pub(super) const NODES: &str = "system:nodes";

/// Returns the user of a node's kubelet. Upstream lets it read and write only objects that concern its own node.
pub(super) fn user_of_node(name: &str) -> String {
    format!("system:node:{name}")
}

/// Keys could not be created, sealed or opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeysError {
    /// A key or a certificate cannot be created.
    #[error("cannot create a certificate")]
    Certificate(#[from] rcgen::Error),
    /// Nothing can be sealed to the key of this node.
    #[error("cannot encrypt the Kubernetes keys for {}", node.short())]
    Unsealable {
        /// The node.
        node: NodeId,
    },
    /// No leader has created them yet.
    #[error("the Kubernetes keys do not exist yet: the first leader creates them")]
    NotMade,
    /// They are sealed to other nodes only.
    #[error("this node cannot read the Kubernetes keys: ask a voter or a standby")]
    NotForMe,
    /// A rotation is in progress already.
    #[error(
        "a rotation of the CAs is already in progress, with the same or a shorter overlap: see `revoada certs status`"
    )]
    Changing,
    /// They are sealed to this node, and cannot be decrypted.
    #[error("cannot decrypt the Kubernetes keys: they are damaged")]
    Damaged,
}

impl From<SealError> for KeysError {
    fn from(error: SealError) -> Self {
        match error {
            SealError::Unsealable { node } => Self::Unsealable { node },
            SealError::NotForMe => Self::NotForMe,
            SealError::Damaged => Self::Damaged,
        }
    }
}

/// The root keys, with a second set that is also trusted during a rotation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KubernetesKeys {
    /// The set that signs.
    #[serde(flatten)]
    pub signers: KubernetesKeySet,
    /// The rotation in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<KeyRotation>,
    /// Time of the last change, in milliseconds since 1970. It identifies the keys that something was made with.
    #[serde(default)]
    pub changed_ms: u64,
}

/// A rotation of the keys. In its first half, the next ones are trusted and sign nothing, so that all components can
/// learn of them; in the second half they sign, and the former ones are still trusted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyRotation {
    /// The set that does not sign now.
    pub others: KubernetesKeySet,
    /// The rotation is in its second half, in which the next set signs.
    pub is_signed_by_next: bool,
    /// Duration of each half, in milliseconds.
    pub half_ms: u64,
}

/// One set of root keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KubernetesKeySet {
    /// CA for servers, components and users.
    pub cluster: CertificateAuthority,
    /// CA by which the servers of API extensions recognise API servers.
    pub front_proxy: CertificateAuthority,
    /// Private key that signs the tokens of service accounts, in PEM.
    pub accounts: String,
}

/// The validity of a CA. It is stored as an array of its two fields.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub(crate) struct AuthorityValidity {
    /// The time of its creation, in milliseconds since 1970.
    pub from_ms: u64,
    /// Its end, in milliseconds since 1970.
    pub until_ms: u64,
}

impl From<(u64, u64)> for AuthorityValidity {
    fn from((from_ms, until_ms): (u64, u64)) -> Self {
        Self { from_ms, until_ms }
    }
}

impl From<AuthorityValidity> for (u64, u64) {
    fn from(validity: AuthorityValidity) -> Self {
        (validity.from_ms, validity.until_ms)
    }
}

/// A CA: its certificate and its private key, in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CertificateAuthority {
    /// Its name.
    pub name: String,
    /// Its validity.
    #[serde(default)]
    pub valid_ms: AuthorityValidity,
    /// Its certificate, which is public.
    pub cert: String,
    key: String,
}

/// The subject of a certificate.
#[derive(Debug, Clone, Default)]
pub(crate) struct CertificateSubject {
    /// The user's name.
    pub user: String,
    /// The group that the user is in, if any.
    pub group: Option<String>,
    /// The names and addresses of a server; a client has none.
    pub hosts: Vec<String>,
}

impl KubernetesKeys {
    /// Creates new root keys.
    pub fn mint(now: SystemTime) -> Result<Self, KeysError> {
        Ok(Self {
            signers: KubernetesKeySet::mint(now)?,
            change: None,
            changed_ms: since_1970_ms(now),
        })
    }

    /// Begins a rotation, each half of which lasts for `half`, or shortens the halves of the present one.
    pub fn begin_change(&mut self, half: Duration, now: SystemTime) -> Result<(), KeysError> {
        let half_ms = milliseconds(half);
        if let Some(change) = &mut self.change {
            if change.half_ms <= half_ms {
                return Err(KeysError::Changing);
            }
            change.half_ms = half_ms;
            return Ok(());
        }
        self.change = Some(KeyRotation {
            others: KubernetesKeySet::mint(now)?,
            is_signed_by_next: false,
            half_ms,
        });
        self.changed_ms = since_1970_ms(now).max(self.changed_ms + 1);
        Ok(())
    }

    /// Returns the time of the next step of a rotation, in milliseconds since 1970.
    pub fn due_ms(&self) -> Option<u64> {
        let half_ms = self.change.as_ref()?.half_ms;
        Some(self.changed_ms.saturating_add(half_ms))
    }

    /// Executes the next step of a rotation.
    pub fn advance_change(&mut self, now: SystemTime) {
        self.change = self.change.take().and_then(|change| {
            let next = !change.is_signed_by_next;
            next.then(|| KeyRotation {
                others: std::mem::replace(&mut self.signers, change.others),
                is_signed_by_next: true,
                half_ms: change.half_ms,
            })
        });
        self.changed_ms = since_1970_ms(now).max(self.changed_ms + 1);
    }

    /// Returns all trusted sets, the one that signs first.
    pub fn trusted(&self) -> impl Iterator<Item = &KubernetesKeySet> {
        std::iter::once(&self.signers).chain(self.change.as_ref().map(|change| &change.others))
    }

    /// Returns the CA that signs the certificates of API servers: the former one for as long as it is trusted, because
    /// clients may know no other.
    pub fn for_servers(&self) -> &CertificateAuthority {
        let former = self.change.as_ref().filter(|change| change.is_signed_by_next);
        &former.map_or(&self.signers, |change| &change.others).cluster
    }

    /// Returns the certificates of all trusted CAs for servers, components and users, in PEM.
    pub fn authorities(&self) -> String {
        self.trusted().map(|signers| signers.cluster.cert.as_str()).collect()
    }

    /// Returns the certificates of all trusted CAs of the front proxy, in PEM.
    pub fn front_proxies(&self) -> String {
        self.trusted()
            .map(|signers| signers.front_proxy.cert.as_str())
            .collect()
    }

    /// Returns the public keys that verify the tokens of service accounts, in PEM.
    pub fn accounts_public(&self) -> Result<String, KeysError> {
        let public = |signers: &KubernetesKeySet| Ok(KeyPair::from_pem(&signers.accounts)?.public_key_pem());
        self.trusted().map(public).collect()
    }
}

impl KubernetesKeySet {
    fn mint(now: SystemTime) -> Result<Self, KeysError> {
        Ok(Self {
            cluster: CertificateAuthority::mint("kubernetes", now)?,
            front_proxy: CertificateAuthority::mint("kubernetes-front-proxy", now)?,
            accounts: revoada_net::tls::generate_key()?.serialize_pem(),
        })
    }
}

/// Returns true if a client's certificate is valid now and was signed by one of the first `count` of these CAs. Both
/// are in PEM.
pub(super) fn is_certified(pem: &str, authorities: &str, count: usize, now: SystemTime) -> bool {
    let judged = || {
        let mut authorities = tls::certificates_in(authorities).ok()?;
        authorities.truncate(count);
        let provider = Arc::new(revoada_net::tls::ring_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(tls::roots(authorities).ok()?, provider);
        let shown = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
        let now = UnixTime::since_unix_epoch(now.duration_since(SystemTime::UNIX_EPOCH).ok()?);
        clients.build().ok()?.verify_client_cert(&shown, &[], now).ok()
    };
    judged().is_some()
}

/// Splits a PEM text into its certificates.
fn certificates(pem: &str) -> BTreeSet<&str> {
    let certificates = pem.split("-----END CERTIFICATE-----").map(str::trim);
    certificates.filter(|certificate| !certificate.is_empty()).collect()
}

/// Returns true if none of the CAs in `stored` is among the cluster's, which are in `now`.
pub(super) fn is_foreign(stored: &str, now: &str) -> bool {
    certificates(stored).is_disjoint(&certificates(now))
}

fn since_1970_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    milliseconds(since)
}

impl CertificateAuthority {
    fn mint(name: &str, now: SystemTime) -> Result<Self, KeysError> {
        let mut parameters = Self::parameters(name);
        // The leader's clock may be ahead, and nothing can replace a CA that is not valid yet.
        parameters.not_before = SystemTime::UNIX_EPOCH.into();
        parameters.not_after = (now + limits::KUBERNETES_CA_VALID).into();
        let key = revoada_net::tls::generate_key()?;
        Ok(Self {
            name: name.to_owned(),
            valid_ms: AuthorityValidity {
                from_ms: since_1970_ms(now),
                until_ms: since_1970_ms(now + limits::KUBERNETES_CA_VALID),
            },
            cert: parameters.self_signed(&key)?.pem(),
            key: key.serialize_pem(),
        })
    }

    fn parameters(name: &str) -> CertificateParams {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        parameters
    }

    /// Issues a certificate for the subject's `key` that expires after `valid`. Returns it in PEM.
    pub fn certify(
        &self,
        subject: &CertificateSubject,
        key: &impl PublicKeyData,
        now: SystemTime,
        valid: Duration,
    ) -> Result<String, KeysError> {
        let mut parameters = CertificateParams::new(subject.hosts.clone())?;
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        if let Some(group) = &subject.group {
            parameters.distinguished_name.push(DnType::OrganizationName, group);
        }
        parameters.distinguished_name.push(DnType::CommonName, &subject.user);
        parameters.not_before = (now - GRACE).into();
        parameters.not_after = (now + valid).into();
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![if subject.hosts.is_empty() {
            ExtendedKeyUsagePurpose::ClientAuth
        } else {
            ExtendedKeyUsagePurpose::ServerAuth
        }];
        parameters.use_authority_key_identifier_extension = true;
        let since = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let mut serial = blake3::Hasher::new();
        serial.update(key.der_bytes()).update(&since.as_nanos().to_be_bytes());
        // Positive, and at most 20 bytes (RFC 5280 §4.1.2.2).
        let mut serial = serial.finalize().as_bytes()[..16].to_vec();
        serial[0] = serial[0] & 0x7f | 0x40;
        parameters.serial_number = Some(SerialNumber::from_slice(&serial));
        let issuer = Issuer::new(Self::parameters(&self.name), KeyPair::from_pem(&self.key)?);
        Ok(parameters.signed_by(key, &issuer)?.pem())
    }
}

#[cfg(test)]
mod tests {
    use rustls::RootCertStore;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::ServerName;

    use super::*;

    #[test]
    fn a_certificate_is_trusted_only_for_its_purpose_and_under_its_ca() {
        let now = SystemTime::now();
        let keys = KubernetesKeys::mint(now).unwrap().signers;
        let key = revoada_net::tls::generate_key().unwrap();
        let valid = Duration::from_secs(60);
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(keys.cluster.cert.as_bytes()).unwrap())
            .unwrap();
        let provider = Arc::new(revoada_net::tls::ring_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone().into(), provider.clone());
        let clients = clients.build().unwrap();
        let servers = rustls::client::WebPkiServerVerifier::builder_with_provider(roots.into(), provider);
        let servers = servers.build().unwrap();
        let host = ServerName::try_from("127.0.0.1").unwrap();
        let certified = |authority: &CertificateAuthority, subject: &CertificateSubject| {
            let cert = authority.certify(subject, &key, now, valid).unwrap();
            let cert = CertificateDer::from_pem_slice(cert.as_bytes()).unwrap();
            let at = UnixTime::since_unix_epoch(now.duration_since(SystemTime::UNIX_EPOCH).unwrap());
            (
                servers.verify_server_cert(&cert, &[], &host, &[], at).is_ok(),
                clients.verify_client_cert(&cert, &[], at).is_ok(),
            )
        };
        let server = CertificateSubject {
            user: "kube-apiserver".to_owned(),
            hosts: vec!["127.0.0.1".to_owned()],
            ..CertificateSubject::default()
        };
        let client = CertificateSubject {
            user: "operator".to_owned(),
            group: Some("system:masters".to_owned()),
            ..CertificateSubject::default()
        };
        assert_eq!(certified(&keys.cluster, &server), (true, false));
        assert_eq!(certified(&keys.cluster, &client), (false, true));
        assert_eq!(certified(&keys.front_proxy, &server), (false, false));
    }

    #[test]
    fn a_ca_is_valid_at_once_even_if_its_creators_clock_was_ahead() {
        let now = SystemTime::now();
        let authority = CertificateAuthority::mint("kubernetes", now + 400 * GRACE).unwrap();
        let der = CertificateDer::from_pem_slice(authority.cert.as_bytes()).unwrap();
        let cert = <x509_cert::Certificate as x509_cert::der::Decode>::from_der(&der).unwrap();
        let valid_from = cert.tbs_certificate().validity().not_before.to_unix_duration();
        assert!(SystemTime::UNIX_EPOCH + valid_from < now, "{valid_from:?}");
    }

    #[test]
    fn a_key_rotation_has_an_overlap_in_which_both_cas_are_trusted() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
        let mut keys = KubernetesKeys::mint(now).unwrap();
        let first = keys.signers.clone();
        assert_eq!(keys.due_ms(), None);
        keys.begin_change(Duration::from_secs(5), now).unwrap();
        assert!(matches!(
            keys.begin_change(Duration::from_secs(5), now),
            Err(KeysError::Changing)
        ));
        // The number is another one though the clock stood still.
        assert_eq!((keys.changed_ms, keys.due_ms()), (1_000_000_001, Some(1_000_005_001)));
        keys.begin_change(Duration::from_secs(3), now).unwrap();
        assert_eq!(keys.due_ms(), Some(1_000_003_001), "a shorter overlap applies at once");
        let kubelet = CertificateSubject {
            user: user_of_node("node-1"),
            ..CertificateSubject::default()
        };
        let shown = first
            .cluster
            .certify(
                &kubelet,
                &revoada_net::tls::generate_key().unwrap(),
                now,
                Duration::from_secs(60),
            )
            .unwrap();
        // By the CA that signs, and by any trusted one.
        let is_certified =
            |keys: &KubernetesKeys| [1, 2].map(|count| is_certified(&shown, &keys.authorities(), count, now));
        assert!(keys.signers == first && keys.authorities().matches("BEGIN").count() == 2);
        assert_eq!(is_certified(&keys), [true, true]);
        assert_eq!(keys.accounts_public().unwrap().matches("BEGIN").count(), 2);

        keys.advance_change(now);
        assert!(keys.signers != first && *keys.for_servers() == first.cluster);
        assert_eq!(is_certified(&keys), [false, true]);
        keys.advance_change(now);
        assert!(keys.change.is_none() && keys.due_ms().is_none() && *keys.for_servers() == keys.signers.cluster);
        assert_eq!(is_certified(&keys), [false, false]);
        // Keys that were kept before there were changes are read as they are.
        let mut old = serde_json::to_value(&keys).unwrap();
        old.as_object_mut().unwrap().remove("changed_ms");
        assert_eq!(serde_json::from_value::<KubernetesKeys>(old).unwrap().changed_ms, 0);
    }
}
