//! The conformance suite for backends.
//!
//! Each case states the capabilities that it needs. A backend that lacks one does not run the case, and the [`ConformanceReport`]
//! names the case and the reason: nothing is left out in silence, and a test asserts which capabilities its backend
//! lacks. Rejected: one test function per case by a macro. A case that was left out looks like one that passed.

mod cases;
mod dialect;
mod fixtures;
mod snapshots;
mod table;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use crate::backend::StoreBackend;
use crate::capability::{Capabilities, Capability};

pub use dialect::ResourceDialect;
use dialect::TestedBackend;
pub use fixtures::data_set;
pub use snapshots::{resource_section, restores_everywhere};

/// An empty backend for one case.
pub type FreshBackend = Pin<Box<dyn Future<Output = Arc<dyn StoreBackend>> + Send>>;

/// A running case.
type RunningCase<'a> = Pin<Box<dyn Future<Output = CaseResult> + Send + 'a>>;

/// Result of a case; the error is one sentence.
pub type CaseResult = Result<(), String>;

/// One required behaviour.
struct ConformanceCase {
    /// The required behaviour, as a sentence.
    name: &'static str,
    needs: &'static [Capability],
    run: for<'a> fn(&'a TestedBackend<'a>) -> RunningCase<'a>,
}

/// Results of the suite for one backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConformanceReport {
    /// The backend's name.
    pub backend: String,
    /// Capabilities that the backend states.
    pub capabilities: Capabilities,
    /// The cases that passed.
    pub passed: Vec<&'static str>,
    /// The cases that failed, with the finding.
    pub failed: Vec<(&'static str, String)>,
    /// The cases that were not run, with the first capability that is missing.
    pub not_run: Vec<(&'static str, Capability)>,
}

impl ConformanceReport {
    /// Asserts that every case passed, and that the backend lacks exactly the capabilities in `missing`.
    ///
    /// # Panics
    /// With the whole report.
    pub fn assert_passed(&self, missing: &[Capability]) {
        let mut missed: Vec<Capability> = self.not_run.iter().map(|(_, capability)| *capability).collect();
        missed.sort_unstable();
        missed.dedup();
        assert!(self.failed.is_empty() && missed == missing, "{self:#?}");
    }
}

/// Runs every case against an empty backend from `fresh`, which stores resources as they are given.
pub async fn run(fresh: impl Fn() -> FreshBackend) -> ConformanceReport {
    run_in(&ResourceDialect::OURS, fresh).await
}

/// Runs every case against an empty backend from `fresh`, with the resources of `dialect`.
pub async fn run_in(dialect: &ResourceDialect, fresh: impl Fn() -> FreshBackend) -> ConformanceReport {
    let mut report = ConformanceReport {
        backend: String::new(),
        capabilities: Capabilities::default(),
        passed: Vec::new(),
        failed: Vec::new(),
        not_run: Vec::new(),
    };
    for case in cases::ALL {
        let backend = fresh().await;
        report.backend = backend.name().to_owned();
        let capabilities = backend.capabilities();
        report.capabilities = capabilities;
        if let Some(missing) = case.needs.iter().find(|needed| !capabilities.has(**needed)) {
            report.not_run.push((case.name, *missing));
            continue;
        }
        let subject = TestedBackend {
            backend: &*backend,
            dialect,
        };
        match (case.run)(&subject).await {
            Ok(()) => report.passed.push(case.name),
            Err(found) => report.failed.push((case.name, found)),
        }
    }
    report
}
