//! The replicated state of a cluster, and the commands that change it.
//!
//! Everything here is a function of the log: two nodes that applied the same entries hold equal states, byte for byte.
//! A refused command changes nothing, and it is refused on every node alike.

mod codec;
mod command;
mod https_authority;
#[cfg(test)]
mod pinned;
mod recording;
mod untrusted;

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use revoada_attest::planted::{Bug, is_planted};
use revoada_attest::{Block, Digest, NodeId, SealedBlock, Transition, TransitionChain, TransitionKind, Witness};

use crate::cluster_file::ClusterFile;
use crate::declaration::{CommittedDeclaration, DeclarationChange};
use crate::error::ErrorKind;
use crate::feature_level::FeatureLevel;
use crate::joining::{JoinRefused, NodeJoin};
use crate::keyspace::{EntryNumbers, KeyspaceOperation, KeyspaceRestore, KeyspaceView, RestoredLease};
use crate::limits;
use crate::roles::{RoleNote, Roles, TransitionRefused};
use crate::roster::RosterRefused;
use crate::untrusted::{TrustState, UntrustedNodes, UntrustedRecord};
use crate::versions::VersionTrails;

pub use command::{ClusterCommand, CommandRefused, CommandReply, CommandResult, DecodeError};
pub use https_authority::CommittedHttpsAuthority;

/// The position of a command in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandPosition {
    /// The index of its entry.
    pub index: u64,
    /// The term in which its entry was committed.
    pub term: u64,
}

/// Entries of a restore that have been received and are not in the keyspace yet.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct StagedRestore {
    id: u64,
    entries: Vec<(Bytes, Bytes)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    numbers: Vec<EntryNumbers>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    leases: Vec<RestoredLease>,
}

/// The replicated state of the cluster. A clone is a snapshot and cheap.
#[derive(Debug, Clone)]
pub struct ReplicatedState {
    keyspace: KeyspaceView,
    roles: Arc<Roles>,
    chain: TransitionChain,
    initial_members: Arc<BTreeSet<NodeId>>,
    staged: Option<Arc<StagedRestore>>,
    feature_level: FeatureLevel,
    https_authority: Option<Arc<CommittedHttpsAuthority>>,
    /// The digest of the declaration in the cluster file.
    first_declaration: Digest,
    /// The newest change of the declaration.
    declared: Option<Arc<CommittedDeclaration>>,
    versions: VersionTrails,
    untrusted: Arc<UntrustedNodes>,
}

impl ReplicatedState {
    /// Returns the state before the first log entry.
    pub fn new(cluster_file: &ClusterFile) -> Self {
        Self {
            keyspace: KeyspaceView::new(),
            roles: Arc::default(),
            chain: TransitionChain::new(cluster_file.digest()),
            initial_members: Arc::new(cluster_file.initial_members().keys().copied().collect()),
            staged: None,
            feature_level: cluster_file.feature_level(),
            https_authority: None,
            first_declaration: cluster_file.first_declaration().digest(),
            declared: None,
            versions: VersionTrails::default(),
            untrusted: Arc::default(),
        }
    }

    /// The stored keys.
    pub fn keyspace(&self) -> &KeyspaceView {
        &self.keyspace
    }

    /// The authors and the last versions of resources.
    pub fn versions(&self) -> &VersionTrails {
        &self.versions
    }

