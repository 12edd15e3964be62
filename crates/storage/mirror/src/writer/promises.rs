//! Asking the other copies for promises, and the deadline of the volume's users that follows from them.
//!
//! The questions have a connection of their own, because the stream waits for the other copy's disk.

use std::collections::BTreeSet;

use super::Writer;
use super::peer::{Peer, Stage};
use crate::ids::{CopyId, ImageId};
use crate::local::{LocalCopy, Output};
use crate::message::{LinkId, Message, PromiseRequest};
use crate::planted::{Bug, is_planted};
use crate::promise::PromiseTerm;
use crate::record::Change;

/// The rounds of questions in an epoch with promises.
#[derive(Debug)]
pub(super) struct Asking {
    pub term: PromiseTerm,
    /// The time of the next round.
    pub round_at_ms: u64,
    /// The end of a promise from the last round. It is the deadline of a writer without partners.
    round_until_ms: u64,
    /// The latest deadline that the guard may have.
    pub deadline_ms: u64,
}

impl Asking {
    pub fn new(duration_ms: u64) -> Self {
        Self {
            term: PromiseTerm(duration_ms),
            round_at_ms: 0,
            round_until_ms: 0,
            deadline_ms: 0,
        }
    }
}

/// The promises of one other copy.
#[derive(Debug, Default)]
pub(super) struct PeerPromises {
    /// The connection, and the time at which it is replaced unless an answer arrives. TCP's own retries become too rare.
    link: Option<(LinkId, u64)>,
    /// The image that has promised last, and the end of that promise.
    last: Option<(ImageId, u64)>,
    /// The copy counts as silent from this time on.
    pub silent_at_ms: u64,
    /// The copy has closed its stream, so the writer's own network is not at fault.
    pub has_hung_up: bool,
}

impl PeerPromises {
    pub fn is_on(&self, link: LinkId) -> bool {
        self.link.is_some_and(|(own, _)| own == link)
    }

    pub fn hang_up(&mut self, local: &mut LocalCopy) {
        if let Some((link, _)) = self.link.take() {
            local.hang_up(link);
        }
    }

    fn ask(&mut self, local: &mut LocalCopy, to: CopyId, term: PromiseTerm) {
        if self.link.is_some_and(|(_, until_ms)| until_ms <= local.now_ms) {
            self.hang_up(local);
        }
        let (link, _) = *self.link.get_or_insert_with(|| {
            let link = local.new_link();
            local.outputs.push_back(Output::Dial(link, to));
            (link, local.now_ms + term.0)
        });
        let request = PromiseRequest {
            volume: local.header.volume,
            writer: local.header.copy,
            to,
            epoch: local.header.epoch,
            duration_ms: term.0,
            sent_ms: local.now_ms,
        };
        local.send(link, Message::Ask(request));
    }

    /// Handles a message on its connection.
    pub fn receive(&mut self, local: &mut LocalCopy, message: Message, term: PromiseTerm) {
        match (message, &mut self.link) {
            (Message::Promise { image, mut sent_ms }, Some((_, until_ms))) if sent_ms <= local.now_ms => {
                if is_planted(Bug::CountsPromiseFromArrival) {
                    sent_ms = local.now_ms;
                }
                *until_ms = local.now_ms + term.0;
                self.last = Some((image, sent_ms + term.0));
                self.silent_at_ms = self.silent_at_ms.max(sent_ms + term.silence_ms());
            }
            _ => self.hang_up(local),
        }
    }

    /// Returns the end of the promise of an image. A copy on an emptied disk cannot promise for the one that it had.
    fn until_ms(&self, image: ImageId) -> u64 {
        self.last.filter(|(own, _)| *own == image).map_or(0, |(_, end)| end)
    }
}

impl Writer {
    /// Asks every copy that is a member or is connected: in rounds, and as soon as it has answered the greeting.
    pub(super) fn ask_for_promises(&mut self, local: &mut LocalCopy) {
        let is_open = self.is_serving();
        let Some(asking) = &mut self.asking else { return };
        let (term, now_ms, planned_ms) = (asking.term, local.now_ms, asking.round_at_ms);
        let is_round = planned_ms <= now_ms;
        if is_round {
            (asking.round_at_ms, asking.round_until_ms) = (now_ms + term.interval_ms(), now_ms + term.0);
        }
        for (copy, peer) in &mut self.peers {
            let is_member = local.record.in_sync.contains_key(copy) || self.proposed.contains_key(copy);
            let stream = peer.stream_from(Stage::Greeted);
            let is_connected = stream.is_some();
            let is_new = stream.is_some_and(|stream| !std::mem::replace(&mut stream.is_asked, true));
            let promises = &mut peer.promises;
            if is_new {
                promises.silent_at_ms = now_ms + term.silence_ms();
            } else if now_ms >= planned_ms + term.interval_ms() && promises.silent_at_ms > planned_ms {
                // This process has stalled, so the copy had no question to answer.
                promises.silent_at_ms = promises.silent_at_ms.max(now_ms + term.interval_ms());
            }
            if !is_connected && !(is_open && is_member) {
                promises.hang_up(local);
            } else if is_round || is_new {
                promises.ask(local, *copy, term);
            }
        }
    }

