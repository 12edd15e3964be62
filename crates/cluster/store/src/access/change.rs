//! Writes users, roles, bindings and tokens.
//!
//! A change is checked against one state, and commits only if that is still the newest. So two administrators who remove
//! each other at the same moment cannot both succeed. Rejected: checking in the state machine, where every later change of
//! a guard would need a feature level.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use revoada_core::access::{AccessChange, AccessEdit, AccessObject, AccessRefused, AccessRequest};
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyRange, Txn, TxnOp, space};
use revoada_core::limits::{ACCESS_BYTES_MAX, ACCESS_CHANGE_ATTEMPTS_MAX, ACCESS_EDITS_MAX};
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef, stored};

use super::caller::AuthenticatedCaller;
use super::control::{AccessControl, changed_at};
use super::state::{AccessState, key_of};
use crate::error::StoreError;
use crate::resources::{ApplyAction, ApplyResult};

/// A write of one object.
#[derive(Debug, Clone)]
pub enum AccessWrite {
    /// Creates or updates it.
    Put(Resource),
    /// Deletes it.
    Delete(ResourceRef),
}

impl AccessWrite {
    /// Returns the write of a document with this content.
    pub fn of(reference: &ResourceRef, object: &AccessObject) -> Result<Self, StoreError> {
        let resource = Resource::from_content(object.content(reference), ResourceFormat::Json);
        let invalid =
            |error| StoreError::invalid_because(format_args!("this is not a valid {}", reference.kind), error);
        resource.map(Self::Put).map_err(invalid)
    }

    fn reference(&self) -> &ResourceRef {
        match self {
            Self::Put(resource) => &resource.reference,
            Self::Delete(reference) => reference,
        }
    }

    fn edit(&self) -> Result<AccessEdit, StoreError> {
        let object = match self {
            Self::Put(resource) => {
                let parsed = AccessObject::parse(&resource.reference, &resource.content);
                Some(parsed.map_err(|invalid| refused(invalid.into()))?)
            }
            Self::Delete(_) => None,
        };
        let reference = self.reference().clone();
        Ok(AccessEdit { reference, object })
    }
}

/// Writes that take effect together.
#[derive(Debug, Clone, Default)]
pub struct PlannedAccessChange {
    /// The writes, in order.
    pub writes: Vec<AccessWrite>,
    /// The new record of the operator's token, which revokes that token.
    pub revokes_operator: Option<Bytes>,
    /// Checks the writes, and changes nothing.
    pub dry_run: bool,
}

fn refused(refused: AccessRefused) -> StoreError {
    match refused.kind() {
        ErrorKind::Denied => StoreError::denied(refused),
        ErrorKind::Exhausted => StoreError::exhausted(refused),
        _ => StoreError::invalid(refused),
    }
}

impl AccessControl {
    /// Commits the change that `plan` makes of the newest state, if the caller may. `plan` runs again if another change came
    /// first. Returns a result for each write; that of a deletion is `Updated`.
    ///
    /// # Errors
    /// `Denied`, `Invalid`, `Exhausted`, `Unavailable`, `OutcomeUnknown`, and those of `plan`.
    pub async fn change(
        &self,
        caller: &AuthenticatedCaller,
        plan: &(dyn Fn(&AccessState) -> Result<PlannedAccessChange, StoreError> + Sync),
    ) -> Result<Vec<ApplyResult>, StoreError> {
        for _ in 0..ACCESS_CHANGE_ATTEMPTS_MAX {
            let state = self.newest().await?;
            caller.standing_in(&state)?;
            let planned = plan(&state)?;
            let (mut results, ops) = self.prepare(caller, &state, &planned)?;
            if planned.dry_run || ops.is_empty() {
                return Ok(results);
            }
            let txn = Txn {
                compares: vec![
                    changed_at(space::ACCESS_GENERATION, state.generation.objects),
                    changed_at(space::API_TOKEN, state.generation.operator_token),
                ],
                then: ops,
                otherwise: Vec::new(),
            };
            if let Some(revision) = self.commit_recorded(caller, &state, txn).await? {
                let changed = results
                    .iter_mut()
                    .filter(|result| result.action != ApplyAction::Unchanged);
                changed.for_each(|result| result.revision = revision);
                // A node that does not replicate would refuse or allow by the former state for a moment.
                drop(self.newest().await);
                return Ok(results);
            }
        }
        Err(StoreError::unavailable(
            "nothing was changed: others keep changing the users and roles; try again",
        ))
    }

