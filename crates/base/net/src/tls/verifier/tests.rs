//! Handshakes in memory, with certificates that Go's programs make and accept.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use p521::ecdsa::DerSignature;
use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashSigner as _;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SerialNumber,
    SigningKey as _,
};
use rustls::pki_types::{AlgorithmIdentifier, alg_id};
use rustls::sign::public_key_to_spki;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
use sha2::{Digest as _, Sha256};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Encode as _, Tag};

use revoada_system::durable_file::{self, FileReaders};

use super::super::certificate::{elements, sequence};
use super::super::{CertificateFiles, ClientTls, ServerTls, ServerTrust, TlsRules};
use super::*;

const DAY: Duration = Duration::from_secs(86_400);

/// A certificate in DER and its key in PEM.
#[derive(Clone)]
struct Made {
    cert: Vec<u8>,
    key: String,
}

fn pem(kind: &str, der: &[u8]) -> String {
    let text = BASE64_STANDARD.encode(der);
    format!("-----BEGIN {kind}-----\n{text}\n-----END {kind}-----\n")
}

/// A CA whose certificate has these parameters.
struct TestAuthority(CertificateParams, KeyPair);

fn named(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

impl TestAuthority {
    fn new(name: &str) -> Self {
        let mut parameters = named(name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(parameters, KeyPair::generate().unwrap())
    }

    fn shown(&self) -> Made {
        let cert = self.0.self_signed(&self.1).unwrap().der().to_vec();
        let key = self.1.serialize_pem();
        Made { cert, key }
    }

    fn sign(&self, parameters: &CertificateParams) -> Made {
        let key = KeyPair::generate().unwrap();
        let cert = parameters.signed_by(&key, &Issuer::from_params(&self.0, &self.1));
        Made {
            cert: cert.unwrap().der().to_vec(),
            key: key.serialize_pem(),
        }
    }

    /// Signs a certificate of version 1.
    fn sign_v1(&self, parameters: &CertificateParams) -> Made {
        let Made { cert, key } = self.sign(parameters);
        let cert = resigned(
            &cert,
            |fields| drop((fields.pop(), fields.remove(0))),
            None,
            |signed| self.1.sign(signed).unwrap(),
        );
        Made { cert, key }
    }
}

/// Changes the fields of a certificate, and signs it again.
fn resigned(
    cert: &[u8],
    change: impl FnOnce(&mut Vec<Vec<u8>>),
    algorithm: Option<AlgorithmIdentifier>,
    sign: impl FnOnce(&[u8]) -> Vec<u8>,
) -> Vec<u8> {
    let parts = elements(cert).unwrap();
    let mut fields: Vec<Vec<u8>> = elements(parts[0]).unwrap().into_iter().map(<[u8]>::to_vec).collect();
    let algorithm = algorithm.map_or(fields[2].clone(), |algorithm| sequence(&[&algorithm]).unwrap());
    fields[2].clone_from(&algorithm);
    change(&mut fields);
    let signed = sequence(&fields.iter().map(|field| &**field).collect::<Vec<_>>()).unwrap();
    let mut signature = sign(&signed);
    signature.insert(0, 0);
    let signature = AnyRef::new(Tag::BitString, &signature).unwrap();
    sequence(&[&signed, &algorithm, &signature.to_der().unwrap()]).unwrap()
}

/// A key of P-521, which differs for each `seed`.
fn p521_key(seed: u8) -> p521::ecdsa::SigningKey {
    let mut secret = [seed; 66];
    secret[0] = 0;
    p521::ecdsa::SigningKey::from_slice(&secret).unwrap()
}

/// Returns the key as `openssl ecparam -genkey` and etcd write it (SEC 1), and as `openssl genpkey` does (PKCS #8).
fn p521_pems(key: &p521::ecdsa::SigningKey) -> [String; 2] {
    let curve = [6, 5, 0x2b, 0x81, 4, 0, 0x23];
    let secret = [&[4, 66][..], &key.to_bytes()].concat();
    let sec1 = sequence(&[&[2, 1, 1], &secret, &[&[0xa0, 7][..], &curve].concat()]).unwrap();
    let algorithm = sequence(&[&alg_id::ECDSA_P521]).unwrap();
    let inner = AnyRef::new(Tag::OctetString, &sec1).unwrap();
    let pkcs8 = sequence(&[&[2, 1, 0], &algorithm, &inner.to_der().unwrap()]).unwrap();
    [pem("EC PRIVATE KEY", &sec1), pem("PRIVATE KEY", &pkcs8)]
}

type SignsByP521<'a> = &'a dyn Fn(&[u8]) -> DerSignature;

/// Replaces the key of a certificate by one of P-521.
fn with_p521(fields: &mut [Vec<u8>], key: &p521::ecdsa::SigningKey) {
    let point = key.verifying_key().to_sec1_point(false);
    fields[6] = public_key_to_spki(&alg_id::ECDSA_P521, point).to_vec();
}

fn files(folder: &Path, name: &str, shown: &[&Made]) -> CertificateFiles {
    let [cert, key] = ["crt", "key"].map(|kind| folder.join(format!("{name}.{kind}")));
    let chain: String = shown.iter().map(|made| pem("CERTIFICATE", &made.cert)).collect();
    fs::write(&cert, chain).unwrap();
    fs::write(&key, &shown[0].key).unwrap();
    CertificateFiles { cert, key }
}

/// Shakes hands in memory. Returns the error of the side that refuses the other.
fn shake_hands(server: &ServerTls, client: &ClientTls, name: &str) -> Result<(), rustls::Error> {
    connect(server.config(&[]).unwrap(), client.config(&[]).unwrap(), name)
}

fn connect(server: Arc<ServerConfig>, client: Arc<ClientConfig>, name: &str) -> Result<(), rustls::Error> {
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let mut client = ClientConnection::new(client, name).unwrap();
    let mut server = ServerConnection::new(server).unwrap();
    while client.is_handshaking() || server.is_handshaking() {
        let mut sent = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut sent).unwrap();
        }
        let mut rest = &*sent;
        while !rest.is_empty() {
            server.read_tls(&mut rest).unwrap();
            server.process_new_packets()?;
        }
        let mut sent = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut sent).unwrap();
        }
        let mut rest = &*sent;
        while !rest.is_empty() {
            client.read_tls(&mut rest).unwrap();
            client.process_new_packets()?;
        }
    }
    Ok(())
}

