//! Chains of nodes, as clients with each kind of CA file verify them.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use revoada_attest::{NodeId, NodeKey};
use revoada_core::limits;
use revoada_net::tls::{self, CertificateFiles};
use revoada_store::access::login::CLUSTER_SERVER_NAME;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::authority::{HttpsAuthorityChange, StoredHttpsAuthority};
use super::names::CertificateNames;
use super::{HttpsCertificateError, NodeCertificates};
use crate::config::HttpConfig;

const DAY_MS: u64 = 86_400_000;
const NOW_MS: u64 = 20_000 * DAY_MS;

fn key(number: u8) -> NodeKey {
    NodeKey::from_seed([number; 32])
}

fn members(numbers: &[u8]) -> BTreeSet<NodeId> {
    numbers.iter().map(|number| key(*number).id()).collect()
}

fn changed(present: Option<&StoredHttpsAuthority>, change: HttpsAuthorityChange, to: &[u8]) -> StoredHttpsAuthority {
    StoredHttpsAuthority::changed(present.cloned(), change, &key(1), &members(to), NOW_MS).unwrap()
}

fn open(folder: &Path) -> Result<NodeCertificates, HttpsCertificateError> {
    let names = CertificateNames::validate("node-1", &HttpConfig::at("127.0.0.1:7200".parse().unwrap()));
    NodeCertificates::open(folder, names.unwrap(), IpAddr::from([10, 0, 0, 1]), NOW_MS)
}

fn text(folder: &Path, file: &str) -> String {
    fs::read_to_string(folder.join(file)).unwrap()
}

/// Verifies a chain as released clients do.
fn is_valid(chain: &[CertificateDer<'_>], trusted: &str, name: &str, at_ms: u64) -> bool {
    let roots = tls::roots(tls::certificates_in(trusted).unwrap()).unwrap();
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, Arc::new(tls::provider()));
    let (verifier, at) = (
        verifier.build().unwrap(),
        UnixTime::since_unix_epoch(Duration::from_millis(at_ms)),
    );
    let verified = verifier.verify_server_cert(&chain[0], &chain[1..], &name.try_into().unwrap(), &[], at);
    verified.is_ok()
}

fn trusts(node: &NodeCertificates, trusted: &str, name: &str) -> bool {
    is_valid(&node.chain_for(Some(name)).cert, trusted, name, NOW_MS)
}

#[test]
fn the_first_http_crt_verifies_every_later_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let node = open(dir.path()).unwrap();
    let copy = text(dir.path(), "http.crt");
    assert!(trusts(&node, &copy, "node-1") && node.own().is_none());
    let after_a_downgrade = tls::certificates_in(&copy).unwrap();
    assert!(is_valid(&after_a_downgrade, &copy, "10.0.0.1", NOW_MS));
    for secret in ["http.key", "https.json"] {
        let mode = fs::metadata(dir.path().join(secret)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{secret}");
    }

    let record = changed(None, HttpsAuthorityChange::Create, &[1]);
    node.adopt(&record, &key(1), NOW_MS).unwrap();
    let ca = text(dir.path(), "ca.crt");
    let (moved, later_ms) = (IpAddr::from([10, 0, 0, 2]), NOW_MS + 400 * DAY_MS);
    node.renew(moved, NOW_MS).unwrap();
    for trusted in [&copy, &ca] {
        assert!(trusts(&node, trusted, "10.0.0.2") && !trusts(&node, trusted, "10.0.0.1"));
        assert!(is_valid(
            &node.chain_for(None).cert,
            trusted,
            "node-1",
            NOW_MS - 2 * DAY_MS
        ));
        assert!(!is_valid(&node.chain_for(None).cert, trusted, "node-1", later_ms));
    }
    node.renew(moved, later_ms).unwrap();
    assert!(is_valid(&node.chain_for(None).cert, &ca, "node-1", later_ms));

    let restarted = open(dir.path()).unwrap();
    assert!(trusts(&restarted, &ca, "localhost") && text(dir.path(), "http.crt") == copy);
    fs::write(dir.path().join("http.key"), "no key").unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(error.to_string().contains("http.key"), "{error}");
    assert_eq!(text(dir.path(), "http.key"), "no key");
}