    /// Checks a change, and returns its results and its operations.
    fn prepare(
        &self,
        caller: &AuthenticatedCaller,
        state: &Arc<AccessState>,
        planned: &PlannedAccessChange,
    ) -> Result<(Vec<ApplyResult>, Vec<TxnOp>), StoreError> {
        if planned.writes.len() > ACCESS_EDITS_MAX {
            return Err(StoreError::exhausted(format_args!(
                "one request changes at most {ACCESS_EDITS_MAX} users, roles, bindings and tokens; send fewer at once"
            )));
        }
        if planned.revokes_operator.is_some() {
            caller.standing_in(state)?.require(&AccessRequest::EVERYTHING)?;
        }
        let edits: Vec<AccessEdit> = planned.writes.iter().map(AccessWrite::edit).collect::<Result<_, _>>()?;
        let change = AccessChange {
            subject: caller.subject(),
            edits: &edits,
            has_operator: planned.revokes_operator.is_none() && self.operator_token(state).is_ok(),
            now_ms: self.node().now_ms(),
        };
        let further = state.policy().check_change(change).map_err(refused)?;

        // A transaction writes each key once.
        let mut values: BTreeMap<Bytes, Option<Bytes>> = BTreeMap::new();
        let mut note = |write: &AccessWrite| {
            let (reference, there) = (write.reference().clone(), state.objects().get(write.reference()));
            let (action, value) = match (write, there) {
                (AccessWrite::Put(new), Some(there)) if there.resource.same_content(new) => {
                    (ApplyAction::Unchanged, None)
                }
                (AccessWrite::Put(new), Some(_)) => (ApplyAction::Updated, Some(stored::encode(new))),
                (AccessWrite::Put(new), None) => (ApplyAction::Created, Some(stored::encode(new))),
                (AccessWrite::Delete(_), _) => (ApplyAction::Updated, None),
            };
            let revision = match there.filter(|_| action == ApplyAction::Unchanged) {
                Some(there) => {
                    values.remove(&key_of(&reference));
                    there.revision
                }
                None => {
                    values.insert(key_of(&reference), value);
                    state.revision()
                }
            };
            ApplyResult {
                reference,
                action,
                revision,
            }
        };
        let results = planned.writes.iter().map(&mut note).collect();
        for AccessEdit { reference, object } in further {
            note(&match object {
                Some(object) => AccessWrite::of(&reference, &object)?,
                None => AccessWrite::Delete(reference),
            });
        }
        let kept = state
            .records
            .entries
            .iter()
            .filter(|entry| !values.contains_key(&entry.key));
        let written = values
            .iter()
            .filter_map(|(key, value)| Some(key.len() + value.as_ref()?.len()));
        let bytes: usize = kept
            .map(|entry| entry.key.len() + entry.version.value.len())
            .chain(written)
            .sum();
        if bytes > ACCESS_BYTES_MAX {
            return Err(StoreError::exhausted(format_args!(
                "the users, roles, bindings and tokens would take {bytes} bytes, and the limit is {ACCESS_BYTES_MAX}"
            )));
        }
        let op = |(key, value): (Bytes, Option<Bytes>)| match value {
            Some(value) => TxnOp::put(key, value),
            None => TxnOp::delete(KeyRange::One(key)),
        };
        let mut ops: Vec<TxnOp> = values.into_iter().map(op).collect();
        ops.extend(
            planned
                .revokes_operator
                .clone()
                .map(|record| TxnOp::put(space::API_TOKEN, record)),
        );
        if !ops.is_empty() {
            ops.push(TxnOp::put(space::ACCESS_GENERATION, self.secret(state)?));
        }
        Ok((results, ops))
    }

    pub(super) fn secret(&self, state: &AccessState) -> Result<Bytes, StoreError> {
        if !state.secret.is_empty() {
            return Ok(state.secret.clone());
        }
        let mut secret = vec![0; blake3::KEY_LEN];
        let drawn = self.node().draw(&mut secret);
        drawn
            .map_err(|error| StoreError::unavailable_because("the operating system returned no random bytes", error))?;
        Ok(secret.into())
    }
}