fn rules() -> [TlsRules; 2] {
    let only_1_2 = TlsRules {
        only_1_2: true,
        ..TlsRules::default()
    };
    [TlsRules::default(), only_1_2]
}

/// A client that trusts `trusted`, or any server, connects to a server with this certificate.
fn server(shown: &[&Made], trusted: Option<&Made>, name: &str) -> Result<(), rustls::Error> {
    server_under(shown, trusted, name, false)
}

fn server_under(
    shown: &[&Made],
    trusted: Option<&Made>,
    name: &str,
    pinned_by_any_name: bool,
) -> Result<(), rustls::Error> {
    let dir = tempfile::tempdir().unwrap();
    let server = ServerTls {
        shown: files(dir.path(), "server", shown),
        client_ca: None,
        revoked: None,
        rules: TlsRules::default(),
    };
    let trust = trusted.map_or(ServerTrust::Anyone, |made| {
        ServerTrust::Roots(files(dir.path(), "ca", &[made]).cert)
    });
    rules().into_iter().try_for_each(|rules| {
        let trust = trust.clone();
        let shown = None;
        let rules = TlsRules {
            pinned_by_any_name,
            ..rules
        };
        shake_hands(&server, &ClientTls { shown, trust, rules }, name)
    })
}

/// A client with this certificate connects to a server that trusts `trusted`.
fn client_among(shown: &[&Made], trusted: &[&Made], allowed_names: AllowedNames) -> Result<(), rustls::Error> {
    let dir = tempfile::tempdir().unwrap();
    let server = TestAuthority::new("a server").shown();
    rules().into_iter().try_for_each(|rules| {
        let server = ServerTls {
            shown: files(dir.path(), "server", &[&server]),
            client_ca: Some(files(dir.path(), "ca", trusted).cert),
            revoked: None,
            rules: TlsRules {
                allowed_names: allowed_names.clone(),
                ..rules
            },
        };
        let client = ClientTls {
            shown: Some(files(dir.path(), "client", shown)),
            trust: ServerTrust::Anyone,
            rules: TlsRules::default(),
        };
        shake_hands(&server, &client, "localhost")
    })
}

