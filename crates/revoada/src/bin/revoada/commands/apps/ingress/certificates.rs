//! The flags of `ingress enable` for certificates, `ingress ca` and `ingress retry`.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use revoada_certificates::{CertificateSettings, ExternalAccount, terms_of_service};
use revoada_core::error::ErrorKind;
use revoada_ingress::IngressStatus;
use revoada_net::proxy_settings::ProxySettings;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::printable::printable;

/// The most bytes that are read of a file. The settings' own limits are lower.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The longest wait for a new leader to read or create the local CA.
const CA_WAIT_MAX: Duration = Duration::from_secs(10);
const CA_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
#[command(next_help_heading = "Certificates")]
pub struct CertificateFlags {
    /// Get certificates for public names from Let's Encrypt, with this contact
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Use the CA with this ACME directory instead of Let's Encrypt
    #[arg(long, value_name = "URL")]
    acme_directory: Option<String>,
    /// Root certificates, in PEM, for the HTTPS of a private CA
    #[arg(long, value_name = "FILE")]
    acme_ca: Option<PathBuf>,
    /// Key id of the external account, for a CA that requires one
    #[arg(long, value_name = "ID", requires = "acme_key_file")]
    acme_key_id: Option<String>,
    /// File with the HMAC key of the external account
    #[arg(long, value_name = "FILE", requires = "acme_key_id")]
    acme_key_file: Option<PathBuf>,
    /// Prove names by DNS-01: the leader runs PATH present|cleanup NAME VALUE
    #[arg(long, value_name = "PATH")]
    dns_program: Option<PathBuf>,
    /// Prove names by HTTP-01 again
    #[arg(long, conflicts_with = "dns_program")]
    no_dns_program: bool,
    /// Forget the earlier settings of the CA
    #[arg(long)]
    no_acme: bool,
}

fn read_text(path: &Path) -> Result<String, CliError> {
    let mut text = String::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
    read.map(|_| text).map_err(|error| CliError::unreadable(path, &error))
}

impl CertificateFlags {
    /// Returns the settings with these changes.
    pub fn apply_to(self, before: CertificateSettings) -> Result<CertificateSettings, CliError> {
        let mut before = if self.no_acme {
            CertificateSettings::default()
        } else {
            before
        };
        // They belong to the former CA.
        if self.acme_directory.is_some() && self.acme_directory != before.acme_directory {
            (before.acme_ca, before.external_account) = (None, None);
        }
        let hmac_key = self.acme_key_file.as_deref().map(read_text).transpose()?;
        let external_account = self
            .acme_key_id
            .zip(hmac_key)
            .map(|(key_id, hmac_key)| ExternalAccount {
                key_id,
                hmac_key: hmac_key.trim().to_owned(),
            });
        let settings = CertificateSettings {
            email: self.email.or(before.email),
            acme_directory: self.acme_directory.or(before.acme_directory),
            acme_ca: self.acme_ca.as_deref().map(read_text).transpose()?.or(before.acme_ca),
            external_account: external_account.or(before.external_account),
            dns_program: self.dns_program.or(before.dns_program).filter(|_| !self.no_dns_program),
        };
        settings
            .validate()
            .map_err(|invalid| CliError::invalid(invalid.to_string()))?;
        Ok(settings)
    }
}

/// Returns the line that tells an administrator which terms the cluster will accept; none without a CA.
pub async fn terms_notice(settings: &CertificateSettings) -> Option<String> {
    let directory = settings.directory()?;
    let terms = match terms_of_service(settings, ProxySettings::from_environment()).await {
        Ok(Some(terms)) => format!("Enabling the ingress accepts its terms: {terms}"),
        Ok(None) => "It names no terms.".to_owned(),
        // The nodes may reach a CA that this machine does not.
        Err(failure) => format!("Enabling the ingress accepts its terms, which cannot be shown: {failure}"),
    };
    Some(format!(
        "Certificates for public names come from {}. {}",
        printable(directory),
        printable(&terms)
    ))
}

/// Prints the root certificate of the local CA.
pub async fn print_local_ca(context: &CommandContext) -> Result<(), CliError> {
    let deadline = Instant::now() + CA_WAIT_MAX;
    loop {
        let status: IngressStatus = context.call(async |client| client.ingress_status().await).await?;
        match status.certificates.local_ca {
            Some(root) => return context.out.value(&json!({ "certificate": root }), || root.clone()),
            None if !status.enabled => {
                let error = CliError::new(ErrorKind::NotFound, "the ingress is not enabled, so it has no local CA");
                return Err(error.hint("run `revoada ingress enable`"));
            }
            None if Instant::now() >= deadline => {
                let error = CliError::new(ErrorKind::Unavailable, "no leader has the local CA ready");
                return Err(error.hint("`revoada status` shows whether the cluster has a leader"));
            }
            None => sleep(CA_POLL_INTERVAL).await,
        }
    }
}

/// Replaces the local CA, and prints the new root certificate.
pub async fn rotate_local_ca(context: &CommandContext, yes: bool) -> Result<(), CliError> {
    let question =
        "the local CA will be replaced, and clients will refuse all private names until they trust the new root";
    context.confirm(question, yes).await?;
    let root: String = context
        .call(async |client| client.ingress_operation("rotate-ca", &Value::Null).await)
        .await?;
    if !context.out.is_json() {
        crate::output::note(
            "the local CA is replaced: give this root to your clients, and remove the old one from them",
        );
    }
    context.out.value(&json!({ "certificate": root }), || root.clone())
}

/// Ends the pause after a failed order.
pub async fn retry(context: &CommandContext, host: &str) -> Result<(), CliError> {
    let request = json!(host.to_ascii_lowercase());
    context.name_target()?;
    let _: Value = context
        .call(async |client| client.ingress_operation("retry", &request).await)
        .await?;
    context.out.value(&json!({ "host": request }), || {
        format!(
            "the leader asks the CA again for {}; `revoada ingress` shows the result\n",
            printable(host)
        )
    })
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    fn changed(before: &CertificateSettings, flags: &str) -> Result<CertificateSettings, CliError> {
        let matches = CertificateFlags::augment_args(Command::new("enable")).get_matches_from(flags.split(' '));
        CertificateFlags::from_arg_matches(&matches)
            .unwrap()
            .apply_to(before.clone())
    }

    #[test]
    fn a_setting_stays_until_a_flag_changes_it() {
        let none = CertificateSettings::default();
        let mut first = changed(&none, "enable --email me@example.org --dns-program /bin/dns").unwrap();
        assert_eq!(changed(&first, "enable").unwrap(), first);
        assert_eq!(changed(&first, "enable --no-dns-program").unwrap().dns_program, None);
        assert_eq!(changed(&first, "enable --no-acme").unwrap(), none);
        assert!(changed(&none, "enable --dns-program /bin/dns").is_err());

        let (key_id, hmac_key) = ("id".to_owned(), "a2V5".to_owned());
        first.external_account = Some(ExternalAccount { key_id, hmac_key });
        let other = changed(&first, "enable --acme-directory https://ca.example.org/dir").unwrap();
        assert_eq!((other.external_account, other.email), (None, first.email));
    }
}
