//! The certificates that flags name: for clients, and for peers.

use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};

use revoada_host::BootError;
use revoada_host::tls::{AllowedNames, CertificateFiles, ClientTls, ServerTls, ServerTrust, TlsRules, self_signed};

use super::invalid;
use crate::flags::{EtcdFlagValues, FlagError};

/// The flags for the certificates of one kind.
#[derive(Debug, Clone)]
pub struct CertificateFlags {
    shown: Option<CertificateFiles>,
    client_shown: Option<CertificateFiles>,
    roots: Option<PathBuf>,
    asks_clients: bool,
    revoked: Option<PathBuf>,
    auto: bool,
    years: u32,
    rules: TlsRules,
    hosts: Vec<String>,
    /// The folder for self-signed certificates, relative to the data-dir.
    made_in: &'static str,
    /// The names of the flags for the certificate, its key, the trusted CAs and the revoked certificates.
    flags: [&'static str; 4],
}

/// Reads the TLS versions and the cipher suites.
pub fn rules(given: &EtcdFlagValues) -> Result<TlsRules, FlagError> {
    let version = |name: &'static str| match given.text(name) {
        "" => Ok(None),
        "TLS1.2" => Ok(Some(false)),
        "TLS1.3" => Ok(Some(true)),
        other => Err(invalid(format!(
            "unexpected TLS version {other:?}, must be one of: TLS1.2, TLS1.3"
        ))),
    };
    let only_1_3 = version("tls-min-version")? == Some(true);
    let only_1_2 = version("tls-max-version")? == Some(false);
    if only_1_2 && only_1_3 {
        return Err(invalid("min version (TLS1.3) is greater than max version (TLS1.2)"));
    }
    let cipher_suites = Vec::from_iter(given.list("cipher-suites").into_iter().map(iana_name));
    if only_1_3 && !cipher_suites.is_empty() {
        return Err(invalid(
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ));
    }
    Ok(TlsRules {
        only_1_3,
        only_1_2,
        cipher_suites,
        allowed_names: AllowedNames::Any,
        pinned_by_any_name: false,
    })
}

/// Returns a cipher suite's name at IANA. etcd also accepts Go's older names of two (`tlsutil.GetCipherSuite`).
fn iana_name(suite: String) -> String {
    match suite.ends_with("_CHACHA20_POLY1305") {
        true => suite + "_SHA256",
        false => suite,
    }
}

/// Reads the names that certificates may have.
fn allowed_names(common_names: Vec<String>, hostnames: Vec<String>) -> Result<AllowedNames, FlagError> {
    match (common_names.is_empty(), hostnames.is_empty()) {
        (true, true) => Ok(AllowedNames::Any),
        (false, true) => Ok(AllowedNames::CommonNames(common_names)),
        (true, false) => Ok(AllowedNames::Hostnames(hostnames)),
        (false, false) => Err(invalid(format!(
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns={common_names:?}, hostnames={hostnames:?})"
        ))),
    }
}

fn pair(given: &EtcdFlagValues, cert: &'static str, key: &'static str) -> Result<Option<CertificateFiles>, FlagError> {
    match (given.some(cert), given.some(key)) {
        (Some(cert), Some(key)) => Ok(Some(CertificateFiles {
            cert: cert.into(),
            key: key.into(),
        })),
        (None, None) => Ok(None),
        _ => Err(invalid(format!(
            "KeyFile and CertFile must both be present: --{cert} and --{key}"
        ))),
    }
}

impl CertificateFlags {
    pub fn of_clients(
        given: &EtcdFlagValues,
        rules: TlsRules,
        years: u32,
        hosts: Vec<String>,
    ) -> Result<Self, FlagError> {
        Ok(Self {
            shown: pair(given, "cert-file", "key-file")?,
            client_shown: None,
            roots: given.some("trusted-ca-file").map(PathBuf::from),
            asks_clients: given.switch("client-cert-auth")?,
            revoked: given.some("client-crl-file").map(PathBuf::from),
            auto: given.switch("auto-tls")?,
            years,
            rules: TlsRules {
                allowed_names: allowed_names(Vec::new(), given.list("client-cert-allowed-hostname"))?,
                ..rules
            },
            hosts,
            made_in: "fixtures/client",
            flags: ["cert-file", "key-file", "trusted-ca-file", "client-crl-file"],
        })
    }

