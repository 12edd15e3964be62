//! Writes to an etcd, one transaction for each resource.
//!
//! The transaction itself decides if anything changes, and if the resource is still in the state that the caller
//! expects. So no write needs a read first, and none is repeated. A transaction that etcd has certainly not started is
//! sent to another member; after any other failure the outcome is unknown, and reported as such.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use revoada_core::limits::RESTORE_REVISION_MAX;
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef, stored};
use revoada_etcd_proto::etcdserverpb as pb;
use revoada_etcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use revoada_etcd_proto::etcdserverpb::request_op::Request;
use revoada_etcd_proto::etcdserverpb::response_op::Response;
use revoada_store::{
    AlreadyExists, ApplyAction, ApplyResult, Capabilities, Capability, HealthCheck, MirrorKeyspace, NotFound,
    RevisionConflict, StoreError, StoredResource,
};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::client::is_about_token;
use super::follow::{FollowedEtcd, signed, unsigned};
use super::refusal::{WriteSubject, is_not_begun, refusal};
use crate::bridge::{BridgePeer, BridgeWriteOptions};
use crate::limits::{ETCD_WATCH_DELAY_MAX, ETCD_WRITE_MAX};

/// Capabilities of every etcd behind a mirror.
const CAPABILITIES: Capabilities = Capabilities::of(&[
    Capability::CompareAndSet,
    Capability::ReadAtRevision,
    Capability::Watch,
    Capability::WatchResume,
    Capability::Verbatim,
    Capability::Snapshot,
    Capability::Restore,
    Capability::Durable,
    Capability::AnyKind,
]);
/// Number of voters from which the cluster tolerates the failure of one.
const REPLICATED_FROM: usize = 3;

/// Peer for one etcd cluster.
pub struct EtcdPeer {
    pub(super) followed: Arc<FollowedEtcd>,
    pub(super) following: AbortHandle,
}

impl Drop for EtcdPeer {
    fn drop(&mut self) {
        self.following.abort();
    }
}

impl EtcdPeer {
    fn key(&self, reference: &ResourceRef) -> Bytes {
        self.followed.layout.key(reference)
    }

