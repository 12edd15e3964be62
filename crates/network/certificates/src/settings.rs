//! The administrator's settings for certificates.

use std::fmt;
use std::path::PathBuf;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use hyper::Uri;
use revoada_net::tls;
use serde::{Deserialize, Serialize};

use crate::names::{is_private, is_wildcard};

/// The directory of the default CA.
pub const LETS_ENCRYPT: &str = instant_acme::LetsEncrypt::Production.url();
/// The longest e-mail address (RFC 5321).
const EMAIL_BYTES_MAX: usize = 254;
/// The longest URL, path or credential.
const TEXT_BYTES_MAX: usize = 2_048;
/// The largest file of CA certificates.
const CA_BYTES_MAX: usize = 64 << 10;

/// The settings for certificates. By default, only the local CA and Secrets provide any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CertificateSettings {
    /// The contact of the account at the CA.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// The URL of the CA's directory. The default is [`LETS_ENCRYPT`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme_directory: Option<String>,
    /// The certificates that the CA's own HTTPS is verified with, in PEM. The default is the machine's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme_ca: Option<String>,
    /// The credentials for a CA that serves only its customers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_account: Option<ExternalAccount>,
    /// The program that publishes DNS records. If it is set, all orders use DNS-01 instead of HTTP-01.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns_program: Option<PathBuf>,
}

/// The credentials of an external account binding (RFC 8555, section 7.3.4).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExternalAccount {
    /// The key's identifier.
    pub key_id: String,
    /// The key, in base64url.
    pub hmac_key: String,
}

/// Leaves out the key.
impl fmt::Debug for ExternalAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the external account {:?}", self.key_id)
    }
}

impl ExternalAccount {
    pub(crate) fn key_bytes(&self) -> Option<Vec<u8>> {
        let decoded = BASE64_URL_SAFE_NO_PAD.decode(self.hmac_key.trim_end_matches('='));
        decoded.ok().filter(|key| !key.is_empty())
    }
}

/// A setting that cannot work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCertificateSettings {
    /// The contact is not one e-mail address.
    #[error("--email needs one address such as me@example.org")]
    Email,
    /// The directory is not an HTTPS URL.
    #[error("--acme-directory needs an HTTPS URL without a login, such as https://ca.example.org/acme/directory")]
    Directory,
    /// The CA's certificates cannot be parsed.
    #[error("--acme-ca needs a file of certificates in PEM, of at most {} KiB", CA_BYTES_MAX >> 10)]
    Ca,
    /// The external account's key cannot be decoded.
    #[error("the key of the external account is not in base64url, or its identifier is empty")]
    ExternalAccount,
    /// The program's path is relative.
    #[error("--dns-program needs an absolute path, at which every trusted node has the program")]
    Program,
    /// A setting for ACME is given without a CA.
    #[error("{0} has no effect without a CA: pass --email for Let's Encrypt, or --acme-directory for another one")]
    NoCa(&'static str),
}

fn is_email(text: &str) -> bool {
    let is_plain = |part: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"@,?<>\"".contains(&byte);
        !part.is_empty() && part.bytes().all(is_allowed)
    };
    let parts = text.split_once('@').filter(|_| text.len() <= EMAIL_BYTES_MAX);
    parts.is_some_and(|(user, domain)| is_plain(user) && is_plain(domain) && domain.contains('.'))
}

fn is_https_url(text: &str) -> bool {
    let has_host = |url: &Uri| {
        url.authority()
            .is_some_and(|authority| !authority.host().is_empty() && !authority.as_str().contains('@'))
    };
    text.len() <= TEXT_BYTES_MAX
        && text
            .parse()
            .is_ok_and(|url: Uri| url.scheme_str() == Some("https") && has_host(&url))
}

