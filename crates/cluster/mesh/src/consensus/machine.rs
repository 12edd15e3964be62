//! openraft's state machine: it applies batches in memory and writes checkpoints in the background.
//!
//! Applying holds the lock for one batch, and never during disk I/O: readers clone the root of the state, and a
//! checkpoint is written from a clone on another thread.

use std::io;
use std::marker::PhantomData;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use openraft::async_runtime::watch::{Watch, WatchReceiver as _, WatchSender as _};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::{Mutex, RwLock};
use revoada_attest::planted::{Bug, is_planted};
use revoada_core::cluster_file::ClusterFile;
use revoada_core::limits;
use revoada_core::machine::{ClusterCommand, CommandPosition, ReplicatedState};

use super::checkpoint::{CheckpointFile, CheckpointFolder, LoadedCheckpoint};
use super::seats::VoterSeats;
use super::types::{CommandReplies, LogId, RaftSnapshot, RaftTypes, SnapshotMeta, StoredMembership};
use crate::failpoints::{self, Failpoint};
use crate::runtime::{Runtime, Tokio, WatchedValue, WatchedValueSender};

/// The progress of the state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AppliedProgress {
    /// Index of the last applied entry; 0 before the first.
    pub index: u64,
    /// The keyspace's revision.
    pub revision: u64,
    /// Number of blocks in the chain.
    pub blocks: u64,
    /// Number of changes of the untrusted nodes.
    pub untrusted: u64,
    /// Index of the entry that last changed the declaration; 0 if none did.
    pub declared: u64,
}

/// The applied state and its position in the log, shared by the state machine and its readers.
pub struct SharedAppliedState<R: Runtime = Tokio> {
    state: RwLock<AppliedState>,
    applied: WatchedValue<R, AppliedProgress>,
    /// Locked briefly after each batch.
    announcer: Mutex<WatchedValueSender<R, AppliedProgress>>,
}

struct AppliedState {
    state: ReplicatedState,
    last_applied: Option<LogId>,
    membership: StoredMembership,
}

impl<R: Runtime> SharedAppliedState<R> {
    /// Calls `look` with the applied state. It must be short, because applying waits for it; clone the root to read
    /// more.
    pub fn read<T>(&self, look: impl FnOnce(&ReplicatedState) -> T) -> T {
        look(&self.state.read().state)
    }

    /// As [`Self::read`], with the index of the last applied entry.
    pub fn read_at<T>(&self, look: impl FnOnce(u64, &ReplicatedState) -> T) -> T {
        self.read_with_id(|id, state| look(id.map_or(0, |id| id.index), state))
    }

    /// As [`Self::read`], with the id of the last applied entry.
    pub fn read_with_id<T>(&self, look: impl FnOnce(Option<LogId>, &ReplicatedState) -> T) -> T {
        let position = self.state.read();
        look(position.last_applied, &position.state)
    }

    /// Returns the id of the last applied entry.
    pub fn last_applied(&self) -> Option<LogId> {
        self.state.read().last_applied
    }

    /// Returns a receiver of the state machine's progress, whose present value counts as seen.
    pub fn applied(&self) -> WatchedValue<R, AppliedProgress> {
        let mut applied = self.applied.clone();
        applied.borrow_and_update();
        applied
    }

    fn publish(&self, applied: AppliedProgress) {
        self.announcer.lock().send_if_modified(|current| {
            *current = applied;
            true
        });
    }
}

/// The state machine; see the module.
pub struct ClusterStateMachine<R: Runtime = Tokio> {
    shared: Arc<SharedAppliedState<R>>,
    checkpoints: Arc<CheckpointFolder>,
    seats: Arc<VoterSeats>,
}

impl<R: Runtime> ClusterStateMachine<R> {
    /// Starts from the newest checkpoint, or from the cluster file if there is none.
    pub fn new(
        cluster_file: &Arc<ClusterFile>,
        checkpoints: Arc<CheckpointFolder>,
        loaded: Option<LoadedCheckpoint>,
        seats: Arc<VoterSeats>,
    ) -> Self {
        let (meta, state) = match loaded {
            Some(LoadedCheckpoint { meta, state }) => (Some(meta), state),
            None => (None, ReplicatedState::new(cluster_file)),
        };
        let (last_applied, membership) =
            meta.map_or_else(Default::default, |meta| (meta.last_log_id, meta.last_membership));
        let position = AppliedState {
            state,
            last_applied,
            membership,
        };
        let (announcer, applied) = R::Watch::channel(applied(&position));
        Self {
            shared: Arc::new(SharedAppliedState {
                state: RwLock::new(position),
                applied,
                announcer: Mutex::new(announcer),
            }),
            checkpoints,
            seats,
        }
    }

    /// Returns the id of the last applied entry.
    pub fn last_applied(&self) -> Option<LogId> {
        self.shared.last_applied()
    }

    /// The applied state, for readers.
    pub fn shared(&self) -> &Arc<SharedAppliedState<R>> {
        &self.shared
    }
}

fn applied(position: &AppliedState) -> AppliedProgress {
    AppliedProgress {
        index: position.last_applied.as_ref().map_or(0, |id| id.index),
        revision: position.state.keyspace().revision(),
        blocks: position.state.chain().len(),
        untrusted: position.state.untrusted().changes(),
        declared: position.state.declared().map_or(0, |declared| declared.index),
    }
}

