//! The client of a CA that speaks ACME (RFC 8555): its account, and its renewal information (RFC 9773).

mod dns_program;
mod http;
mod order;

use std::ops::Range;

use instant_acme::{Account, CertificateIdentifier, Error, ExternalAccountKey, NewAccount, Problem};
use revoada_core::error::ErrorChain;
use revoada_net::proxy_settings::ProxySettings;
use revoada_net::tls;
use serde::{Deserialize, Serialize};

pub(crate) use self::http::CaClient;
pub(crate) use self::order::{CertificateOrder, OrderProgress};
use crate::{CertificateSettings, KeyedCertificate, LETS_ENCRYPT};

/// The page with the current terms of Let's Encrypt.
const LETS_ENCRYPT_TERMS: &str = "https://letsencrypt.org/repository/";
/// The reason of an attempt that has ended before its order.
pub(crate) const CA_IS_SLOW: &str = "the CA is still working on the order";
const PROBLEM_PREFIX: &str = "urn:ietf:params:acme:error:";

/// A failed attempt to get a certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct AcmeFailure {
    pub(crate) reason: String,
    /// The CA has refused, which ends the order. After any other failure the order can continue.
    pub(crate) is_refusal: bool,
    /// The CA does not know the account any more, or has deactivated it.
    pub(crate) is_account_lost: bool,
    /// The CA has denied a request to the account. It may deny only that request, or all.
    pub(crate) is_unauthorized: bool,
    /// The pause that the CA asks for.
    pub(crate) retry_after_ms: u64,
}

impl AcmeFailure {
    pub(crate) fn temporary(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_refusal: false,
            is_account_lost: false,
            is_unauthorized: false,
            retry_after_ms: 0,
        }
    }

    pub(crate) fn refusal(reason: impl Into<String>) -> Self {
        Self {
            is_refusal: true,
            ..Self::temporary(reason)
        }
    }
}

fn kind_of(problem: &Problem) -> &str {
    let kind = problem.r#type.as_deref().unwrap_or("unknown");
    kind.strip_prefix(PROBLEM_PREFIX).unwrap_or(kind)
}

impl From<&Problem> for AcmeFailure {
    fn from(problem: &Problem) -> Self {
        let kind = kind_of(problem);
        let further = problem.subproblems.iter().filter_map(|part| part.detail.as_deref());
        let details: Vec<&str> = problem.detail.as_deref().into_iter().chain(further).collect();
        let is_account_lost = kind == "accountDoesNotExist";
        Self {
            reason: format!("the CA reports: {} ({kind})", details.join("; ")),
            is_refusal: !is_account_lost && !matches!(kind, "badNonce" | "serverInternal"),
            is_account_lost,
            is_unauthorized: kind == "unauthorized",
            retry_after_ms: 0,
        }
    }
}

impl From<Error> for AcmeFailure {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(problem) => Self::from(&problem),
            Error::Json(_) => Self::temporary("the CA's answer is not one of ACME; check --acme-directory"),
            other => Self::temporary(ErrorChain(&other).to_string()),
        }
    }
}

/// The cluster's account at a CA.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredAccount {
    directory: String,
    email: Option<String>,
    /// The key id of its external account; empty for none. Version 0.8.0 has not recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    external_key_id: Option<String>,
    /// Its address and its key, in the JSON of instant-acme.
    credentials: String,
}

fn external_key_id(settings: &CertificateSettings) -> &str {
    settings.external_account.as_ref().map_or("", |one| &one.key_id)
}

impl StoredAccount {
    /// Returns the record to keep with these settings: none without a CA. An unknown key id is taken to be the present one,
    /// because many CAs accept external credentials only once.
    pub fn kept_with(&self, settings: &CertificateSettings) -> Option<Self> {
        let mut kept = settings.directory().map(|_| self.clone())?;
        kept.external_key_id
            .get_or_insert_with(|| external_key_id(settings).to_owned());
        Some(kept)
    }

    /// Returns true if both are records of one account.
    pub fn is_same_account(&self, other: &Self) -> bool {
        self.credentials == other.credentials
    }
}