    /// Runs a transaction on a member that has a leader. `what` names the resource in messages.
    async fn transact(&self, txn: pb::TxnRequest, what: &WriteSubject) -> Result<pb::TxnResponse, StoreError> {
        let members = &self.followed.members;
        let mut refused = StoreError::unavailable(format_args!("{what} was not written: no etcd member has a leader"));
        // Each member once, and once more with a new token.
        for _ in 0..=members.count() {
            let mut member = members.member().await.map_err(|error| {
                StoreError::unavailable_because(format_args!("{what} was not sent: no etcd member is reachable"), error)
            })?;
            let status = match timeout(ETCD_WRITE_MAX, member.client.transact(txn.clone())).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(status)) => status,
                Err(_) => {
                    members.leave(&member).await;
                    return Err(StoreError::outcome_unknown(format_args!(
                        "{what} was sent to etcd, but the request timed out after {} s",
                        ETCD_WRITE_MAX.as_secs()
                    )));
                }
            };
            if is_about_token(status.message()) {
                members.renew(&member).await;
                refused = refusal(what, status);
            } else if is_not_begun(&status) {
                members.leave(&member).await;
            } else {
                return Err(refusal(what, status));
            }
        }
        Err(refused)
    }

    /// Waits until the mirror has everything up to etcd's `revision`, and returns the mirror's revision for it.
    /// `history` is the one in which it was written.
    async fn told(&self, revision: i64, history: u64, what: &WriteSubject) -> Result<u64, StoreError> {
        let mut heard = self.followed.heard.subscribe();
        let revision = unsigned(revision);
        let there = heard.wait_for(|heard| heard.revision >= revision || heard.history != history);
        match timeout(ETCD_WATCH_DELAY_MAX, there).await {
            Ok(Ok(heard)) if heard.history == history => Ok(revision + heard.above),
            Ok(_) => Err(StoreError::outcome_unknown(format_args!(
                "{what} was written at etcd's revision {revision}, but etcd has since been restored"
            ))),
            Err(_) => Err(StoreError::outcome_unknown(format_args!(
                "{what} was written at etcd's revision {revision}, but the watch did not report it within {} s",
                ETCD_WATCH_DELAY_MAX.as_secs()
            ))),
        }
    }

    fn history(&self) -> u64 {
        self.followed.heard.borrow().history
    }

    /// Writes only if the resource is still in the state `there`.
    async fn apply_exactly(
        &self,
        resource: &Resource,
        there: Option<&StoredResource>,
    ) -> Result<ApplyResult, StoreError> {
        let reference = &resource.reference;
        let key = self.key(reference);
        let same = there.filter(|there| is_same(&there.resource, resource));
        let history = self.history();
        let txn = pb::TxnRequest {
            compare: vec![self.last_written(&key, there)],
            success: vec![same.map_or_else(|| put(&key, resource), |_| read(&key))],
            failure: vec![read(&key)],
        };
        let answer = self.transact(txn, reference).await?;
        if !answer.succeeded {
            return Err(self.conflict(reference, there, &answer, history).await);
        }
        let (action, revision) = match (there, same) {
            (_, Some(same)) => (ApplyAction::Unchanged, same.revision),
            (Some(_), None) => (
                ApplyAction::Updated,
                self.told(revision(&answer), history, reference).await?,
            ),
            (None, None) => (
                ApplyAction::Created,
                self.told(revision(&answer), history, reference).await?,
            ),
        };
        Ok(ApplyResult {
            reference: reference.clone(),
            action,
            revision,
        })
    }

    /// Writes unless the present content is the same, which etcd determines.
    async fn apply_whatever_is_there(&self, resource: &Resource) -> Result<ApplyResult, StoreError> {
        let reference = &resource.reference;
        let key = self.key(reference);
        let history = self.history();
        let txn = pb::TxnRequest {
            compare: holds_same(&key, resource),
            success: vec![read(&key)],
            failure: vec![read(&key), put(&key, resource)],
        };
        let answer = self.transact(txn, reference).await?;
        let before = read_at(answer.responses.first());
        let (action, revision) = match before {
            Some(written) if answer.succeeded => (ApplyAction::Unchanged, written),
            Some(_) => (ApplyAction::Updated, revision(&answer)),
            None => (ApplyAction::Created, revision(&answer)),
        };
        Ok(ApplyResult {
            reference: reference.clone(),
            action,
            revision: self.told(revision, history, reference).await?,
        })
    }

    /// Returns the error for a resource that is not in the state `there` any more; `answer` has the revision of its
    /// last write.
    async fn conflict(
        &self,
        reference: &ResourceRef,
        there: Option<&StoredResource>,
        answer: &pb::TxnResponse,
        history: u64,
    ) -> StoreError {
        let actual = match read_at(answer.responses.first()) {
            // The caller may read at the revision in the error at once.
            Some(written) => match self.told(written, history, reference).await {
                Ok(revision) => Some(revision),
                Err(error) => return error,
            },
            None => None,
        };
        let reference = reference.clone();
        match (there, actual) {
            (None, Some(revision)) => AlreadyExists { reference, revision }.into(),
            (there, actual) => RevisionConflict {
                reference,
                expected: there.map_or(0, |there| there.revision),
                actual,
            }
            .into(),
        }
    }

    /// Returns the condition that the key was last written when `there` was; or for none, that it does not exist.
    fn last_written(&self, key: &Bytes, there: Option<&StoredResource>) -> pb::Compare {
        let above = self.followed.heard.borrow().above;
        // A revision below the offset belongs to another history, and no key has a negative revision.
        let written = there.map_or(0, |there| there.revision.checked_sub(above).map_or(-1, signed));
        compare(
            key,
            CompareResult::Equal,
            CompareTarget::Mod,
            TargetUnion::ModRevision(written),
        )
    }
}

