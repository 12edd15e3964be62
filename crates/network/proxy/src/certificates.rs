//! The certificates of the HTTPS port, chosen by the name that the client sends (SNI).

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;

use parking_lot::RwLock;
use revoada_net::tls;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use crate::table::{HostCertificate, ProxyCertificates};

/// The certificates and challenges in force.
#[derive(Debug, Default)]
pub struct CertificateStore(RwLock<Arc<LoadedCertificates>>);

#[derive(Debug, Default)]
struct LoadedCertificates {
    hosts: HashMap<String, Arc<LoadedCertificate>>,
    challenges: BTreeMap<String, String>,
    problems: Vec<String>,
}

#[derive(Debug)]
struct LoadedCertificate {
    source: HostCertificate,
    key: Arc<CertifiedKey>,
}

impl CertificateStore {
    /// Replaces all. A host whose new certificate is unusable keeps its old one. It blocks.
    pub fn replace(&self, certificates: &ProxyCertificates) {
        let former = self.0.read().clone();
        let mut loaded = LoadedCertificates {
            challenges: certificates.challenges.clone(),
            ..LoadedCertificates::default()
        };
        for (host, source) in &certificates.hosts {
            let host = host.to_ascii_lowercase();
            let mut certificate = former.hosts.get(&host).cloned();
            if certificate.as_ref().is_none_or(|old| old.source != *source) {
                match tls::client_certificate(&source.chain, &source.key) {
                    Ok(key) => {
                        let (source, key) = (source.clone(), Arc::new(key));
                        certificate = Some(Arc::new(LoadedCertificate { source, key }));
                    }
                    Err(_) => loaded.problems.push(format!(
                        "the certificate of {host} is unreadable, or its key does not match"
                    )),
                }
            }
            loaded.hosts.extend(certificate.map(|certificate| (host, certificate)));
        }
        *self.0.write() = Arc::new(loaded);
    }

    /// Returns true if a name in lower case has a certificate.
    pub fn has(&self, name: &str) -> bool {
        self.0.read().of(name).is_some()
    }

    /// Returns the answer to a challenge of the CA.
    pub fn challenge(&self, token: &str) -> Option<String> {
        self.0.read().challenges.get(token).cloned()
    }

    pub fn problems(&self) -> Vec<String> {
        self.0.read().problems.clone()
    }

    /// Returns the TLS server that presents these certificates, and their successors.
    pub fn acceptor(self: &Arc<Self>) -> io::Result<TlsAcceptor> {
        let builder = ServerConfig::builder_with_provider(Arc::new(tls::provider()));
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?;
        let mut config = builder.with_no_client_auth().with_cert_resolver(self.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        config.ticketer = rustls::crypto::ring::Ticketer::new().map_err(io::Error::other)?;
        Ok(Arc::new(config).into())
    }
}

impl ResolvesServerCert for CertificateStore {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // rustls has made it lower case.
        let name = hello.server_name()?.trim_end_matches('.');
        Some(self.0.read().of(name)?.key.clone())
    }
}

impl LoadedCertificates {
    fn of(&self, name: &str) -> Option<&Arc<LoadedCertificate>> {
        let wildcard = || self.hosts.get(&format!("*.{}", name.split_once('.')?.1));
        self.hosts.get(name).or_else(wildcard)
    }
}
