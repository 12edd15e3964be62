//! The clock that callers give to audit logs and keyspaces, so that tests can set the time.

use std::sync::Arc;

/// A source of the time in milliseconds since the Unix epoch.
pub type MillisClock = Arc<dyn Fn() -> u64 + Send + Sync>;
