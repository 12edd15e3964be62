//! The decisions about a host name: which Secret it uses, and when a CA is asked. They do no I/O and read no clock.

use std::ops::Range;

use crate::acme::AcmeFailure;
use crate::names::is_private;
use crate::record::{CertificateRecord, FailedAttempt, IssuedCertificate, OwnCertificate};
use crate::{CertificateSettings, KeyedCertificate, TlsSecret};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// The first and the longest pause after the CA has refused. Let's Encrypt allows five failed validations of a name in an hour.
const REFUSAL_PAUSE_MS: Range<u64> = MINUTE_MS..6 * HOUR_MS;
/// The first and the longest pause after another failure, which counts against no limit of the CA.
const FAILURE_PAUSE_MS: Range<u64> = 2_000..10 * MINUTE_MS;
/// The longest pause that a CA can ask for. Its limits reach over a week.
const RETRY_AFTER_MS_MAX: u64 = 7 * 24 * HOUR_MS;
/// The shortest and the longest pause between two requests for renewal information (RFC 9773, section 4.3.2).
const ASK_PAUSE_MS: Range<u64> = MINUTE_MS..24 * HOUR_MS;
/// The pause after a request for renewal information has failed (RFC 9773, section 4.3.3).
pub(crate) const ASK_AGAIN_MS: u64 = 6 * HOUR_MS;
/// The most characters of a reason that are stored.
const REASON_CHARS_MAX: usize = 600;

/// The wish of a route for a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateWish {
    /// The namespace that the host name belongs to. Only its Secrets count.
    pub namespace: String,
    /// The Secret that the route names. Without one, any TLS Secret of the namespace that covers the host counts.
    pub secret: Option<String>,
}

/// The own certificate of a host.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SecretChoice {
    pub own: Option<OwnCertificate>,
    /// The reason why a Secret is not used.
    pub refusal: Option<String>,
}

/// Chooses the own certificate of a host. A refused Secret leaves the `present` one in place.
pub(crate) fn choose_secret(
    host: &str,
    wish: &CertificateWish,
    present: Option<&OwnCertificate>,
    secrets: &[TlsSecret],
    now_ms: u64,
) -> SecretChoice {
    let present = present.filter(|own| own.namespace == wish.namespace);
    let of_namespace = || secrets.iter().filter(|secret| secret.namespace == wish.namespace);
    let named = |name: &str| of_namespace().find(|secret| secret.name == name);
    let secret = match &wish.secret {
        Some(name) => named(name),
        None => {
            let covering = of_namespace().filter_map(|secret| Some((secret, secret.content.as_ref().ok()?)));
            let covering = covering.filter(|(_, certificate)| certificate.covers(host));
            let best =
                covering.max_by_key(|(_, certificate)| (certificate.is_valid_at(now_ms), certificate.not_after_ms));
            // The names of a broken Secret are unknown, so it counts only for the hosts that have used it.
            let broken = || named(&present?.secret).filter(|secret| secret.content.is_err());
            best.map(|(secret, _)| secret).or_else(broken)
        }
    };
    let Some(secret) = secret else {
        return SecretChoice {
            own: None,
            refusal: None,
        };
    };
    let is_present_valid = present.is_some_and(|own| own.certificate.is_valid_at(now_ms));
    let reason = match &secret.content {
        Err(invalid) => invalid.to_string(),
        Ok(certificate) if !certificate.covers(host) => format!("its certificate is not for {host}"),
        Ok(certificate) if is_present_valid && !certificate.is_valid_at(now_ms) => {
            "its certificate has expired, or is not valid yet".to_owned()
        }
        Ok(certificate) => {
            let own = OwnCertificate {
                namespace: secret.namespace.clone(),
                secret: secret.name.clone(),
                certificate: certificate.clone(),
            };
            return SecretChoice {
                own: Some(own),
                refusal: None,
            };
        }
    };
    SecretChoice {
        own: present.cloned(),
        refusal: Some(format!(
            "the Secret {}/{} is refused: {reason}",
            secret.namespace, secret.name
        )),
    }
}

/// Work for a host name that a route has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CertificateStep {
    /// Have the local CA issue a certificate.
    IssueLocally,
    /// Place an order at the CA, or continue the one that is pending.
    Order,
    /// Ask the CA when to renew.
    AskRenewalTime,
}