impl<R: Runtime> RaftStateMachine<RaftTypes<R>> for ClusterStateMachine<R> {
    type SnapshotData = CheckpointFile;
    type SnapshotBuilder = CheckpointBuilder<R>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let position = self.shared.state.read();
        Ok((position.last_applied, position.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<RaftTypes<R>>>> + Unpin + OptionalSend,
    {
        let (mut bytes, mut about_members) = (0, 0);
        while let Some((entry, responder)) = entries.try_next().await? {
            failpoints::hit(Failpoint::BeforeApply);
            let term = entry.log_id.committed_leader_id().term;
            let replies = {
                let mut position = self.shared.state.write();
                let replies = match &entry.payload {
                    EntryPayload::Blank => CommandReplies::default(),
                    EntryPayload::Normal(batch) => {
                        let commands = ClusterCommand::decode_batch(&batch.0).map_err(io::Error::other)?;
                        bytes += batch.0.len();
                        about_members += commands.iter().filter(|command| command.is_about_members()).count();
                        let context = CommandPosition {
                            index: entry.log_id.index,
                            term,
                        };
                        CommandReplies(
                            commands
                                .into_iter()
                                .map(|command| position.state.apply(command, context))
                                .collect(),
                        )
                    }
                    EntryPayload::Membership(membership) => {
                        position.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                        CommandReplies::default()
                    }
                };
                position.last_applied = Some(entry.log_id);
                replies
            };
            failpoints::hit(Failpoint::AfterApply);
            if let Some(responder) = responder {
                responder.send(replies);
            }
            // A node that catches up has much to apply, and its network traffic shares this thread.
            if bytes >= limits::APPLY_BYTES_PER_TURN || about_members >= limits::APPLY_MEMBER_COMMANDS_PER_TURN {
                (bytes, about_members) = (0, 0);
                self.shared.publish(applied(&self.shared.state.read()));
                R::yield_now().await;
            }
        }
        self.shared.publish(applied(&self.shared.state.read()));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder<R> {
        let position = self.shared.state.read();
        let meta = SnapshotMeta {
            last_log_id: position.last_applied.map(|mut last| {
                last.index += u64::from(is_planted(Bug::CheckpointWithoutTail));
                last
            }),
            last_membership: position.membership.clone(),
        };
        CheckpointBuilder {
            meta,
            state: Some(position.state.clone()),
            checkpoints: self.checkpoints.clone(),
            runtime: PhantomData,
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, file: CheckpointFile) -> io::Result<()> {
        let (checkpoints, announced) = (self.checkpoints.clone(), meta.last_log_id);
        let (found, state) = R::blocking(move || {
            let LoadedCheckpoint { meta: found, state } = checkpoints.read(file.path()).map_err(io::Error::other)?;
            if found.last_log_id != announced {
                let what = "the checkpoint is not the one that was announced";
                return Err(io::Error::new(io::ErrorKind::InvalidData, what));
            }
            failpoints::hit(Failpoint::BeforeInstall);
            checkpoints.adopt(found.clone(), file).map_err(io::Error::other)?;
            failpoints::hit(Failpoint::AfterInstall);
            Ok((found, state))
        })
        .await??;
        let next = AppliedState {
            state,
            last_applied: found.last_log_id,
            membership: found.last_membership,
        };
        if let Some(at) = next.membership.log_id() {
            let last = next.last_applied.map_or(0, |last| last.index);
            self.seats.install(last, at.index, next.membership.membership().clone());
            self.seats.note_membership_term(at.committed_leader_id().term);
        }
        let applied = applied(&next);
        let old = std::mem::replace(&mut *self.shared.state.write(), next);
        self.shared.publish(applied);
        // Dropping a large state takes long: do it without the lock, and not on a thread that heartbeats need.
        R::detach_blocking(move || drop(old));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        Ok(self.checkpoints.current().map(|stored| RaftSnapshot {
            meta: stored.meta,
            snapshot: stored.file,
        }))
    }
}

/// Writes one checkpoint from a clone of the state.
pub struct CheckpointBuilder<R: Runtime> {
    meta: SnapshotMeta,
    /// Taken when the checkpoint is written.
    pub(super) state: Option<ReplicatedState>,
    checkpoints: Arc<CheckpointFolder>,
    runtime: PhantomData<fn() -> R>,
}

impl<R: Runtime> RaftSnapshotBuilder<RaftTypes<R>> for CheckpointBuilder<R> {
    type SnapshotData = CheckpointFile;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let (meta, checkpoints) = (self.meta.clone(), self.checkpoints.clone());
        let written = || io::Error::other("this checkpoint was written before");
        let state = self.state.take().ok_or_else(written)?;
        // The closure drops the state. A large part of it may have no other owner, and dropping that here would delay
        // heartbeats.
        let snapshot = R::blocking(move || checkpoints.write(meta, state))
            .await?
            .map_err(io::Error::other)?;
        Ok(RaftSnapshot {
            meta: self.meta.clone(),
            snapshot,
        })
    }
}
