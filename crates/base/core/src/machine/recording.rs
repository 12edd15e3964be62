//! Keeps the versions of resources in step with the keyspace.

use super::{CommandReply, CommandResult, ReplicatedState};
use crate::keyspace::{KeyspaceOperation, KeyspaceRestore, OperationAnswer, Txn, TxnOp};
use crate::resource::RESOURCE_PREFIX;
use crate::versions::{
    Authorship, ReplacedVersion, ReportedChange, VersionAction, VersionMark, VersionTrails, resource_written_by,
};

impl ReplicatedState {
    /// Executes a transaction. If it changes a resource, that is recorded: with an author always, and without one if the
    /// resource has a trail, which would have a gap otherwise.
    pub(super) fn write(&mut self, txn: Txn, by: Option<Authorship>) -> CommandReply {
        let Some(key) = resource_written_by(&txn).filter(|key| by.is_some() || self.versions.has(key)) else {
            return self.change(KeyspaceOperation::Txn(txn));
        };
        let (stored_key, before) = self.keyspace.entry(key).unzip();
        let stored_key = stored_key.cloned().ok_or_else(|| key.clone());
        let replaced = before.map(|before| ReplacedVersion {
            mark: VersionMark::at(before.mod_revision, VersionAction::of_write(before.version)),
            content: Some(before.value.clone()).filter(|content| !content.is_empty()),
        });
        let action = match (txn.then.first(), before) {
            (Some(TxnOp::Delete { .. }), _) => VersionAction::Deleted,
            (_, Some(_)) => VersionAction::Updated,
            (_, None) => VersionAction::Created,
        };
        let result = self.change(KeyspaceOperation::Txn(txn))?;
        if let CommandResult::Keyspace(outcome) = &result
            && outcome.changed
            && matches!(&outcome.answer, OperationAnswer::Txn(answer) if answer.succeeded)
        {
            let key = stored_key.unwrap_or_else(|created| self.keyspace.shared_key(&created));
            self.versions
                .record(key, VersionMark::at(outcome.revision, action), by, replaced);
        }
        Ok(result)
    }

    /// Restores a snapshot. If it replaces the resources, their versions end: they are not those of the restored ones.
    pub(super) fn restore(&mut self, restore: KeyspaceRestore) -> CommandReply {
        let replaces_resources = restore.replaces(RESOURCE_PREFIX);
        let result = self.change(KeyspaceOperation::Restore(restore))?;
        if replaces_resources {
            self.versions = VersionTrails::default();
        }
        Ok(result)
    }

    pub(super) fn record_reported(&mut self, change: ReportedChange) {
        let ReportedChange {
            key,
            mark,
            by,
            replaced,
        } = change;
        self.versions.record(key[..].into(), mark, Some(by), replaced);
    }
}
