//! The reads that a session was refused, so that live updates do not repeat them.
//!
//! The audit log records each refusal, and an open tab would add a line every few seconds. A refusal is kept until the users
//! and roles change, or the person opens a page; nothing that was allowed is kept. Rejected: no updates of a refused view,
//! which misses views that are refused only in part, and a permission that is granted later.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use revoada_client::Failure;
use revoada_core::error::ErrorKind;

use crate::limits::REFUSED_READS_MAX;

/// Refusals by the path of their read, under one state of the users and roles.
#[derive(Default)]
pub struct RefusedReads {
    /// The revision of that state; none for an administrator, and while the node cannot confirm it.
    pub revision: Option<u64>,
    by_path: Mutex<BTreeMap<String, Failure>>,
}

impl RefusedReads {
    pub fn under(revision: Option<u64>) -> Self {
        let by_path = Mutex::default();
        Self { revision, by_path }
    }

    pub fn find(&self, path: &str) -> Option<Failure> {
        self.by_path.lock().get(path).cloned()
    }

    /// Keeps a failure if it is a refusal.
    pub fn note(&self, path: &str, failure: &Failure) {
        let mut by_path = self.by_path.lock();
        if failure.kind == ErrorKind::Denied && by_path.len() < REFUSED_READS_MAX {
            by_path.insert(path.to_owned(), failure.clone());
        }
    }
}
