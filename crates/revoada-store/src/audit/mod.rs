//! A layer that records the caller of every operation, before a mutation is acknowledged.
//!
//! It wraps any backend and writes one line per operation (one per resource of an apply), never the body. BLAKE3 chains
//! the lines, so that a changed, missing or moved line shows. Lines of mutations are durable before the answer is sent;
//! lines of reads go with the next group. `health` is not recorded: it is polled and shows nothing of what is stored.
//!
//! Rejected: writing the line before the mutation. It would record a request without revision or outcome, and would
//! need a second line for the result.

mod line;
mod log;
#[cfg(test)]
mod pinned;
mod trail;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::resource::{KindSelector, ResourceRef};

pub use line::{AuditLine, AuditProblem, AuditVerified, NOTHING_BEFORE, verify};
pub use log::{AuditLog, AuditLogFailed, MillisClock, OpenAuditError};
pub use trail::AuditTrail;

use self::log::AuditRecord;
use crate::backend::{
    ApplyRequest, ApplyResult, BackendHealth, DeleteResult, HealthCheck, KindFilter, ListRequest, ReadOptions,
    ResourcePage, RestoreResult, SnapshotResult, StoreBackend, StoredResource,
};
use crate::capability::Capabilities;
use crate::error::StoreError;
use crate::limits::{AUDIT_REFERENCE_CHARS_MAX, AUDIT_WHO_CHARS_MAX};
use crate::watch::{WatchRequest, WatchStream};

/// A backend that records its operations, on behalf of one caller.
#[derive(Debug)]
pub struct AuditedBackend<B: ?Sized> {
    backend: Arc<B>,
    log: AuditLog,
    who: Arc<str>,
}

impl<B: StoreBackend + ?Sized> AuditedBackend<B> {
    /// Records the operations of `backend` in `log`, as done by `who`.
    pub fn new(backend: Arc<B>, log: AuditLog, who: &str) -> Self {
        Self {
            backend,
            log,
            who: caller(who),
        }
    }

    /// The same backend and log, on behalf of another caller.
    #[must_use]
    pub fn on_behalf_of(&self, who: &str) -> Self {
        Self {
            backend: Arc::clone(&self.backend),
            log: self.log.clone(),
            who: caller(who),
        }
    }

    /// The log.
    pub fn log(&self) -> &AuditLog {
        &self.log
    }

    /// Refuses mutations while the log cannot record them.
    fn ready(&self) -> Result<(), StoreError> {
        self.log.check().map_err(|failed| {
            StoreError::unavailable_because(
                "the request was refused, because the audit log cannot record it",
                failed,
            )
        })
    }

    fn line(
        &self,
        verb: &'static str,
        reference: Option<String>,
        outcome: Result<&'static str, &StoreError>,
    ) -> AuditRecord {
        let outcome = outcome.unwrap_or_else(|error| error.kind().name());
        // References that the backend refuses and filters can have any length.
        let reference = reference.map(|text| text.chars().take(AUDIT_REFERENCE_CHARS_MAX).collect());
        AuditRecord {
            who: Arc::clone(&self.who),
            verb,
            reference,
            outcome,
            revision: None,
        }
    }

    /// Makes the lines of a mutation durable before its answer goes out.
    ///
    /// If that fails, the answer to a mutation that was done is `OutcomeUnknown`: it happened, and the record of it may
    /// be lost. A mutation that failed keeps its own error.
    async fn settle<T>(&self, lines: Vec<AuditRecord>, answer: Result<T, StoreError>) -> Result<T, StoreError> {
        match (self.log.record_durably(lines).await, answer) {
            (Err(failed), Ok(_)) => Err(StoreError::outcome_unknown_because(
                "the request was carried out, but the audit log could not record it",
                failed,
            )),
            (_, answer) => answer,
        }
    }

    /// Queues the line of a read.
    async fn note<T>(&self, line: AuditRecord, answer: Result<T, StoreError>) -> Result<T, StoreError> {
        self.log.record(line).await.map_err(|failed| {
            StoreError::unavailable_because(
                "the request was refused, because the audit log cannot record it",
                failed,
            )
        })?;
        answer
    }
}

/// Shortens the caller's name, so that the length of a line is bounded.
fn caller(who: &str) -> Arc<str> {
    who.chars().take(AUDIT_WHO_CHARS_MAX).collect::<String>().into()
}

