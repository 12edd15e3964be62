//! Decides which requests a node's audit log records.

use std::sync::Arc;

use super::{AuditLog, AuditedBackend};
use crate::access::{AccessControl, AuthenticatedCaller};
use crate::backend::StoreBackend;

/// The audit log of a node, for its APIs. The default records nothing.
#[derive(Debug, Clone, Default)]
pub struct AuditTrail {
    /// The log.
    pub log: Option<AuditLog>,
}

impl AuditTrail {
    /// Returns a backend that records the operations of `caller`.
    pub fn backend(
        &self,
        backend: Arc<dyn StoreBackend>,
        caller: &AuthenticatedCaller,
        _: &AccessControl,
    ) -> Arc<dyn StoreBackend> {
        match &self.log {
            Some(log) => Arc::new(AuditedBackend::new(backend, log.clone(), caller.user())),
            None => backend,
        }
    }
}
