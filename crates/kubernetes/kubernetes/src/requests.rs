//! Certificates for kubelets. They request them in the way of Kubernetes, by a CertificateSigningRequest, and the
//! cluster's leader answers.
//!
//! A kubelet requests a client certificate, which identifies its node, and a server certificate. Only admitted nodes
//! get them, and only for themselves. A certificate contains the committed names of the node, whatever the request
//! says; a request for further names is denied, so that an operator notices it. Rejected: upstream's signer in
//! kube-controller-manager. It reads the CA's key from a file, and signs everything that was approved.

use std::net::{IpAddr, SocketAddr};
use std::time::SystemTime;

use rcgen::{PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use revoada_core::limits;
use revoada_core::roles::{NodeRecord, Roles};
use rustls::pki_types::CertificateSigningRequestDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};
use x509_cert::der::Decode as _;
use x509_cert::der::oid::db::rfc5912::{ID_EC_PUBLIC_KEY, SECP_256_R_1};
use x509_cert::der::oid::{AssociatedOid as _, ObjectIdentifier};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::request::{CertReq, ExtensionReq};

use super::api::{KubernetesClient, KubernetesClientError, decoded, encoded};
use super::keys::{CertificateAuthority, CertificateSubject, NODES, user_of_node};

/// API path of all requests.
const PATH: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
/// Signer of the client certificates of kubelets.
const SIGNS_CLIENTS: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// Signer of the server certificates of kubelets.
const SIGNS_SERVERS: &str = "kubernetes.io/kubelet-serving";

/// Answers all open requests. Returns the number of certificates that were issued.
pub(super) async fn answer(
    api: &KubernetesClient,
    authority: &CertificateAuthority,
    roles: &Roles,
    now: SystemTime,
) -> Result<usize, KubernetesClientError> {
    let list = api.get(PATH).await?;
    let mut answered = 0;
    for request in list["items"].as_array().into_iter().flatten() {
        let Some(EvaluatedCertificateRequest { subject, key, foreign }) = wanted(request, roles) else {
            continue;
        };
        let name = request["metadata"]["name"].as_str().unwrap_or_default();
        let approval = format!("{PATH}/{name}/approval");
        if !foreign.is_empty() {
            let why = format!("This node may not use the names {}.", foreign.join(", "));
            tracing::warn!(
                subject.user,
                request = name,
                why,
                "denied a kubelet's certificate request"
            );
            api.patch(&approval, &condition("Denied", "ForeignNames", &why)).await?;
            continue;
        }
        let cert = authority.certify(&subject, &key, now, limits::KUBERNETES_LEAF_VALID)?;
        let approved = condition("Approved", "Admitted", "The cluster has admitted this node.");
        api.patch(&approval, &approved).await?;
        let given = json!({"status": {"certificate": encoded(cert.as_bytes())}});
        api.patch(&format!("{PATH}/{name}/status"), &given).await?;
        tracing::info!(subject.user, request = name, "approved a kubelet's certificate request");
        answered += 1;
    }
    Ok(answered)
}

fn condition(kind: &str, reason: &str, message: &str) -> Value {
    json!({"status": {"conditions": [{"type": kind, "status": "True", "reason": reason, "message": message}]}})
}

/// The evaluation of a request.
struct EvaluatedCertificateRequest {
    subject: CertificateSubject,
    key: PublicKey,
    /// Requested names that do not belong to the node.
    foreign: Vec<String>,
}

/// Evaluates a request; none if it was answered already, or is not for the cluster to answer.
fn wanted(request: &Value, roles: &Roles) -> Option<EvaluatedCertificateRequest> {
    let (spec, status) = (&request["spec"], &request["status"]);
    let is_refused = |condition: &Value| condition["type"] != "Approved";
    let is_open =
        status["certificate"].is_null() && !status["conditions"].as_array().into_iter().flatten().any(is_refused);
    let groups = spec["groups"].as_array()?;
    if !is_open || !groups.iter().any(|group| group == NODES) {
        return None;
    }
    // The API server has filled in the requesting user.
    let asks = |record: &&NodeRecord| spec["username"] == user_of_node(&record.name);
    let record = roles.members().find(asks)?;
    let hosts = match spec["signerName"].as_str()? {
        SIGNS_CLIENTS => Vec::new(),
        SIGNS_SERVERS => {
            let address: SocketAddr = record.location.address.parse().ok()?;
            vec![record.name.clone(), address.ip().to_string()]
        }
        _ => return None,
    };
    let request = decoded(&spec["request"])?;
    let request = CertificateSigningRequestDer::from_pem_slice(&request).ok()?;
    let request = CertReq::from_der(&request).ok()?;
    let mut foreign = hosts_of_request(&request)?;
    foreign.retain(|host| !hosts.contains(host));
    let subject = CertificateSubject {
        user: user_of_node(&record.name),
        group: Some(NODES.to_owned()),
        hosts,
    };
    let key = PublicKey::of_request(&request)?;
    Some(EvaluatedCertificateRequest { subject, key, foreign })
}

/// Returns the names and addresses that a request has among its extensions (RFC 2985 §5.4.2). None if they cannot be
/// decoded.
fn hosts_of_request(request: &CertReq) -> Option<Vec<String>> {
    let mut hosts = Vec::new();
    let attributes = request.info.attributes.iter();
    for asked in attributes.filter(|attribute| attribute.oid == ExtensionReq::OID) {
        for extensions in asked.values.iter() {
            let extensions: Vec<Extension> = extensions.decode_as().ok()?;
            let names = |extension: &&Extension| extension.extn_id == SubjectAltName::OID;
            for extension in extensions.iter().filter(names) {
                let names = SubjectAltName::from_der(extension.extn_value.as_bytes()).ok()?;
                hosts.extend(names.0.iter().map(host));
            }
        }
    }
    Some(hosts)
}