#[test]
fn clients_of_the_last_former_cas_verify_the_present_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let node = open(dir.path()).unwrap();
    let mut records = vec![changed(None, HttpsAuthorityChange::Create, &[1])];
    for _ in 0..=limits::HTTPS_FORMER_CAS_MAX {
        records.push(changed(records.last(), HttpsAuthorityChange::Exposed, &[1]));
        node.adopt(records.last().unwrap(), &key(1), NOW_MS).unwrap();
    }
    for name in ["node-1", CLUSTER_SERVER_NAME] {
        for (number, record) in records.iter().enumerate() {
            assert_eq!(
                trusts(&node, &record.public.certificate, name),
                number > 0,
                "{name} by {number}"
            );
        }
    }
    let chain = node.chain_for(Some(CLUSTER_SERVER_NAME));
    assert_eq!(
        chain.cert.last(),
        tls::certificates(&dir.path().join("ca.crt")).unwrap().first()
    );
}

#[test]
fn an_interrupted_adoption_leaves_no_ca_crt_that_passes_for_the_operators() {
    let first = changed(None, HttpsAuthorityChange::Create, &[1]);
    let successor = changed(Some(&first), HttpsAuthorityChange::Exposed, &[1]);
    let unrelated = changed(None, HttpsAuthorityChange::Create, &[1]);
    let dir = tempfile::tempdir().unwrap();
    let (issuer, node) = (dir.path().join("https.json"), open(dir.path()).unwrap());
    for (record, kept) in [(&first, None), (&successor, Some(&first)), (&unrelated, None)] {
        // A folder in the place of the file ends the adoption as a stop of the node would.
        fs::remove_file(&issuer).unwrap();
        fs::create_dir(&issuer).unwrap();
        node.adopt(record, &key(1), NOW_MS).unwrap_err();
        let published = fs::read_to_string(dir.path().join("ca.crt")).ok();
        assert_eq!(published.as_ref(), kept.map(|kept| &kept.public.certificate));

        fs::remove_dir(&issuer).unwrap();
        node.adopt(record, &key(1), NOW_MS).unwrap();
        assert_eq!(text(dir.path(), "ca.crt"), record.public.certificate);
    }
}

#[test]
fn an_own_certificate_stays_until_an_operator_rotates() {
    let dir = tempfile::tempdir().unwrap();
    let files = CertificateFiles {
        cert: dir.path().join("http.crt"),
        key: dir.path().join("http.key"),
    };
    files.self_sign(vec!["node-1".to_owned()], None).unwrap();
    fs::write(dir.path().join("ca.crt"), "the operator's").unwrap();
    let (own, own_key) = (text(dir.path(), "http.crt"), text(dir.path(), "http.key"));
    let node = open(dir.path()).unwrap();
    let before_it_joined = changed(None, HttpsAuthorityChange::Requested, &[1, 3]);
    let shared = changed(Some(&before_it_joined), HttpsAuthorityChange::Share, &[1, 2, 3]);
    let replaced = changed(Some(&shared), HttpsAuthorityChange::Exposed, &[1, 2]);
    for record in [&shared, &replaced] {
        node.adopt(record, &key(2), NOW_MS).unwrap();
        assert!(trusts(&node, &own, "node-1") && trusts(&node, &record.public.certificate, CLUSTER_SERVER_NAME));
    }

    let rotated = changed(Some(&replaced), HttpsAuthorityChange::Requested, &[1, 2]).for_node(key(2).id());
    node.adopt(&rotated, &key(2), NOW_MS).unwrap();
    let node = open(dir.path()).unwrap();
    assert!(trusts(&node, &rotated.public.certificate, "node-1") && !trusts(&node, &own, "node-1"));
    assert_eq!(
        [text(dir.path(), "http.former.crt"), text(dir.path(), "http.former.key")],
        [own, own_key]
    );
    assert_eq!(text(dir.path(), "ca.crt"), "the operator's");

    files.self_sign(vec!["node-1".to_owned()], None).unwrap();
    let node = open(dir.path()).unwrap();
    node.adopt(&rotated, &key(2), NOW_MS).unwrap();
    assert!(node.own().is_some(), "a rotation counts once");
}

#[test]
fn the_ca_changes_with_the_members_and_before_it_expires() {
    let record = changed(None, HttpsAuthorityChange::Create, &[1, 2]);
    let due = |numbers: &[u8], days: u64| record.due(&members(numbers), NOW_MS + days * DAY_MS);
    assert_eq!(due(&[1, 2], 365), None);
    assert_eq!(due(&[1, 2, 3], 0), Some(HttpsAuthorityChange::Share));
    assert_eq!(due(&[1, 3], 0), Some(HttpsAuthorityChange::Exposed));
    assert_eq!(due(&[1, 2], 9 * 365), Some(HttpsAuthorityChange::Expiring));
    let next = changed(Some(&record), HttpsAuthorityChange::Exposed, &[1, 3]);
    assert!(next.signer(&key(2)).is_err() && next.signer(&key(3)).is_ok());
}