fn client(shown: &[&Made], trusted: &Made) -> Result<(), rustls::Error> {
    client_among(shown, &[trusted], AllowedNames::Any)
}

#[track_caller]
fn refuses(result: Result<(), rustls::Error>, reason: &str) {
    let error = format!("{:?}", result.unwrap_err());
    assert!(error.contains(reason), "{error}");
}

#[test]
fn a_certificate_of_version_1_may_be_a_leaf_or_a_root() {
    let ca = TestAuthority::new("ca");
    let leaf = ca.sign_v1(&named("leaf"));
    client(&[&leaf], &ca.shown()).unwrap();
    client(&[&leaf], &leaf).unwrap();
    server(&[&leaf], None, "localhost").unwrap();
    // It has no names, and the common name is none.
    refuses(server(&[&leaf], Some(&ca.shown()), "localhost"), "NotValidForName");
    refuses(server(&[&leaf], Some(&leaf), "localhost"), "NotValidForName");
    refuses(client(&[&leaf], &TestAuthority::new("ca").shown()), "BadSignature");

    let mut middle = TestAuthority::new("middle");
    let key = KeyPair::from_pem(&ca.sign_v1(&middle.0).key).unwrap();
    middle.1 = key;
    let root = TestAuthority::new("middle");
    let v1_root = resigned(
        &middle.shown().cert,
        |fields| drop((fields.pop(), fields.remove(0))),
        None,
        |signed| middle.1.sign(signed).unwrap(),
    );
    let v1_root = Made {
        cert: v1_root,
        key: middle.1.serialize_pem(),
    };
    let below = middle.sign(&named("below"));
    client(&[&below], &v1_root).unwrap();
    server(&[&below], Some(&v1_root), "localhost").unwrap();
    refuses(client(&[&below], &root.shown()), "BadSignature");
}

#[test]
fn a_certificate_of_version_1_is_refused_between_a_leaf_and_a_root() {
    let ca = TestAuthority::new("ca");
    let middle = TestAuthority::new("middle");
    let certified = |version_1: bool| {
        let certified = middle
            .0
            .signed_by(&middle.1, &Issuer::from_params(&ca.0, &ca.1))
            .unwrap();
        let strip = |fields: &mut Vec<Vec<u8>>| {
            if version_1 {
                drop((fields.pop(), fields.remove(0)));
            }
        };
        Made {
            cert: resigned(certified.der(), strip, None, |signed| ca.1.sign(signed).unwrap()),
            key: middle.1.serialize_pem(),
        }
    };
    let leaf = middle.sign(&named("leaf"));
    client(&[&leaf, &certified(false)], &ca.shown()).unwrap();
    client(&[&middle.sign_v1(&named("leaf")), &certified(false)], &ca.shown()).unwrap();
    client(&[&leaf, &certified(true)], &ca.shown()).unwrap_err();
    server(&[&leaf, &certified(true)], Some(&ca.shown()), "localhost").unwrap_err();
    // Nor in the form in which webpki reads it.
    let promoted = Made {
        cert: readable(&CertificateDer::from(certified(true).cert)).to_vec(),
        key: String::new(),
    };
    refuses(client(&[&leaf, &promoted], &ca.shown()), "");
}

#[test]
fn the_name_check_is_skipped_only_for_a_directly_trusted_server_certificate() {
    let ca = TestAuthority::new("ca");
    let leaf = ca.sign_v1(&named("leaf"));
    server_under(&[&leaf], Some(&leaf), "10.0.0.9", true).unwrap();
    refuses(
        server_under(&[&leaf], Some(&ca.shown()), "10.0.0.9", true),
        "NotValidForName",
    );
}

#[test]
fn a_certificate_in_the_trusted_file_is_accepted_itself() {
    let itself = TestAuthority::new("itself").shown();
    server(&[&itself], Some(&itself), "localhost").unwrap();
    client(&[&itself], &itself).unwrap();
    let of_another = TestAuthority::new("ca").sign(&named("leaf"));
    server(&[&of_another], Some(&of_another), "localhost").unwrap();
    client(&[&of_another], &of_another).unwrap();
    refuses(server(&[&itself], Some(&of_another), "localhost"), "UnknownIssuer");
}