    pub(super) fn is_silent(&self, local: &LocalCopy, copy: CopyId) -> bool {
        let is_overdue = |peer: &Peer| peer.promises.silent_at_ms <= local.now_ms;
        self.asking.is_some() && self.peers.get(&copy).is_some_and(is_overdue)
    }

    /// Disconnects the silent copies that hold up writes or flushes, once they are certainly no members. Returns true if
    /// there was one.
    pub(super) fn disconnect_silent(&mut self, local: &mut LocalCopy) -> bool {
        let is_in_the_way = |copy: CopyId, peer: &Peer| {
            let holds_up = peer.stream.as_ref().is_some_and(|stream| {
                let is_full = stream.unanswered_bytes >= local.settings.window_bytes;
                stream.stage >= Stage::Finishing || (is_full && !self.waiting.is_empty())
            });
            holds_up && self.is_silent(local, copy) && !self.may_be_member(local, copy)
        };
        let silent = self.peers.iter().filter(|(copy, peer)| is_in_the_way(**copy, peer));
        let silent: Vec<CopyId> = silent.map(|(copy, _)| *copy).collect();
        for copy in &silent {
            self.peers.entry(*copy).and_modify(|peer| peer.disconnect(local));
        }
        !silent.is_empty()
    }

    /// Returns true if the users would stop in time for a takeover by this copy, so that it may be added.
    pub(super) fn has_promised_enough(&self, copy: CopyId, image: ImageId) -> bool {
        let both = self.asking.as_ref().zip(self.peers.get(&copy));
        is_planted(Bug::AddsWithShortPromise)
            || both.is_none_or(|(asking, peer)| peer.promises.until_ms(image) >= asking.deadline_ms)
    }

    /// Moves the deadline to the earliest promise of the copies that a flush waits for, unless `min_copies` is not met.
    pub(super) fn renew_deadline(&mut self, local: &LocalCopy) {
        let promise_of = |(copy, peer): (&CopyId, &Peer)| {
            let finishing = peer.stream.as_ref().filter(|stream| stream.stage >= Stage::Finishing);
            let uncommitted = self.proposed.get(copy).or(finishing.map(|stream| &stream.image));
            let uncommitted = uncommitted.filter(|_| !is_planted(Bug::NeedsNoPromiseOfProposed));
            let image = local.record.in_sync.get(copy).or(uncommitted)?;
            let is_excused = is_planted(Bug::NeedsNoPromiseDuringDrop) && self.is_dropping(*copy);
            (!is_excused).then(|| peer.promises.until_ms(*image))
        };
        let promises = self.peers.iter().filter_map(promise_of);
        let earliest = if is_planted(Bug::NeedsOnePromise) {
            promises.max()
        } else {
            promises.min()
        };
        // A member that has returned promises, but takes no writes until it has left and joined again.
        let is_working = |copy: &&CopyId| {
            self.peers
                .get(*copy)
                .is_none_or(|peer| peer.stage() == Some(Stage::Whole))
        };
        let working = local.record.in_sync.keys().filter(is_working).count();
        if let Some(asking) = self
            .asking
            .as_mut()
            .filter(|_| working >= local.record.min_copies as usize)
        {
            let until_ms = asking.round_until_ms.min(earliest.unwrap_or(u64::MAX));
            asking.deadline_ms = asking.deadline_ms.max(until_ms);
        }
    }

    fn is_dropping(&self, copy: CopyId) -> bool {
        matches!(&self.change, Some(Change::InSync(wanted)) if !wanted.contains_key(&copy))
    }

    /// Returns the members that the proposal drops only because they are silent.
    pub fn lapsing(&self, local: &LocalCopy) -> BTreeSet<CopyId> {
        let is_lapsing = |(copy, peer): &(&CopyId, &Peer)| {
            self.is_dropping(**copy)
                && local.record.in_sync.contains_key(*copy)
                && self.is_silent(local, **copy)
                && !peer.promises.has_hung_up
        };
        self.peers.iter().filter(is_lapsing).map(|(copy, _)| *copy).collect()
    }

    /// Returns the time of the next round, or at which a copy falls silent before it.
    pub(super) fn next_asking_ms(&self, local: &LocalCopy) -> Option<u64> {
        let silences = self.peers.values().map(|peer| peer.promises.silent_at_ms);
        let coming = silences.filter(|at_ms| *at_ms > local.now_ms);
        Some(coming.fold(self.asking.as_ref()?.round_at_ms, u64::min))
    }
}
