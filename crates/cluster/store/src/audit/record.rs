//! The content of a line before a log numbers and chains it.

use std::sync::Arc;

use revoada_core::error::ErrorKind;

use crate::access::CallerApi;
use crate::limits::{AUDIT_REFERENCE_CHARS_MAX, AUDIT_WHO_CHARS_MAX};

/// The name in the lines that a log writes about itself.
pub(super) const LOG_ITSELF: &str = "revoada";

/// The caller of an operation.
#[derive(Debug, Clone)]
pub(crate) struct AuditActor {
    pub who: Arc<str>,
    pub address: Option<Arc<str>>,
    pub api: Option<CallerApi>,
}

impl AuditActor {
    /// Makes an actor without an address.
    pub fn named(who: &str) -> Self {
        Self::shared(&who.into())
    }

    /// As [`Self::named`], without a copy unless the name has to be shortened to bound the length of a line.
    pub fn shared(who: &Arc<str>) -> Self {
        let who = match who.char_indices().nth(AUDIT_WHO_CHARS_MAX) {
            Some((end, _)) => who[..end].into(),
            None => Arc::clone(who),
        };
        Self {
            who,
            address: None,
            api: None,
        }
    }

    /// Makes the actor of a request, which came from `address` through `api`.
    pub fn calling(who: &Arc<str>, address: Option<&Arc<str>>, api: CallerApi) -> Self {
        Self {
            address: address.cloned(),
            api: Some(api),
            ..Self::shared(who)
        }
    }

    /// Makes the record of an operation.
    pub fn did(&self, verb: &'static str, reference: Option<String>, outcome: &'static str) -> AuditRecord {
        AuditRecord {
            actor: self.clone(),
            verb,
            // References that the backend refuses and filters can have any length.
            reference: reference.map(|text| text.chars().take(AUDIT_REFERENCE_CHARS_MAX).collect()),
            outcome,
            revision: None,
        }
    }
}

/// Content of a line before the log adds its number, its time and the digest of its predecessor.
#[derive(Debug, Clone)]
pub(crate) struct AuditRecord {
    pub actor: AuditActor,
    pub verb: &'static str,
    pub reference: Option<String>,
    pub outcome: &'static str,
    pub revision: Option<u64>,
}

impl AuditRecord {
    /// Adds the revision of the answer.
    pub fn at(self, revision: Option<u64>) -> Self {
        Self { revision, ..self }
    }

    pub fn is_refusal(&self) -> bool {
        REFUSALS.iter().any(|kind| kind.name() == self.outcome)
    }
}

const REFUSALS: [ErrorKind; 2] = [ErrorKind::Denied, ErrorKind::Unauthenticated];

/// Returns true if the caller lacked a valid credential or the permission.
pub(super) fn is_refusal(kind: ErrorKind) -> bool {
    REFUSALS.contains(&kind)
}