    /// Returns the approximate size of a checkpoint: the keys, their history, and the earlier versions of resources.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.keyspace.data_bytes() + self.keyspace.history_bytes() + self.versions.earlier_bytes()
    }

    /// The members: the nodes with their roles, those that were added by name, and the permits to join.
    pub fn roles(&self) -> &Arc<Roles> {
        &self.roles
    }

    /// The formats and log entries that every member can read.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// The newest change of the declaration; none while that of the cluster file is in force.
    pub fn declared(&self) -> Option<&Arc<CommittedDeclaration>> {
        self.declared.as_ref()
    }

    /// The digest of the declaration in force.
    pub fn declaration_digest(&self) -> Digest {
        let changed = self.declared.as_ref().map(|declared| declared.change.digest);
        changed.unwrap_or(self.first_declaration)
    }

    /// The signed chain of role changes.
    pub fn chain(&self) -> &TransitionChain {
        &self.chain
    }

    /// Returns true if `node` is known to this cluster and was not evicted.
    pub fn is_member(&self, node: &NodeId) -> bool {
        match self.roles.get(node) {
            Some(record) => record.is_member(),
            None => self.initial_members.contains(node),
        }
    }

    /// Applies one command of an entry.
    pub fn apply(&mut self, command: ClusterCommand, context: CommandPosition) -> CommandReply {
        match command {
            ClusterCommand::Keyspace(KeyspaceOperation::Txn(txn)) => self.write(txn, None),
            ClusterCommand::Keyspace(KeyspaceOperation::Restore(restore)) => self.restore(restore),
            ClusterCommand::Keyspace(operation) => self.change(operation),
            ClusterCommand::Authored { txn, by } => self.write(txn, Some(by)),
            ClusterCommand::Reported(change) => {
                self.record_reported(*change);
                Ok(CommandResult::Noted)
            }
            ClusterCommand::Transit(block) => self.transit(block, context),
            ClusterCommand::Note(note) => {
                self.change_roles(|roles| roles.apply_note(&note), TransitionRefused::kind)?;
                Ok(CommandResult::Noted)
            }
            ClusterCommand::Witness { index, digest, witness } => self.witness(index, &digest, witness),
            ClusterCommand::Stage {
                id,
                first,
                entries,
                numbers,
                leases,
            } => self.stage(id, first, entries, numbers, leases),
            ClusterCommand::RestoreStaged {
                id,
                prefix,
                also,
                revision,
                now_ms,
            } => match self.staged.take() {
                Some(staged) if staged.id == id => {
                    let StagedRestore {
                        entries,
                        numbers,
                        leases,
                        ..
                    } = Arc::unwrap_or_clone(staged);
                    self.restore(KeyspaceRestore {
                        prefix,
                        also,
                        revision,
                        entries,
                        numbers,
                        leases,
                        now_ms,
                    })
                }
                other => {
                    self.staged = other;
                    Err(CommandRefused::because(
                        ErrorKind::Conflict,
                        "another restore started before this one was complete: restore again".to_owned(),
                    ))
                }
            },
            ClusterCommand::Roster(change) => {
                self.change_roles(|roles| roles.roster.apply(&change), RosterRefused::kind)?;
                Ok(CommandResult::Roster)
            }
            ClusterCommand::RaiseLevel(level) => {
                self.feature_level = self.feature_level.max(level);
                Ok(CommandResult::Noted)
            }
            ClusterCommand::Permit(change) => {
                self.change_roles(|roles| roles.permits.apply(&change), JoinRefused::kind)?;
                Ok(CommandResult::Noted)
            }
            ClusterCommand::Join(join) => self.join(join, context),
            ClusterCommand::Untrusted(change) => self.change_untrusted(&change, context),
            ClusterCommand::Declare(change) => self.declare(change, context),
            ClusterCommand::ReplaceHttpsAuthority { replaces, text } => {
                self.replace_https_authority(replaces, text, context)
            }
        }
    }

    fn declare(&mut self, change: DeclarationChange, context: CommandPosition) -> CommandReply {
        let in_force = self.declaration_digest();
        // The same declaration again is no conflict: its proposer did not get the first answer.
        let is_same = change.digest == in_force;
        if !is_same && change.replaces != in_force && !is_planted(Bug::DeclaresBlindly) {
            return Err(CommandRefused::because(
                ErrorKind::Conflict,
                "the declaration was changed concurrently: run the command again to see the difference from the \
                 current one",
            ));
        }
        self.declared = Some(Arc::new(CommittedDeclaration {
            term: context.term,
            index: context.index,
            change,
        }));
        Ok(CommandResult::Noted)
    }

    /// Changes the members, or returns the refusal and changes nothing. `kind` is that of the refusal.
    fn change_roles<E: Error>(
        &mut self,
        change: impl FnOnce(&mut Roles) -> Result<(), E>,
        kind: fn(&E) -> ErrorKind,
    ) -> Result<(), CommandRefused> {
        let mut roles = (*self.roles).clone();
        change(&mut roles).map_err(|refused| CommandRefused::new(kind(&refused), &refused))?;
        self.roles = Arc::new(roles);
        Ok(())
    }

    /// Adds a node and uses its permit, or changes nothing.
    fn join(&mut self, join: NodeJoin, context: CommandPosition) -> CommandReply {
        let invalid = || CommandRefused::because(ErrorKind::Invalid, "it does not end with the admission of a node");
        let last = join.blocks.last().ok_or_else(invalid)?;
        let (admission, time_ms) = (&last.body.transition, last.body.time_ms);
        if admission.kind != TransitionKind::Admit {
            return Err(invalid());
        }
        let node = admission.node;
        self.roles
            .permits
            .check(&join.permit, &node, time_ms)
            .map_err(|refused| CommandRefused::new(refused.kind(), &refused))?;
        let mut next = self.clone();
        let mut result = CommandResult::Noted;
        for block in join.blocks {
            result = next.transit(block, context)?;
        }
        let location = join.location;
        next.change_roles(
            |roles| roles.apply_note(&RoleNote::Located { node, location }),
            TransitionRefused::kind,
        )?;
        let record = next.roles.get(&node);
        let number = record.map(|record| self.free_number(&next, &record.name));
        let roles = Arc::make_mut(&mut next.roles);
        roles.permits.use_up(&join.permit, node);
        if let Some(record) = roles.nodes.get_mut(&node) {
            record.number = number;
        }
        *self = next;
        Ok(result)
    }

    /// Returns the number for a node that joins: the last one of this name if it is free, because Kubernetes never
    /// changes the Pod addresses of a node, else the lowest. `next` has the removals that come with it.
    fn free_number(&self, next: &Self, name: &str) -> u32 {
        let taken: BTreeSet<u32> = (self.initial_members.iter())
            .chain(next.roles.nodes.keys())
            .filter(|id| next.is_member(id))
            .filter_map(|id| next.number_of(id))
            .collect();
        let namesakes = next.roles.nodes.values().filter(|record| record.name == name);
        let newest = namesakes
            .filter(|record| !record.is_member())
            .max_by_key(|record| (record.evicted_at_ms, record.id));
        let former = newest.and_then(|record| next.number_of(&record.id));
        let lowest = || (0..).find(|number| !taken.contains(number));
        former
            .filter(|number| !taken.contains(number))
            .or_else(lowest)
            .unwrap_or_default()
    }

    /// Returns the number of a node, which no other member has: its position among the initial members, or the one that
    /// it got when it joined.
    pub fn number_of(&self, node: &NodeId) -> Option<u32> {
        let joined = self.roles.get(node).and_then(|record| record.number);
        let position = || {
            self.initial_members
                .iter()
                .position(|initial_member| initial_member == node)
        };
        joined.or_else(|| position()?.try_into().ok())
    }

    /// Returns the number of blocks up to the one that removed a node last; 0 if none was removed. It grows with each
    /// removal.
    pub fn last_removal(&self) -> u64 {
        let evicts = |sealed: &&SealedBlock| sealed.block.body.transition.kind == TransitionKind::Evict;
        let last = self.chain.iter().rev().find(evicts);
        last.map_or(0, |sealed| sealed.block.body.index + 1)
    }

    fn change(&mut self, operation: KeyspaceOperation) -> CommandReply {
        // The replay of an old log has to refuse what its writer refused.
        let allowed = match self.feature_level {
            FeatureLevel::FIRST => operation.check_first_level(),
            _ => Ok(()),
        };
        match allowed.and_then(|()| self.keyspace.apply(operation)) {
            Ok(outcome) => Ok(CommandResult::Keyspace(Box::new(outcome))),
            Err(refused) => {
                let reason = refused.to_string();
                Err(CommandRefused {
                    kind: refused.kind(),
                    reason,
                    operation: Some(Box::new(refused)),
                })
            }
        }
    }

    fn transit(&mut self, block: Block, context: CommandPosition) -> CommandReply {
        if !self.is_member(&block.body.proposer) {
            return Err(CommandRefused::because(
                ErrorKind::Denied,
                format!(
                    "the proposer {} is not a member of this cluster",
                    block.body.proposer.short()
                ),
            ));
        }
        let Transition { node, name, kind, .. } = &block.body.transition;
        let is_trusted = |record: &UntrustedRecord| record.state == TrustState::Trusted;
        if *kind == TransitionKind::Admit && !self.untrusted.record(node).is_some_and(is_trusted) {
            self.untrusted.check_unknown(node, name)?;
        }
        let refused = |refused: TransitionRefused| CommandRefused::new(refused.kind(), &refused);
        // Both must accept it before either changes.
        self.chain
            .check(&block, context.term)
            .map_err(|error| CommandRefused::new(ErrorKind::Conflict, &error))?;
        let mut roles = (*self.roles).clone();
        roles
            .apply(&block.body.transition, block.body.time_ms)
            .map_err(refused)?;
        let index = block.body.index;
        let digest = self
            .chain
            .append(block, context.term)
            .map_err(|error| CommandRefused::new(ErrorKind::Conflict, &error))?;
        self.roles = Arc::new(roles);
        Ok(CommandResult::Chained { index, digest })
    }

    fn witness(&mut self, index: u64, digest: &Digest, witness: Witness) -> CommandReply {
        if !self.is_member(&witness.node) {
            return Err(CommandRefused::because(
                ErrorKind::Denied,
                format!("the witness {} is not a member of this cluster", witness.node.short()),
            ));
        }
        match self.chain.add_witness(index, digest, witness) {
            Ok(new) => Ok(CommandResult::Witnessed { new }),
            Err(error) => Err(CommandRefused::new(ErrorKind::Invalid, &error)),
        }
    }

    fn stage(
        &mut self,
        id: u64,
        first: bool,
        entries: Vec<(Bytes, Bytes)>,
        numbers: Vec<EntryNumbers>,
        leases: Vec<RestoredLease>,
    ) -> CommandReply {
        if first {
            self.staged = Some(Arc::new(StagedRestore {
                id,
                entries: Vec::new(),
                numbers: Vec::new(),
                leases: Vec::new(),
            }));
        }
        let conflict = || {
            CommandRefused::because(
                ErrorKind::Conflict,
                "another restore started before this one was complete: restore again".to_owned(),
            )
        };
        let staged = self
            .staged
            .as_mut()
            .filter(|staged| staged.id == id)
            .ok_or_else(conflict)?;
        let staged = Arc::make_mut(staged);
        if staged.entries.len() + entries.len() > limits::RESTORE_ENTRIES_MAX {
            self.staged = None;
            return Err(CommandRefused::because(
                ErrorKind::Exhausted,
                format!(
                    "the snapshot has more than {} entries, which is the maximum",
                    limits::RESTORE_ENTRIES_MAX
                ),
            ));
        }
        staged.entries.extend(entries);
        staged.numbers.extend(numbers);
        staged.leases.extend(leases);
        Ok(CommandResult::Staged {
            entries: staged.entries.len() as u64,
        })
    }
}