#[async_trait]
impl BridgePeer for EtcdPeer {
    fn name(&self) -> &'static str {
        super::EtcdBackend::NAME
    }

    fn capabilities(&self) -> Capabilities {
        if self.followed.voters.load(Ordering::Relaxed) >= REPLICATED_FROM {
            CAPABILITIES.with(Capability::Replicated)
        } else {
            CAPABILITIES
        }
    }

    fn check(&self, _: &Resource) -> Result<(), StoreError> {
        Ok(())
    }

    async fn apply(
        &self,
        resource: &Resource,
        there: Option<&StoredResource>,
        how: BridgeWriteOptions,
    ) -> Result<ApplyResult, StoreError> {
        if how.dry_run {
            let newest = self.followed.mirror.revision();
            let (action, revision) = match there {
                None => (ApplyAction::Created, newest),
                Some(there) if is_same(&there.resource, resource) => (ApplyAction::Unchanged, there.revision),
                Some(_) => (ApplyAction::Updated, newest),
            };
            return Ok(ApplyResult {
                reference: resource.reference.clone(),
                action,
                revision,
            });
        }
        if how.exact {
            self.apply_exactly(resource, there).await
        } else {
            self.apply_whatever_is_there(resource).await
        }
    }

    async fn delete(&self, there: &StoredResource, exact: bool) -> Result<u64, StoreError> {
        let reference = &there.resource.reference;
        let key = self.key(reference);
        let history = self.history();
        let delete = pb::DeleteRangeRequest {
            key: key.clone(),
            ..pb::DeleteRangeRequest::default()
        };
        let txn = pb::TxnRequest {
            compare: exact
                .then(|| self.last_written(&key, Some(there)))
                .into_iter()
                .collect(),
            success: vec![request(Request::RequestDeleteRange(delete))],
            failure: vec![read(&key)],
        };
        let answer = self.transact(txn, reference).await?;
        match answer.responses.first().and_then(|one| one.response.as_ref()) {
            Some(Response::ResponseDeleteRange(deleted)) if deleted.deleted > 0 => {
                self.told(revision(&answer), history, reference).await
            }
            Some(Response::ResponseRange(range)) if !range.kvs.is_empty() => {
                Err(self.conflict(reference, Some(there), &answer, history).await)
            }
            _ => Err(NotFound {
                reference: reference.clone(),
            }
            .into()),
        }
    }

    /// All keys below the prefix belong to revoada.
    fn as_applied(&self, there: &Resource) -> Option<Resource> {
        Some(there.clone())
    }

    /// Writes the offset of the revisions, which makes all nodes that follow this etcd read everything again.
    async fn restored(&self, mirror: &MirrorKeyspace, above: u64) -> Result<u64, StoreError> {
        let key = self.followed.layout.above();
        let what = "the revision offset of the restore";
        let heard = *self.followed.heard.borrow();
        // The key is written at a higher revision than the last one received.
        let least = heard.above.max(above.saturating_sub(heard.revision));
        if least + heard.revision >= RESTORE_REVISION_MAX {
            return Err(StoreError::invalid(format_args!(
                "the revision {above} of the snapshot is too high: no revisions are left for later changes"
            )));
        }
        let put = pb::PutRequest {
            key: key.clone(),
            value: least.to_string().into(),
            ..pb::PutRequest::default()
        };
        let txn = pb::TxnRequest {
            success: vec![request(Request::RequestPut(put))],
            ..pb::TxnRequest::default()
        };
        let answer = self.transact(txn, &what).await?;
        self.told(revision(&answer), heard.history, &what).await?;
        Ok(mirror.revision())
    }

    async fn checks(&self) -> Vec<HealthCheck> {
        let member = self.followed.members.address().await;
        let unreadable = self.followed.unreadable.lock();
        let mut checks = vec![HealthCheck {
            name: "etcd-member".to_owned(),
            ok: member.is_some(),
            detail: member.map_or_else(
                || "no member is connected".to_owned(),
                |member| format!("{member} is connected"),
            ),
        }];
        if let Some((key, why)) = unreadable.first_key_value() {
            checks.push(HealthCheck {
                name: "etcd-keys".to_owned(),
                ok: false,
                detail: format!(
                    "keys under the prefix that do not contain a resource are not shown, {} in total: \
                     correct or delete them with etcdctl; the first is {}: {why}",
                    unreadable.len(),
                    key.escape_ascii()
                ),
            });
        }
        checks
    }
}