/// Formats a name.
fn host(name: &GeneralName) -> String {
    match name {
        GeneralName::DnsName(name) => name.to_string(),
        GeneralName::IpAddress(address) => {
            let bytes = address.as_bytes();
            let address = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = address.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            address.map_or_else(|_| format!("{bytes:?}"), |address| address.to_string())
        }
        other => format!("{other:?}"),
    }
}

/// The public key of a request: a point on P-256, as kubelets use. The API server has checked that the client has the
/// private key.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PublicKey(Vec<u8>);

impl PublicKey {
    fn of_request(request: &CertReq) -> Option<Self> {
        let key = &request.info.public_key;
        let curve = key.algorithm.parameters.as_ref()?.decode_as::<ObjectIdentifier>();
        let is_p256 = key.algorithm.oid == ID_EC_PUBLIC_KEY && curve == Ok(SECP_256_R_1);
        is_p256
            .then(|| key.subject_public_key.as_bytes().map(|point| Self(point.to_vec())))
            .flatten()
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};
    use revoada_attest::{NodeId, Role, Transition, TransitionKind};

    use super::*;

    fn request_of(key: &KeyPair, hosts: &[String]) -> CertReq {
        let request = CertificateParams::new(hosts).unwrap().serialize_request(key).unwrap();
        CertReq::from_der(request.der()).unwrap()
    }

    #[test]
    fn a_csr_key_is_accepted_only_on_p256() {
        let key = revoada_net::tls::generate_key().unwrap();
        let found = PublicKey::of_request(&request_of(&key, &[])).unwrap();
        assert_eq!(found.der_bytes(), key.der_bytes());
        assert_eq!(found.subject_public_key_info(), key.subject_public_key_info());
        for kind in [&PKCS_ED25519, &PKCS_ECDSA_P384_SHA384] {
            let other = KeyPair::generate_for(kind).unwrap();
            assert_eq!(PublicKey::of_request(&request_of(&other, &[])), None);
        }
    }

    #[test]
    fn dns_names_and_ip_addresses_are_read_from_a_csr() {
        let key = revoada_net::tls::generate_key().unwrap();
        let asked = ["a.b", "10.0.0.2", "fd00::2"].map(str::to_owned).to_vec();
        assert_eq!(hosts_of_request(&request_of(&key, &asked)), Some(asked));
        assert_eq!(hosts_of_request(&request_of(&key, &[])), Some(Vec::new()));
    }

    #[test]
    fn a_kubelet_gets_certificates_only_for_its_own_names_and_while_it_is_a_member() {
        let mut roles = Roles::default();
        let node = NodeId::from_bytes([2; 32]);
        let transition = |kind, from, to| Transition {
            node,
            name: "worker-2".to_owned(),
            kind,
            from,
            to,
            reason: "a test".to_owned(),
        };
        let admitted = transition(TransitionKind::Admit, None, Some(Role::Worker));
        roles.apply(&admitted, 1_000).unwrap();
        roles.nodes.get_mut(&node).unwrap().location.address = "10.0.0.2:7100".to_owned();

        let key = revoada_net::tls::generate_key().unwrap();
        let own = ["worker-2", "10.0.0.2"].map(str::to_owned).to_vec();
        let asking = |signer: &str, user: &str, hosts: &[String]| {
            let request = CertificateParams::new(hosts).unwrap().serialize_request(&key);
            let request = encoded(request.unwrap().pem().unwrap().as_bytes());
            let spec = json!({"signerName": signer, "username": user, "groups": [NODES], "request": request});
            json!({"spec": spec, "status": {}})
        };
        let request = |signer: &str, user: &str| asking(signer, user, &[]);
        let given = |request: &Value, roles: &Roles| {
            let wanted = wanted(request, roles).filter(|wanted| wanted.foreign.is_empty());
            wanted.map(|wanted| wanted.subject.hosts)
        };
        let server = asking(SIGNS_SERVERS, "system:node:worker-2", &own);
        let foreign = [own[0].clone(), "worker-3".to_owned()];
        let foreign = wanted(&asking(SIGNS_SERVERS, "system:node:worker-2", &foreign), &roles);
        assert_eq!(foreign.unwrap().foreign, ["worker-3"]);
        assert_eq!(given(&server, &roles), Some(own));
        assert_eq!(
            given(&request(SIGNS_CLIENTS, "system:node:worker-2"), &roles),
            Some(Vec::new())
        );
        for (signer, user) in [
            (SIGNS_SERVERS, "system:node:worker-3"),
            (SIGNS_CLIENTS, "somebody"),
            ("kubernetes.io/kube-apiserver-client", "system:node:worker-2"),
        ] {
            assert_eq!(given(&request(signer, user), &roles), None, "{signer} {user}");
        }
        let mut denied = server.clone();
        denied["status"]["conditions"] = json!([{"type": "Denied"}]);
        assert_eq!(given(&denied, &roles), None);
        let evicted = transition(TransitionKind::Evict, Some(Role::Worker), None);
        roles.apply(&evicted, 2_000).unwrap();
        assert_eq!(given(&server, &roles), None);
    }
}