/// Returns the work that is due for a host name of a route.
pub(crate) fn next_step(
    host: &str,
    record: &CertificateRecord,
    settings: &CertificateSettings,
    now_ms: u64,
) -> Option<CertificateStep> {
    let has_own = record
        .own
        .as_ref()
        .is_some_and(|own| own.certificate.is_valid_at(now_ms));
    if has_own || settings.obstacle(host).is_some() {
        return None;
    }
    let directory = settings.directory().filter(|_| !is_private(host));
    let issued = record
        .issued
        .as_ref()
        .filter(|issued| issued.directory.as_deref() == directory);
    let is_due = issued.is_none_or(|issued| {
        // The local CA's certificate is in the future after the clock was set back.
        now_ms >= issued.renew_ms || directory.is_none() && now_ms < issued.certificate.not_before_ms
    });
    if !is_due {
        let ask_ms = issued?.ask_ms?;
        return (now_ms >= ask_ms).then_some(CertificateStep::AskRenewalTime);
    }
    let is_paused = record.failure.as_ref().is_some_and(|failure| {
        (failure.at_ms..failure.retry_ms).contains(&now_ms) && failure.settings == settings.digest()
    });
    match directory {
        _ if is_paused => None,
        Some(_) => Some(CertificateStep::Order),
        None => Some(CertificateStep::IssueLocally),
    }
}

/// Returns what stays of a record when no route has its host. A CA's certificate is kept until it expires, because CAs limit how
/// often they certify a name.
pub(crate) fn without_route(record: &CertificateRecord, now_ms: u64) -> Option<CertificateRecord> {
    let issued = record.issued.as_ref()?;
    (issued.directory.is_some() && now_ms < issued.certificate.not_after_ms).then(|| CertificateRecord {
        issued: Some(issued.clone()),
        ..CertificateRecord::default()
    })
}

/// Returns the record of a failed attempt, with the time of the next one.
pub(crate) fn after_failure(
    before: Option<&FailedAttempt>,
    failure: &AcmeFailure,
    settings: &CertificateSettings,
    now_ms: u64,
) -> FailedAttempt {
    let settings = settings.digest();
    let before = before.filter(|before| before.settings == settings);
    let (count, refusals) = before.map_or((0, 0), |before| (before.count, before.refusals));
    let (pauses, doublings) = match failure.is_refusal {
        true => (REFUSAL_PAUSE_MS, refusals),
        false => (FAILURE_PAUSE_MS, count),
    };
    let pause_ms = (pauses.start << doublings.min(16)).min(pauses.end);
    let printable = |character: char| if character.is_control() { ' ' } else { character };
    FailedAttempt {
        reason: failure.reason.chars().take(REASON_CHARS_MAX).map(printable).collect(),
        count: count.saturating_add(1),
        refusals: refusals.saturating_add(failure.is_refusal.into()),
        at_ms: now_ms,
        retry_ms: now_ms + pause_ms.max(failure.retry_after_ms.min(RETRY_AFTER_MS_MAX)),
        settings,
    }
}

impl IssuedCertificate {
    /// Returns the record of a new certificate, which is renewed after two thirds of its lifetime.
    pub fn new(directory: Option<&str>, certificate: KeyedCertificate, now_ms: u64) -> Self {
        let two_thirds_ms = certificate.not_after_ms - certificate.lifetime_ms() / 3;
        let mut issued = Self {
            directory: directory.map(str::to_owned),
            certificate,
            obtained_ms: now_ms,
            renew_ms: 0,
            ask_ms: directory.map(|_| now_ms),
            generation: 0,
        };
        issued.renew_ms = two_thirds_ms.max(issued.earliest_renewal_ms());
        issued
    }

    /// Returns the time before which no successor is ordered. A wrong clock or a confused CA cannot cause a stream of orders.
    fn earliest_renewal_ms(&self) -> u64 {
        self.obtained_ms + (self.certificate.lifetime_ms() / 3).clamp(1_000, HOUR_MS)
    }

    /// Moves the renewal into the window that the CA suggests. The last sixth of the lifetime stays free for retries.
    pub fn follow_window(&mut self, window_ms: Range<u64>, ask_after_ms: u64, now_ms: u64) {
        let certificate = &self.certificate;
        if !window_ms.is_empty() {
            let latest_ms = certificate.not_after_ms - certificate.lifetime_ms() / 6;
            let end_ms = window_ms.end.min(latest_ms);
            let start_ms = window_ms.start.max(certificate.not_before_ms).min(end_ms);
            // The CA wants a random time. This one stays the same for as long as the window does.
            let digest = blake3::hash(certificate.chain.as_bytes());
            let share = u64::from(digest.as_bytes()[0]);
            self.renew_ms = (start_ms + (end_ms - start_ms) * share / 256).max(self.earliest_renewal_ms());
        }
        self.ask_ms = Some(now_ms + ask_after_ms.clamp(ASK_PAUSE_MS.start, ASK_PAUSE_MS.end));
    }
}

#[cfg(test)]
pub(crate) mod tests;