#[test]
fn a_trusted_certificate_must_be_valid_for_its_time_name_and_purpose() {
    let made = |change: &dyn Fn(&mut CertificateParams)| {
        let mut authority = TestAuthority::new("itself");
        change(&mut authority.0);
        authority.shown()
    };
    let now = SystemTime::now();
    let expired = made(&|parameters| parameters.not_after = (now - DAY).into());
    refuses(client(&[&expired], &expired), "Expired");
    refuses(server(&[&expired], Some(&expired), "localhost"), "Expired");
    let early = made(&|parameters| parameters.not_before = (now + DAY).into());
    refuses(client(&[&early], &early), "NotValidYet");
    let itself = made(&|_| {});
    refuses(server(&[&itself], Some(&itself), "other"), "NotValidForName");
    let of_servers = made(&|parameters| parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    server(&[&of_servers], Some(&of_servers), "localhost").unwrap();
    refuses(client(&[&of_servers], &of_servers), "InvalidPurpose");
    let of_clients = made(&|parameters| parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]);
    client(&[&of_clients], &of_clients).unwrap();
    refuses(server(&[&of_clients], Some(&of_clients), "localhost"), "InvalidPurpose");
    let of_all = made(&|parameters| parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any]);
    client(&[&of_all], &of_all).unwrap();
}

#[test]
fn a_certificate_signed_by_a_leaf_is_refused() {
    let ca = TestAuthority::new("ca");
    let leaf = TestAuthority(named("leaf"), KeyPair::generate().unwrap());
    let certified = leaf.0.signed_by(&leaf.1, &Issuer::from_params(&ca.0, &ca.1)).unwrap();
    let certified = Made {
        cert: certified.der().to_vec(),
        key: leaf.1.serialize_pem(),
    };
    let below = leaf.sign(&named("below"));
    client(&[&certified], &ca.shown()).unwrap();
    client(&[&below, &certified], &ca.shown()).unwrap_err();
    // Trusted itself, it is still no CA.
    client(&[&certified], &certified).unwrap();
    refuses(client(&[&below], &certified), "UnknownIssuer");
    refuses(
        client_among(&[&below], &[&certified, &ca.shown()], AllowedNames::Any),
        "UnknownIssuer",
    );
    refuses(server(&[&below], Some(&leaf.shown()), "localhost"), "UnknownIssuer");
}