/// Returns true if applying `new` changes nothing: a native document must be the same byte for byte.
fn is_same(there: &Resource, new: &Resource) -> bool {
    match new.format {
        ResourceFormat::Native => there == new,
        ResourceFormat::Yaml | ResourceFormat::Json | ResourceFormat::Hcl => there.same_content(new),
    }
}

/// Returns conditions that hold together if applying `resource` changes nothing. The value begins with the digest of
/// the content, so all values with the same content are in the range from that digest to the next one.
fn holds_same(key: &Bytes, resource: &Resource) -> Vec<pb::Compare> {
    let value = stored::encode(resource);
    let holds = |result, value| compare(key, result, CompareTarget::Value, TargetUnion::Value(value));
    let prefix_bytes = stored::same_prefix_bytes(resource) as usize;
    if prefix_bytes >= value.len() {
        return vec![holds(CompareResult::Equal, value)];
    }
    let from = value.slice(..prefix_bytes);
    let mut behind = from.to_vec();
    while let Some(last) = behind.pop() {
        // The value begins with a version, which is not the largest byte, so there is always an end.
        if last < u8::MAX {
            behind.push(last + 1);
            break;
        }
    }
    vec![
        holds(CompareResult::Greater, from),
        holds(CompareResult::Less, behind.into()),
    ]
}

fn compare(key: &Bytes, result: CompareResult, target: CompareTarget, union: TargetUnion) -> pb::Compare {
    pb::Compare {
        result: result as i32,
        target: target as i32,
        key: key.clone(),
        target_union: Some(union),
        ..pb::Compare::default()
    }
}

fn request(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Returns a request for the revision of a key, without its value.
fn read(key: &Bytes) -> pb::RequestOp {
    request(Request::RequestRange(pb::RangeRequest {
        key: key.clone(),
        keys_only: true,
        ..pb::RangeRequest::default()
    }))
}

fn put(key: &Bytes, resource: &Resource) -> pb::RequestOp {
    request(Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        value: stored::encode(resource),
        ..pb::PutRequest::default()
    }))
}

/// Returns the result of [`read`]: the revision of the last write, if the key exists.
fn read_at(response: Option<&pb::ResponseOp>) -> Option<i64> {
    match response.and_then(|one| one.response.as_ref()) {
        Some(Response::ResponseRange(range)) => range.kvs.first().map(|kv| kv.mod_revision),
        _ => None,
    }
}

fn revision(answer: &pb::TxnResponse) -> i64 {
    answer.header.as_ref().map_or(0, |header| header.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "kind: ConfigMap\nmetadata: {name: a}\n";

    fn parsed(document: &str) -> Resource {
        Resource::parse(Bytes::copy_from_slice(document.as_bytes()), ResourceFormat::Yaml).unwrap()
    }

    /// Evaluates the comparisons for a key with this value.
    fn hold(compares: &[pb::Compare], value: &[u8]) -> bool {
        compares.iter().all(|compare| {
            let Some(TargetUnion::Value(with)) = &compare.target_union else {
                panic!("{compare:?}")
            };
            match compare.result() {
                CompareResult::Equal => value == &**with,
                CompareResult::Greater => value > &**with,
                CompareResult::Less => value < &**with,
                CompareResult::NotEqual => value != &**with,
            }
        })
    }

    #[test]
    fn etcd_tells_the_same_content_by_comparing_values() {
        let key = Bytes::from_static(b"a");
        let (here, other) = (parsed(CONFIG), parsed("kind: ConfigMap\nmetadata: {name: b}\n"));
        let json = here.render(ResourceFormat::Json).unwrap();
        let json = Resource::parse(json, ResourceFormat::Json).unwrap();
        let native = here.render(ResourceFormat::Native).unwrap();
        let native = Resource::parse(native, ResourceFormat::Native).unwrap();
        for (there, new, same) in [
            (&here, &here, true),
            (&here, &json, true),
            (&native, &here, true),
            (&here, &native, false),
            (&native, &native, true),
            (&other, &here, false),
            (&here, &other, false),
        ] {
            assert_eq!(
                hold(&holds_same(&key, new), &stored::encode(there)),
                same,
                "{there:?}, {new:?}"
            );
            assert_eq!(is_same(there, new), same);
        }
    }
}