impl CertificateSettings {
    /// Checks the settings, without asking the CA.
    ///
    /// # Errors
    /// The first setting that cannot work.
    pub fn validate(&self) -> Result<(), InvalidCertificateSettings> {
        use InvalidCertificateSettings as Invalid;
        let is_ca =
            |pem: &str| pem.len() <= CA_BYTES_MAX && tls::certificates_in(pem).and_then(tls::server_verifier).is_ok();
        let is_account = |account: &ExternalAccount| {
            let bytes = account.key_id.len() + account.hmac_key.len();
            !account.key_id.is_empty() && bytes <= TEXT_BYTES_MAX && account.key_bytes().is_some()
        };
        let is_program = |path: &PathBuf| path.is_absolute() && path.as_os_str().len() <= TEXT_BYTES_MAX;
        let has_ca = self.directory().is_some();
        let rules = [
            (self.email.as_deref().is_none_or(is_email), Invalid::Email),
            (
                self.acme_directory.as_deref().is_none_or(is_https_url),
                Invalid::Directory,
            ),
            (self.acme_ca.as_deref().is_none_or(is_ca), Invalid::Ca),
            (
                self.external_account.as_ref().is_none_or(is_account),
                Invalid::ExternalAccount,
            ),
            (self.dns_program.as_ref().is_none_or(is_program), Invalid::Program),
            (has_ca || self.acme_ca.is_none(), Invalid::NoCa("--acme-ca")),
            (
                has_ca || self.external_account.is_none(),
                Invalid::NoCa("--acme-key-id"),
            ),
            (has_ca || self.dns_program.is_none(), Invalid::NoCa("--dns-program")),
        ];
        let broken = rules.into_iter().find(|(holds, _)| !holds);
        broken.map_or(Ok(()), |(_, invalid)| Err(invalid))
    }

    /// Returns the directory of the CA; none if the administrator has chosen no CA.
    pub fn directory(&self) -> Option<&str> {
        let default = self.email.as_ref().map(|_| LETS_ENCRYPT);
        self.acme_directory.as_deref().or(default)
    }

    /// Returns the reason why the cluster cannot get a certificate for this host by itself, with the remedy.
    pub fn obstacle(&self, host: &str) -> Option<&'static str> {
        if is_private(host) {
            None
        } else if is_wildcard(host) && self.dns_program.is_none() {
            Some(
                "a wildcard needs DNS-01 or your own certificate: run `revoada ingress enable --dns-program PATH`, or apply a TLS Secret",
            )
        } else if self.directory().is_none() {
            Some(
                "the ingress has no CA for public names: run `revoada ingress enable --email ADDRESS`, or apply a TLS Secret",
            )
        } else {
            None
        }
    }

    /// Returns a value that changes with any setting.
    pub(crate) fn digest(&self) -> String {
        let text = serde_json::to_vec(self).unwrap_or_default();
        blake3::hash(&text).to_hex()[..16].to_owned()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::InvalidCertificateSettings as Invalid;
    use super::*;

    fn settings(fields: Value) -> CertificateSettings {
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn no_ca_is_asked_unless_the_administrator_chooses_one() {
        assert_eq!(settings(json!({})).directory(), None);
        assert_eq!(
            settings(json!({ "email": "me@example.org" })).directory(),
            Some(LETS_ENCRYPT)
        );
        let own = settings(json!({ "email": "me@example.org", "acmeDirectory": "https://[::1]:14000/dir" }));
        assert_eq!(
            (own.validate(), own.directory()),
            (Ok(()), Some("https://[::1]:14000/dir"))
        );
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        let account = json!({ "keyId": "a", "hmacKey": "not base64" });
        for (fields, refusal) in [
            (json!({ "email": "me" }), Invalid::Email),
            (json!({ "email": "me@example.org,you@example.org" }), Invalid::Email),
            (
                json!({ "acmeDirectory": "http://ca.example.org/dir" }),
                Invalid::Directory,
            ),
            (
                json!({ "acmeDirectory": "https://me:secret@ca.example.org" }),
                Invalid::Directory,
            ),
            (json!({ "acmeCa": "text" }), Invalid::Ca),
            (json!({ "externalAccount": account }), Invalid::ExternalAccount),
            (json!({ "dnsProgram": "hook" }), Invalid::Program),
            (json!({ "dnsProgram": "/bin/hook" }), Invalid::NoCa("--dns-program")),
        ] {
            assert_eq!(settings(fields).validate(), Err(refusal));
        }
    }
}
