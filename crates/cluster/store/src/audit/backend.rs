//! A layer that records the caller of operations, before a mutation is acknowledged.
//!
//! It wraps any backend and writes one line per operation (one per resource of an apply), never the body. Lines of
//! mutations are durable before the answer is sent; lines of reads go with the next group. `health` is not recorded: it is
//! polled and shows nothing of what is stored.
//!
//! Rejected: writing the line before the mutation. It would record a request without revision or outcome, and would
//! need a second line for the result.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::access::AccessKind;
use revoada_core::resource::{KindSelector, ResourceRef};

use super::log::{AuditLog, AuditLogFailed};
use super::record::{AuditActor, AuditRecord, is_refusal};
use crate::access::AccessControl;
use crate::backend::{
    ApplyRequest, DeleteResult, ListRequest, ReadOptions, ResourcePage, RestoreResult, SnapshotResult, StoreBackend,
};
use crate::capability::Capabilities;
use crate::error::StoreError;
use crate::health::{BackendHealth, HealthCheck};
use crate::lazy_resource::LazyResource;
use crate::resources::{ApplyAction, ApplyResult, KindFilter, StoredResource};
use crate::watch::{WatchRequest, WatchStream};

/// A backend that records its operations, on behalf of one caller.
pub struct AuditedBackend<B: ?Sized> {
    pub(super) backend: Arc<B>,
    pub(super) log: AuditLog,
    pub(super) actor: AuditActor,
    /// The access control behind `backend`, which records its changes itself.
    pub(super) access: Option<AccessControl>,
}

impl<B: StoreBackend + ?Sized> AuditedBackend<B> {
    /// Records the operations of `backend` in `log`, as done by `who`.
    pub fn new(backend: Arc<B>, log: AuditLog, who: &str) -> Self {
        Self {
            backend,
            log,
            actor: AuditActor::named(who),
            access: None,
        }
    }

    /// The same backend and log, on behalf of another caller.
    #[must_use]
    pub fn on_behalf_of(&self, who: &str) -> Self {
        Self::new(Arc::clone(&self.backend), self.log.clone(), who)
    }

    /// The log.
    pub fn log(&self) -> &AuditLog {
        &self.log
    }

    /// Refuses mutations while the log cannot record them.
    fn ready(&self) -> Result<(), StoreError> {
        self.log.check().map_err(unrecorded)
    }

    /// Returns true if changes of resources are recorded, as far as this node knows.
    fn records_changes(&self) -> bool {
        self.log.is_full() || self.access.as_ref().is_none_or(|access| access.at_hand().has_users())
    }

    /// Returns true if a change needs a line although [`Self::records_changes`] was false before it.
    async fn records_after_all(&self, error: Option<&StoreError>) -> bool {
        match (error, &self.access) {
            (Some(error), _) => is_refusal(error.kind()),
            (None, Some(access)) => access.finds_users().await,
            (None, None) => false,
        }
    }

    fn line(
        &self,
        verb: &'static str,
        reference: Option<String>,
        outcome: Result<&'static str, &StoreError>,
    ) -> AuditRecord {
        let outcome = outcome.unwrap_or_else(|error| error.kind().name());
        self.actor.did(verb, reference, outcome)
    }

    /// Makes the lines of a mutation durable before its answer goes out.
    ///
    /// If that fails, the answer to a mutation that was done is `OutcomeUnknown`: it happened, and the record of it may
    /// be lost. A mutation that failed keeps its own error.
    async fn settle<T>(&self, mut lines: Vec<AuditRecord>, answer: Result<T, StoreError>) -> Result<T, StoreError> {
        if !self.log.is_full() {
            if let Some(refusal) = lines.pop_if(|line| line.is_refusal()) {
                self.log.offer_refusal(refusal);
            }
            self.log.record_if_possible(lines).await;
            return answer;
        }
        match (self.log.record_durably(lines).await, answer) {
            (Err(failed), Ok(_)) => Err(StoreError::outcome_unknown_because(
                "the request was carried out, but the audit log could not record it",
                failed,
            )),
            (_, answer) => answer,
        }
    }

    /// Queues the line of a read. The log of changes takes only refusals.
    async fn note(
        &self,
        verb: &'static str,
        reference: impl FnOnce() -> Option<String>,
        revision: Option<u64>,
        error: Option<&StoreError>,
    ) -> Result<(), StoreError> {
        if self.log.is_full() {
            let line = self.line(verb, reference(), error.map_or(Ok("ok"), Err));
            // Boxed, because it would enlarge the future of every read.
            Box::pin(self.log.record(line.at(revision))).await.map_err(unrecorded)?;
        } else if let Some(error) = error
            && is_refusal(error.kind())
        {
            self.log.offer_refusal(self.line(verb, reference(), Err(error)));
        }
        Ok(())
    }
}