    pub fn of_peers(
        given: &EtcdFlagValues,
        rules: TlsRules,
        years: u32,
        hosts: Vec<String>,
    ) -> Result<Self, FlagError> {
        Ok(Self {
            shown: pair(given, "peer-cert-file", "peer-key-file")?,
            client_shown: pair(given, "peer-client-cert-file", "peer-client-key-file")?,
            roots: given.some("peer-trusted-ca-file").map(PathBuf::from),
            asks_clients: given.switch("peer-client-cert-auth")?,
            revoked: given.some("peer-crl-file").map(PathBuf::from),
            auto: given.switch("peer-auto-tls")?,
            years,
            rules: TlsRules {
                allowed_names: allowed_names(
                    given.list("peer-cert-allowed-cn"),
                    given.list("peer-cert-allowed-hostname"),
                )?,
                ..rules
            },
            hosts,
            made_in: "fixtures/peer",
            flags: [
                "peer-cert-file",
                "peer-key-file",
                "peer-trusted-ca-file",
                "peer-crl-file",
            ],
        })
    }

    /// Returns true if the certificates are created by this program, and not given by flags.
    pub fn is_made(&self) -> bool {
        self.auto && self.shown.is_none()
    }

    /// Returns a warning for the flags that restrict clients or members, and have no effect. `is_used` is true if a listener
    /// speaks TLS.
    pub fn unchecked(&self, is_used: bool) -> Option<String> {
        let [cert, _, roots, revoked] = self.flags;
        if !is_used && (self.shown.is_some() || self.roots.is_some() || self.asks_clients) {
            return Some(format!(
                "--{cert} and --{roots} have no effect on URLs with http://: those connections are neither encrypted nor \
                 authenticated"
            ));
        }
        let what = match &self.roots {
            Some(_) => return None,
            None if self.rules.allowed_names != AllowedNames::Any => "the allowed names are".to_owned(),
            None if self.revoked.is_some() => format!("--{revoked} is"),
            None if self.asks_clients && self.is_made() => "client certificates are".to_owned(),
            None => return None,
        };
        Some(format!(
            "{what} not checked: set --{roots} to require client certificates"
        ))
    }

    fn shown(&self, data_dir: &Path) -> Result<Option<CertificateFiles>, BootError> {
        if !self.is_made() {
            return Ok(self.shown.clone());
        }
        let mut hosts = self.hosts.clone();
        hosts.sort();
        hosts.dedup();
        Ok(Some(self_signed(&data_dir.join(self.made_in), hosts, self.years)?))
    }

    /// Returns the TLS settings of a listener. As in etcd, a file with trusted CAs is enough to make clients show a
    /// certificate.
    pub fn server(&self, data_dir: &Path, url: &impl Display) -> Result<ServerTls, BootError> {
        let shown = self.shown(data_dir)?.ok_or_else(|| BootError::Certificate {
            what: format!("TLS key/cert must be provided for the url {url} with HTTPS scheme"),
        })?;
        if self.asks_clients && self.roots.is_none() && !self.is_made() {
            return Err(BootError::Certificate {
                what:
                    "client certificates are required, and no --trusted-ca-file (or --peer-trusted-ca-file) names their CA"
                        .to_owned(),
            });
        }
        let files = [
            Some(&shown.cert),
            Some(&shown.key),
            self.roots.as_ref(),
            self.revoked.as_ref(),
        ];
        for (flag, file) in self.flags.iter().zip(files) {
            if let Some(file) = file
                && let Err(error) = File::open(file)
            {
                let what = format!("--{flag} for {url}: {}: {error}", file.display());
                return Err(BootError::Certificate { what });
            }
        }
        Ok(ServerTls {
            shown,
            client_ca: self.roots.clone(),
            revoked: self.revoked.clone(),
            rules: self.rules.clone(),
        })
    }

    pub fn client(&self, data_dir: &Path) -> Result<ClientTls, BootError> {
        let trust = match &self.roots {
            Some(roots) => ServerTrust::Roots(roots.clone()),
            None if self.is_made() => ServerTrust::Anyone,
            None => ServerTrust::System,
        };
        Ok(ClientTls {
            shown: match &self.client_shown {
                Some(shown) => Some(shown.clone()),
                None => self.shown(data_dir)?,
            },
            trust,
            rules: self.rules.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_cipher_suite_may_have_its_older_name() {
        let suite = "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256";
        let flag = format!("--cipher-suites=TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,{suite}");
        let given = EtcdFlagValues::read(&[flag], &BTreeMap::new()).unwrap();
        assert_eq!(rules(&given).unwrap().cipher_suites, [suite, suite]);
    }
}
