//! Results of the health checks of backends, keyspaces and clusters.

use serde::{Deserialize, Serialize};

/// Result of one health check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// Its name, in kebab-case.
    pub name: String,
    /// The check passed.
    pub ok: bool,
    /// The finding, as text for people.
    pub detail: String,
}

impl HealthCheck {
    /// Marks a warning in its detail, which nodes and clients of every version forward and show.
    const WARNING_PREFIX: &'static str = "warning: ";

    /// Makes a check that reports a problem but passes, so that it stops neither restarts nor load balancers.
    pub fn warning(name: &str, problem: &str) -> Self {
        Self {
            name: name.to_owned(),
            ok: true,
            detail: format!("{}{problem}", Self::WARNING_PREFIX),
        }
    }

    /// Returns true if the check passes with a warning.
    pub fn is_warning(&self) -> bool {
        self.ok && self.detail.starts_with(Self::WARNING_PREFIX)
    }
}

/// Health of a backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendHealth {
    /// The checks; the backend is healthy when all are ok.
    pub checks: Vec<HealthCheck>,
    /// The number of resources.
    pub resource_count: u64,
    /// The number of watches that are open.
    pub subscriber_count: u64,
    /// Age of the newest state that a stale read returns, in milliseconds; 0 where writes are visible at once.
    pub freshness_ms: u64,
}

impl BackendHealth {
    /// Returns true if every check is ok.
    pub fn is_healthy(&self) -> bool {
        self.checks.iter().all(|check| check.ok)
    }
}
