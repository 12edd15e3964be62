//! The copies that a flush waits for, and the changes of `in_sync` that the writer proposes (rules 2, 3 and 6).
//!
//! The writer never knows the committed record, only an earlier one and its own proposals since. So it waits for every
//! copy that is in that record or in one of those proposals. A newer record settles them all, because each is a
//! compare-and-set on the older version.

use super::peer::{Peer, Stage};
use crate::disk::{Then, WriterStep};
use crate::ids::CopyId;
use crate::local::LocalCopy;
use crate::planted::{Bug, is_planted};
use crate::record::{Change, Members};

use super::Writer;

impl Writer {
    /// Returns true if the copy is in the committed `in_sync`, or could be.
    pub(super) fn may_be_member(&self, local: &LocalCopy, copy: CopyId) -> bool {
        local.record.in_sync.contains_key(&copy) || self.proposed.contains_key(&copy)
    }

    /// Returns the number of writes that a flush can acknowledge.
    pub(super) fn durable_everywhere(&self, local: &LocalCopy) -> u64 {
        let awaited = self.peers.iter().filter(|(copy, peer)| {
            if is_planted(Bug::AcknowledgesBeforeDrop) && peer.stream.is_none() {
                return false;
            }
            if is_planted(Bug::AddsBeforeWaiting) {
                return local.record.in_sync.contains_key(copy);
            }
            self.may_be_member(local, **copy) || peer.stage() >= Some(Stage::Finishing)
        });
        awaited.map(|(_, peer)| peer.durable).fold(self.synced, u64::min)
    }

    /// Returns this copy, and those whose streams have reached a stage.
    fn members_from(&self, local: &LocalCopy, stage: Stage) -> Members {
        let streams = self
            .peers
            .iter()
            .filter_map(|(copy, peer)| Some((*copy, peer.stream.as_ref()?)));
        let reached = streams.filter(|(_, stream)| stream.stage >= stage);
        let others = reached.map(|(copy, stream)| (copy, stream.image));
        others.chain([(local.header.copy, local.header.image)]).collect()
    }

    /// Returns true if a copy is a member, and was identical to this one when the epoch began.
    pub(super) fn is_identical(&self, local: &LocalCopy, copy: CopyId) -> bool {
        let stream = self.peers.get(&copy).and_then(|peer| peer.stream.as_ref());
        stream.is_some_and(|stream| {
            let has_the_token = self.token.is_some() && stream.position == self.token;
            stream.stage == Stage::Greeted
                && self.sequence == 0
                && local.record.in_sync.get(&copy) == Some(&stream.image)
                && (has_the_token || is_planted(Bug::KeepsMembersAfterCrash))
        })
    }

    /// Returns the members of the new epoch: after an unclean stop only this copy (rules 5 and 8).
    pub(super) fn opening_members(&self, local: &LocalCopy) -> Members {
        let mut members = local.record.in_sync.clone();
        members.retain(|copy, _| self.is_identical(local, *copy));
        members.insert(local.header.copy, local.header.image);
        members
    }

    /// Keeps every possible member in the headers, where a recovery of the cluster looks for it.
    pub(super) fn announce_members(&mut self, local: &mut LocalCopy) {
        let mut members = self.members_from(local, Stage::Finishing);
        members.extend(local.record.in_sync.iter().chain(&self.proposed));
        if members == local.header.members {
            return;
        }
        local.header.members = members;
        local.store(Then::Writer(self.epoch, WriterStep::MembersStored));
        self.unstored_members += 1;
        for stream in self
            .peers
            .values_mut()
            .filter_map(|peer| peer.stream_from(Stage::Joining))
        {
            stream.announce_members(local);
        }
    }

    /// Returns the change of `in_sync` that is due, and begins to wait for the copies that it adds.
    pub(super) fn change_of_members(&mut self, local: &LocalCopy) -> Option<Change> {
        let in_sync = &local.record.in_sync;
        let mut wanted = self.members_from(local, Stage::Whole);
        wanted.retain(|copy, image| {
            !self.is_silent(local, *copy)
                && (self.may_be_member(local, *copy) || self.has_promised_enough(*copy, *image))
        });
        let mut streams = self.peers.values().filter_map(|peer| peer.stream.as_ref());
        if self.unstored_members > 0 || !streams.all(|stream| stream.has_stored_members()) {
            wanted.retain(|copy, _| self.may_be_member(local, *copy));
        }
        if wanted.len() < local.record.min_copies as usize {
            // Flushes wait either way. A member that stays can still take over; one that returns has to leave and join.
            let is_absent = |copy: &CopyId| {
                let has_returned = |peer: &Peer| peer.stage() == Some(Stage::Greeted);
                !self.peers.get(copy).is_none_or(has_returned)
            };
            wanted.extend(in_sync.iter().filter(|(copy, _)| is_absent(copy)));
        }
        self.proposed
            .extend(wanted.iter().filter(|(copy, _)| !in_sync.contains_key(copy)));
        // A proposal that changes nothing still withdraws the earlier ones.
        (wanted != *in_sync || !self.proposed.is_empty()).then_some(Change::InSync(wanted))
    }
}