/// Sends the contact to the CA. Every account may do that, so a denial means that the account is deactivated or revoked (RFC
/// 8555, section 7.3.6).
pub(crate) async fn send_contact(account: &Account, settings: &CertificateSettings) -> Result<(), AcmeFailure> {
    let contact = contact_of(settings);
    let sent = account.update_contacts(contact.as_deref().as_slice()).await;
    sent.map_err(|error| match AcmeFailure::from(error) {
        denied if denied.is_unauthorized => AcmeFailure {
            is_account_lost: true,
            ..AcmeFailure::temporary(format!(
                "the account is no longer valid, so the next attempt creates one; {}",
                denied.reason
            ))
        },
        other => other,
    })
}

fn contact_of(settings: &CertificateSettings) -> Option<String> {
    settings.email.as_ref().map(|email| format!("mailto:{email}"))
}

/// Opens the stored account, or creates one if that is for another CA or another external account. Returns it with the record to
/// store.
pub(crate) async fn open_account(
    client: &CaClient,
    settings: &CertificateSettings,
    stored: Option<&StoredAccount>,
) -> Result<(Account, StoredAccount), AcmeFailure> {
    let builder = Account::builder_with_http(Box::new(client.clone()));
    let (contact, key_id) = (contact_of(settings), external_key_id(settings));
    let contact: Vec<&str> = contact.as_deref().into_iter().collect();
    let stored = stored.filter(|stored| {
        stored.directory == client.directory() && stored.external_key_id.as_ref().is_none_or(|own| own == key_id)
    });
    let (account, credentials) = match stored {
        Some(stored) => {
            let credentials = serde_json::from_str(&stored.credentials).map_err(Error::Json)?;
            let account = builder.from_credentials(credentials).await?;
            if stored.email != settings.email {
                send_contact(&account, settings).await?;
            }
            (account, stored.credentials.clone())
        }
        None => {
            let external = settings.external_account.as_ref();
            let external =
                external.and_then(|one| Some(ExternalAccountKey::new(one.key_id.clone(), &one.key_bytes()?)));
            let request = NewAccount {
                contact: &contact,
                // `ingress enable` has shown them.
                terms_of_service_agreed: true,
                only_return_existing: false,
            };
            let (account, credentials) = builder
                .create(&request, client.directory().to_owned(), external.as_ref())
                .await?;
            (account, serde_json::to_string(&credentials).map_err(Error::Json)?)
        }
    };
    let stored = StoredAccount {
        directory: client.directory().to_owned(),
        email: settings.email.clone(),
        external_key_id: Some(key_id.to_owned()),
        credentials,
    };
    Ok((account, stored))
}

/// Returns the name by which its CA knows a certificate.
fn identifier_of(certificate: &KeyedCertificate) -> Option<CertificateIdentifier<'static>> {
    let chain = tls::certificates_in(&certificate.chain).ok()?;
    Some(CertificateIdentifier::try_from(chain.first()?).ok()?.into_owned())
}

/// The CA's advice on the renewal of a certificate.
pub(crate) struct RenewalAdvice {
    pub window_ms: Range<u64>,
    /// The time for which the advice holds.
    pub ask_after_ms: u64,
}

/// Asks the CA when to renew a certificate; none if it offers no such information.
pub(crate) async fn renewal_advice(
    account: &Account,
    certificate: &KeyedCertificate,
) -> Result<Option<RenewalAdvice>, AcmeFailure> {
    let Some(identifier) = identifier_of(certificate) else {
        return Ok(None);
    };
    let (information, ask_after) = match account.renewal_info(&identifier).await {
        Err(Error::Unsupported(_)) => return Ok(None),
        answer => answer?,
    };
    let window = information.suggested_window;
    let [start_ms, end_ms] = [window.start, window.end].map(|time| time.unix_timestamp().max(0).unsigned_abs() * 1_000);
    Ok(Some(RenewalAdvice {
        window_ms: start_ms..end_ms,
        ask_after_ms: ask_after.as_secs().saturating_mul(1_000),
    }))
}

/// Returns the address of the terms of the chosen CA, if it has any. Any CA but the default one is asked for them.
///
/// # Errors
/// The CA does not answer.
pub async fn terms_of_service(
    settings: &CertificateSettings,
    proxies: ProxySettings,
) -> Result<Option<String>, AcmeFailure> {
    match settings.directory() {
        None => Ok(None),
        Some(LETS_ENCRYPT) => Ok(Some(LETS_ENCRYPT_TERMS.to_owned())),
        Some(_) => {
            let directory = CaClient::of(settings, proxies)?.read_directory().await?;
            Ok(directory["meta"]["termsOfService"].as_str().map(str::to_owned))
        }
    }
}