#[test]
fn keys_of_p521_serve_both_sides_and_sign_certificates() {
    let ca = TestAuthority::new("ca");
    let key = p521_key(1);
    let template = ca.sign(&named("leaf"));
    let sign = |signed: &[u8]| ca.1.sign(signed).unwrap();
    let cert = resigned(&template.cert, |fields| with_p521(fields, &key), None, sign);
    for key in p521_pems(&key) {
        let leaf = Made {
            cert: cert.clone(),
            key,
        };
        server(&[&leaf], Some(&ca.shown()), "localhost").unwrap();
        client(&[&leaf], &ca.shown()).unwrap();
    }
    // The digest of openssl's default is shorter than that of the curve.
    let sha512 = |signed: &[u8]| -> DerSignature { key.sign(signed) };
    let sha256 = |signed: &[u8]| -> DerSignature { key.sign_prehash(&Sha256::digest(signed)).unwrap() };
    let signers: [(_, SignsByP521<'_>); 2] = [(alg_id::ECDSA_SHA512, &sha512), (alg_id::ECDSA_SHA256, &sha256)];
    for (algorithm, sign) in signers {
        let sign = |signed: &[u8]| sign(signed).as_bytes().to_vec();
        let root = resigned(
            &ca.shown().cert,
            |fields| with_p521(fields, &key),
            Some(algorithm),
            sign,
        );
        let root = Made {
            cert: root,
            key: p521_pems(&key)[0].clone(),
        };
        let leaf = Made {
            cert: resigned(&template.cert, |_| {}, Some(algorithm), sign),
            key: template.key.clone(),
        };
        client(&[&leaf], &root).unwrap();
        server(&[&leaf], Some(&root), "localhost").unwrap();
        // As etcd makes them for --auto-tls.
        server(&[&root], Some(&root), "localhost").unwrap();
        let forged = |signed: &[u8]| p521_key(2).sign(signed);
        let forged = |signed: &[u8]| -> Vec<u8> { DerSignature::as_bytes(&forged(signed)).to_vec() };
        let leaf = Made {
            cert: resigned(&template.cert, |_| {}, Some(algorithm), forged),
            key: template.key.clone(),
        };
        refuses(client(&[&leaf], &root), "BadSignature");
    }
}

#[test]
fn a_key_of_another_certificate_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestAuthority::new("ca");
    let [mut one, other] = ["one", "other"].map(|name| ca.sign_v1(&named(name)));
    one.key = other.key;
    let server = ServerTls {
        shown: files(dir.path(), "server", &[&one]),
        client_ca: None,
        revoked: None,
        rules: TlsRules::default(),
    };
    server.config(&[]).unwrap_err();
}

#[test]
fn a_trusted_certificate_can_be_revoked_while_the_server_runs() {
    let dir = tempfile::tempdir().unwrap();
    let mut ca = TestAuthority::new("ca");
    ca.0.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign, rcgen::KeyUsagePurpose::CrlSign];
    ca.0.serial_number = Some(SerialNumber::from(7));
    let now = SystemTime::now();
    let path = dir.path().join("revoked.crl");
    let revoke = |serial: u64| {
        let list = rcgen::CertificateRevocationListParams {
            this_update: (now - DAY).into(),
            next_update: (now + DAY).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![rcgen::RevokedCertParams {
                serial_number: SerialNumber::from(serial),
                revocation_time: now.into(),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&Issuer::from_params(&ca.0, &ca.1)).unwrap();
        durable_file::write(&path, list.pem().unwrap().as_bytes(), FileReaders::Owner).unwrap();
    };
    let shown = files(dir.path(), "itself", &[&ca.shown()]);
    let server = ServerTls {
        shown: shown.clone(),
        client_ca: Some(shown.cert.clone()),
        revoked: Some(path.clone()),
        rules: TlsRules::default(),
    };
    let client = ClientTls {
        shown: Some(shown),
        trust: ServerTrust::Anyone,
        rules: TlsRules::default(),
    };
    revoke(8);
    // The client would resume its first session if the server let it.
    let (running, of_client) = (server.config(&[]).unwrap(), client.config(&[]).unwrap());
    connect(running.clone(), of_client.clone(), "localhost").unwrap();
    revoke(7);
    refuses(connect(running, of_client, "localhost"), "Revoked");
    refuses(shake_hands(&server, &client, "localhost"), "Revoked");
}

#[test]
fn names_can_be_limited() {
    let ca = TestAuthority::new("ca");
    let mut parameters = CertificateParams::new(vec!["a.example.org".to_owned(), "*.b.org".to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, "a");
    let shown = ca.sign(&parameters);
    let itself = TestAuthority::new("itself").shown();
    let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
    let limited = |shown: &Made, allowed| client_among(&[shown], &[&ca.shown(), &itself], allowed);
    limited(&shown, AllowedNames::CommonNames(names(&["b", "a"]))).unwrap();
    limited(&itself, AllowedNames::CommonNames(names(&["itself"]))).unwrap();
    for name in ["a.example.org", "x.b.org", "*.B.org"] {
        limited(&shown, AllowedNames::Hostnames(names(&["b", name]))).unwrap();
    }
    for (shown, allowed) in [
        (&shown, AllowedNames::CommonNames(names(&["a.example.org", "ca"]))),
        (
            &shown,
            AllowedNames::Hostnames(names(&["a", "*.example.org", "b.org", "10.0.0.1"])),
        ),
        (&itself, AllowedNames::Hostnames(names(&["itself"]))),
        (
            &ca.sign_v1(&parameters),
            AllowedNames::Hostnames(names(&["a.example.org"])),
        ),
    ] {
        refuses(limited(shown, allowed), "client certificate authentication failed");
    }
}