fn kinds(kind: &KindFilter, namespace: Option<&String>, name: Option<&String>) -> Option<String> {
    let mut text = kind.kind.clone().unwrap_or_else(|| "*".to_owned());
    if let Some(group) = kind.group.as_ref().filter(|group| !group.is_empty()) {
        text = format!("{text}.{group}");
    }
    match (namespace, name) {
        (None, None) => {}
        (namespace, name) => {
            let namespace = namespace.map_or("*", String::as_str);
            let name = name.map_or("*", String::as_str);
            text = format!("{text} {namespace}/{name}");
        }
    }
    Some(text)
}

#[async_trait]
impl<B: StoreBackend + ?Sized> StoreBackend for AuditedBackend<B> {
    fn name(&self) -> &str {
        self.backend.name()
    }

    fn capabilities(&self) -> Capabilities {
        self.backend.capabilities()
    }

    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        self.ready()?;
        let dry_run = request.dry_run;
        let verb = if dry_run { "apply-dry-run" } else { "apply" };
        let asked: Vec<ResourceRef> = request
            .resources
            .iter()
            .map(|resource| resource.reference.clone())
            .collect();
        let answer = self.backend.apply(request).await;

        let (applied, failed): (&[ApplyResult], _) = match &answer {
            Ok(applied) => (applied, None),
            Err(StoreError::PartlyApplied(partly)) => (&partly.applied, Some(&*partly.source)),
            Err(error) => (&[], Some(error)),
        };
        let mut lines: Vec<AuditRecord> = applied
            .iter()
            .map(|applied| AuditRecord {
                revision: Some(applied.revision),
                ..self.line(verb, Some(applied.reference.to_string()), Ok(applied.action.name()))
            })
            .collect();
        if let Some(error) = failed {
            // A dry run returns no results up to the error, so the error itself has to name one of several resources.
            let next = asked.get(applied.len()).filter(|_| !dry_run || asked.len() == 1);
            let reference = error.reference().or(next).map(ToString::to_string);
            lines.push(self.line(verb, reference, Err(error)));
        }
        self.settle(lines, answer).await
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        let answer = self.backend.get(reference, options).await;
        let mut line = self.line("get", Some(reference.to_string()), answer.as_ref().map(|_| "ok"));
        line.revision = answer.as_ref().ok().map(|got| got.revision);
        self.note(line, answer).await
    }

    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        let what = kinds(&request.kind, request.namespace.as_ref(), request.name.as_ref());
        let answer = self.backend.list(request).await;
        let mut line = self.line("list", what, answer.as_ref().map(|_| "ok"));
        line.revision = answer.as_ref().ok().map(|listing| listing.revision);
        self.note(line, answer).await
    }

    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        let answer = self.backend.kinds(read).await;
        let line = self.line("list-kinds", None, answer.as_ref().map(|_| "ok"));
        self.note(line, answer).await
    }

    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError> {
        self.ready()?;
        let answer = self.backend.delete(reference, if_revision).await;
        let mut line = self.line("delete", Some(reference.to_string()), answer.as_ref().map(|_| "ok"));
        line.revision = answer.as_ref().ok().map(|deleted| deleted.revision);
        self.settle(vec![line], answer).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        let what = kinds(&request.kind, request.namespace.as_ref(), request.name.as_ref());
        let after = request.after;
        let answer = self.backend.watch(request).await;
        let line = AuditRecord {
            revision: after,
            ..self.line("watch", what, answer.as_ref().map(|_| "ok"))
        };
        self.note(line, answer).await
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        let answer = self.backend.snapshot(sink).await;
        let mut line = self.line("snapshot", None, answer.as_ref().map(|_| "ok"));
        line.revision = answer.as_ref().ok().map(|written| written.revision);
        self.note(line, answer).await
    }

    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        self.ready()?;
        let answer = self.backend.restore(source).await;
        let mut line = self.line("restore", None, answer.as_ref().map(|_| "ok"));
        line.revision = answer.as_ref().ok().map(|restored| restored.revision);
        self.settle(vec![line], answer).await
    }

    async fn health(&self) -> BackendHealth {
        let mut health = self.backend.health().await;
        let (ok, detail) = match self.log.check() {
            Ok(()) => (true, format!("records to {}", self.log.path().display())),
            Err(failed) => (false, format!("{failed}: {}", failed.source)),
        };
        health.checks.push(HealthCheck {
            name: "audit".to_owned(),
            ok,
            detail,
        });
        health
    }
}
