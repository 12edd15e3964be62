//! Records the requests of a node's APIs.

use std::sync::Arc;

use revoada_core::access::{AccessRequest, AccessVerb};
use revoada_core::error::ErrorKind;

use super::record::AuditActor;
use super::{AuditLog, AuditLogFailed, AuditedBackend};
use crate::access::{AccessControl, AuthenticatedCaller, CallerApi};
use crate::backend::StoreBackend;

/// The audit log of a node, for its APIs. The default records nothing.
#[derive(Clone, Default)]
pub struct AuditTrail(Option<(AuditLog, AccessControl)>);

impl std::fmt::Debug for AuditTrail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let log = self.0.as_ref().map(|(log, _)| log);
        f.debug_tuple("AuditTrail").field(&log).finish()
    }
}

impl AuditTrail {
    /// Makes the trail that writes to `log`. From now on `access` records its changes and refused credentials there too.
    pub fn new(log: AuditLog, access: &AccessControl) -> Self {
        access.record_in(&log);
        Self(Some((log, access.clone())))
    }

    fn of(&self, caller: &AuthenticatedCaller) -> Option<(&AuditLog, AuditActor)> {
        let (log, _) = self.0.as_ref()?;
        let actor = AuditActor::calling(caller.user(), Some(caller.address()), caller.api());
        Some((log, actor))
    }

    /// Returns true if the declaration asks for the full log.
    pub fn is_full(&self) -> bool {
        self.0.as_ref().is_some_and(|(log, _)| log.is_full())
    }

    /// Returns true if changes of data are recorded: in the full log, and once the cluster has users.
    pub fn records_changes(&self) -> bool {
        self.is_full() || self.0.as_ref().is_some_and(|(_, access)| access.at_hand().has_users())
    }

    /// Returns a backend that records the operations of `caller`.
    pub fn backend(
        &self,
        backend: Arc<dyn StoreBackend>,
        caller: &AuthenticatedCaller,
        access: &AccessControl,
    ) -> Arc<dyn StoreBackend> {
        match self.of(caller) {
            Some((log, actor)) => Arc::new(AuditedBackend {
                backend,
                log: log.clone(),
                actor,
                access: Some(access.clone()),
            }),
            None => backend,
        }
    }

    /// Records a request, and returns when its line is durable, or the disk has failed. A refusal (`denied`,
    /// `unauthenticated`) is bounded in rate, and does not wait.
    pub async fn record(
        &self,
        caller: &AuthenticatedCaller,
        verb: &'static str,
        reference: Option<String>,
        outcome: &'static str,
    ) {
        let Some((log, actor)) = self.of(caller) else { return };
        match actor.did(verb, reference, outcome) {
            refusal if refusal.is_refusal() => log.offer_refusal(refusal),
            record => log.record_if_possible(vec![record]).await,
        }
    }

    /// Records a request before it is carried out, such as a command in a container.
    ///
    /// # Errors
    /// The full log cannot record it: the caller must not carry it out then.
    pub async fn asked(
        &self,
        caller: &AuthenticatedCaller,
        verb: &'static str,
        reference: String,
    ) -> Result<(), AuditLogFailed> {
        let Some((log, actor)) = self.of(caller) else {
            return Ok(());
        };
        let records = vec![actor.did(verb, Some(reference), "asked")];
        if log.is_full() {
            return log.record_durably(records).await;
        }
        log.record_if_possible(records).await;
        Ok(())
    }

    /// Notes that a request begins, which its client may cancel.
    pub fn begin<'a>(
        &'a self,
        caller: &'a AuthenticatedCaller,
        verb: &'static str,
        reference: &'a str,
    ) -> BegunAuditedRequest<'a> {
        BegunAuditedRequest {
            trail: Some(self),
            caller,
            verb,
            reference,
        }
    }

    /// Records a decision for an API server of Kubernetes, without waiting: a refusal, or the permission to change
    /// something or to enter a Pod.
    pub fn record_decision(&self, user: &str, request: &AccessRequest<'_>, allowed: bool) {
        let enters = matches!(request.resource, "pods/exec" | "pods/attach" | "pods/portforward");
        let Some((log, _)) = self.0.as_ref().filter(|_| !allowed || enters || !request.verb.reads()) else {
            return;
        };
        let mut reference = request.resource.to_owned();
        if !request.group.is_empty() {
            reference = format!("{reference}.{}", request.group);
        }
        let reference = match (request.namespace, request.name) {
            ("", "") => reference,
            ("", name) => format!("{reference} {name}"),
            (namespace, "") => format!("{reference} {namespace}/*"),
            (namespace, name) => format!("{reference} {namespace}/{name}"),
        };
        let verb = match request.verb {
            AccessVerb::Other => "other",
            verb => verb.name(),
        };
        let actor = AuditActor::calling(&user.into(), None, CallerApi::Kubernetes);
        match allowed {
            true => log.offer(vec![actor.did(verb, Some(reference), "allowed")]),
            false => log.offer_refusal(actor.did(verb, Some(reference), ErrorKind::Denied.name())),
        }
    }
}

/// A request in progress. Dropping it records an unknown outcome, because the request goes on without its client.
pub struct BegunAuditedRequest<'a> {
    trail: Option<&'a AuditTrail>,
    caller: &'a AuthenticatedCaller,
    verb: &'static str,
    reference: &'a str,
}

impl BegunAuditedRequest<'_> {
    /// Leaves the line to the caller, who knows the outcome.
    pub fn end(mut self) {
        self.trail = None;
    }
}

impl Drop for BegunAuditedRequest<'_> {
    fn drop(&mut self) {
        if let Some((log, actor)) = self.trail.and_then(|trail| trail.of(self.caller)) {
            let (reference, outcome) = (self.reference.to_owned(), ErrorKind::OutcomeUnknown.name());
            log.offer(vec![actor.did(self.verb, Some(reference), outcome)]);
        }
    }
}
