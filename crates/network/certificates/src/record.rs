//! The stored state of a host name. The records hold private keys, and no API returns them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::KeyedCertificate;

/// The certificates of one host name, and the progress toward the next one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CertificateRecord {
    /// The last certificate that was accepted from a Secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub own: Option<OwnCertificate>,
    /// The last certificate from a CA.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issued: Option<IssuedCertificate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<PendingOrder>,
    /// The last attempt, if it has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<FailedAttempt>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnCertificate {
    pub namespace: String,
    pub secret: String,
    pub certificate: KeyedCertificate,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IssuedCertificate {
    /// The directory of its CA; none for the local CA.
    pub directory: Option<String>,
    pub certificate: KeyedCertificate,
    /// The time at which it was received.
    pub obtained_ms: u64,
    /// The time from which its successor is due.
    pub renew_ms: u64,
    /// The time at which the CA is asked when to renew; none if it offers no renewal information.
    pub ask_ms: Option<u64>,
    /// The generation of the local CA that has signed it.
    #[serde(default, skip_serializing_if = "is_first_generation")]
    pub generation: u32,
}

pub(crate) const fn is_first_generation(generation: &u32) -> bool {
    *generation == 0
}

/// An order that the CA has accepted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingOrder {
    pub directory: String,
    pub url: String,
    /// The key of the future certificate, in PEM. It is stored before the CA sees it, so that any leader can finish the order.
    pub key: String,
    pub challenge: Option<PendingChallenge>,
}

/// Leaves out the key.
impl fmt::Debug for PendingOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the order {} with {:?}", self.url, self.challenge)
    }
}

/// The proof of control over a name, which has to be public until the CA has seen it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PendingChallenge {
    Http { token: String, answer: String },
    Dns { value: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailedAttempt {
    pub reason: String,
    /// Number of failed attempts in a row.
    pub count: u32,
    /// Number of those that the CA has refused.
    pub refusals: u32,
    pub at_ms: u64,
    pub retry_ms: u64,
    /// The digest of the settings of that attempt. Other settings are tried at once.
    pub settings: String,
}

impl CertificateRecord {
    /// Returns the own certificate if it is the one to serve: while it is valid, or for lack of another.
    pub fn served_own(&self, now_ms: u64) -> Option<&OwnCertificate> {
        let has_other = self
            .issued
            .as_ref()
            .is_some_and(|issued| now_ms < issued.certificate.not_after_ms);
        self.own
            .as_ref()
            .filter(|own| own.certificate.is_valid_at(now_ms) || !has_other)
    }

    /// Returns the certificate to serve.
    pub fn served(&self, now_ms: u64) -> Option<&KeyedCertificate> {
        let own = self.served_own(now_ms).map(|own| &own.certificate);
        own.or(self.issued.as_ref().map(|issued| &issued.certificate))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_readable() {
        let certificate = r#"{"chain":"c","key":"k","names":["a.test"],"not_before_ms":1,"not_after_ms":2}"#;
        let stored = [
            r#"{"own":{"namespace":"n","secret":"s","certificate":CERTIFICATE},"#,
            r#""issued":{"directory":"d","certificate":CERTIFICATE,"obtained_ms":3,"renew_ms":4,"ask_ms":5},"#,
            r#""order":{"directory":"d","url":"u","key":"k","challenge":{"http":{"token":"t","answer":"a"}}},"#,
            r#""failure":{"reason":"r","count":2,"refusals":1,"at_ms":6,"retry_ms":7,"settings":"x"}}"#,
        ];
        let stored = stored.concat().replace("CERTIFICATE", certificate);
        let record: CertificateRecord = serde_json::from_str(&stored).unwrap();
        assert_eq!(serde_json::to_string(&record).unwrap(), stored);
    }
}