fn unrecorded(failed: AuditLogFailed) -> StoreError {
    StoreError::unavailable_because(
        "the request was refused, because the audit log cannot record it",
        failed,
    )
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
        let records = self.log.is_full() || !dry_run && self.records_changes();
        let asked = request.resources.iter().filter(|_| records);
        let asked: Vec<String> = asked.map(|resource| resource.reference.to_string()).collect();
        let begun = self.log.begin(&self.actor, verb, asked);
        let answer = self.backend.apply(request).await;
        let asked = begun.end();
        if !records && (dry_run && answer.is_ok() || !self.records_after_all(answer.as_ref().err()).await) {
            return answer;
        }

        let (applied, failed): (&[ApplyResult], _) = match &answer {
            Ok(applied) => (applied, None),
            Err(StoreError::PartlyApplied(partly)) => (&partly.applied, Some(&*partly.source)),
            Err(error) => (&[], Some(error)),
        };
        let needs_line = |applied: &&ApplyResult| match applied.action {
            ApplyAction::Unchanged => self.log.is_full(),
            _ => dry_run || self.access.is_none() || AccessKind::of(&applied.reference).is_none(),
        };
        let mut lines: Vec<AuditRecord> = applied
            .iter()
            .filter(needs_line)
            .map(|applied| {
                let line = self.line(verb, Some(applied.reference.to_string()), Ok(applied.action.name()));
                line.at(Some(applied.revision))
            })
            .collect();
        if let Some(error) = failed {
            // A dry run returns no results up to the error, so the error itself has to name one of several resources.
            let next = asked.get(applied.len()).filter(|_| !dry_run || asked.len() == 1);
            let reference = error.reference().map(ToString::to_string).or_else(|| next.cloned());
            lines.push(self.line(verb, reference, Err(error)));
        }
        self.settle(lines, answer).await
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        self.get_lazily(reference, options).await?.parse()
    }

    async fn get_lazily(&self, reference: &ResourceRef, options: ReadOptions) -> Result<LazyResource, StoreError> {
        let answer = self.backend.get_lazily(reference, options).await;
        let revision = answer.as_ref().ok().map(|got| got.revision);
        self.note("get", || Some(reference.to_string()), revision, answer.as_ref().err())
            .await?;
        answer
    }

    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        let what = kinds(&request.kind, request.namespace.as_ref(), request.name.as_ref());
        let answer = self.backend.list(request).await;
        let revision = answer.as_ref().ok().map(|listing| listing.revision);
        self.note("list", || what, revision, answer.as_ref().err()).await?;
        answer
    }

    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        let answer = self.backend.kinds(read).await;
        self.note("list-kinds", || None, None, answer.as_ref().err()).await?;
        answer
    }

    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError> {
        self.ready()?;
        let records = self.records_changes();
        // A document of such a kind that an earlier version stored in the backend is no object of the access control.
        let is_object = AccessKind::of(reference).is_some()
            && (self.access.as_ref()).is_some_and(|access| access.at_hand().objects().contains_key(reference));
        let asked = Vec::from_iter(records.then(|| reference.to_string()));
        let begun = self.log.begin(&self.actor, "delete", asked);
        let answer = self.backend.delete(reference, if_revision).await;
        begun.end();
        if is_object && answer.is_ok() || !records && !self.records_after_all(answer.as_ref().err()).await {
            return answer;
        }
        let line = self.line("delete", Some(reference.to_string()), answer.as_ref().map(|_| "ok"));
        let revision = answer.as_ref().ok().map(|deleted| deleted.revision);
        self.settle(vec![line.at(revision)], answer).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        let what = kinds(&request.kind, request.namespace.as_ref(), request.name.as_ref());
        let after = request.after;
        let answer = self.backend.watch(request).await;
        self.note("watch", || what, after, answer.as_ref().err()).await?;
        answer
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        let answer = self.backend.snapshot(sink).await;
        let revision = answer.as_ref().ok().map(|written| written.revision);
        if self.log.is_full() {
            self.note("snapshot", || None, revision, answer.as_ref().err()).await?;
            return answer;
        }
        let line = self.line("snapshot", None, answer.as_ref().map(|_| "ok"));
        self.settle(vec![line.at(revision)], answer).await
    }

    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        self.ready()?;
        let answer = self.backend.restore(source).await;
        let line = self.line("restore", None, answer.as_ref().map(|_| "ok"));
        let revision = answer.as_ref().ok().map(|restored| restored.revision);
        self.settle(vec![line.at(revision)], answer).await
    }

    async fn health(&self) -> BackendHealth {
        let mut health = self.backend.health().await;
        if !self.log.is_full() {
            return health;
        }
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
