//! Certificates for an etcd that requires them.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

/// Creates a CA and certificates that it signed, for a server at 127.0.0.1 and for a client: `ca.pem`, and a `.pem` and
/// a `.key` of each.
pub fn certificates(folder: &std::path::Path) {
    let key = KeyPair::generate().unwrap();
    let mut ca = CertificateParams::new(Vec::new()).unwrap();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(folder.join("ca.pem"), ca.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(ca, key);
    for (name, purpose) in [
        ("server", ExtendedKeyUsagePurpose::ServerAuth),
        ("client", ExtendedKeyUsagePurpose::ClientAuth),
    ] {
        let key = KeyPair::generate().unwrap();
        let mut shown = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        // A server of etcd is also a client of itself, through its gateway.
        shown.extended_key_usages = vec![purpose, ExtendedKeyUsagePurpose::ClientAuth];
        fs::write(
            folder.join(format!("{name}.pem")),
            shown.signed_by(&key, &issuer).unwrap().pem(),
        )
        .unwrap();
        fs::write(folder.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
}
