//! Connections that keep the order of their messages, as TCP does. They stall during a partition, and may end anywhere.

use std::collections::{BTreeMap, VecDeque};

use revoada_mirror::{Input, LinkId, Message};

use crate::world::{Event, World};

/// One end of a connection: a machine, the number of its process, and the link there.
pub type End = (usize, u64, LinkId);

/// The way to an end, with the messages that are on it. `None` is the end of the connection.
pub struct Inbox {
    other: Option<End>,
    messages: VecDeque<Option<Message>>,
    pub stalled_until_ms: u64,
    /// Its messages have passed the place of any partition.
    pub is_past_cuts: bool,
}

pub type Inboxes = BTreeMap<End, Inbox>;

impl World {
    pub(crate) fn dial(&mut self, from: End, to: Option<usize>) {
        let accepted = to.and_then(|to| {
            let machine = &mut self.machines[to];
            Some((to, machine.starts, machine.process.as_mut()?.copy.accept_link()))
        });
        let is_slow = self.now_ms < self.faults_until_ms && self.chance.one_in(10);
        let stalled_until_ms = self.now_ms + if is_slow { self.chance.below(400) } else { 0 };
        let inbox = |other| Inbox {
            other,
            stalled_until_ms,
            is_past_cuts: false,
            messages: VecDeque::new(),
        };
        self.inboxes.insert(from, inbox(accepted));
        match accepted {
            Some(to) => drop(self.inboxes.insert(to, inbox(Some(from)))),
            None if self.chance.one_in(2) => self.post(from, None),
            None => {}
        }
    }

    pub(crate) fn send(&mut self, from: End, message: Message) {
        if let Some(to) = self.inboxes.get(&from).and_then(|inbox| inbox.other) {
            self.post(to, Some(message));
        }
    }

    fn post(&mut self, to: End, message: Option<Message>) {
        let Some(inbox) = self.inboxes.get_mut(&to) else { return };
        inbox.messages.push_back(message);
        if inbox.messages.len() == 1 {
            let delay = self.chance.delay(3);
            self.schedule(delay, Event::Arrive(to));
        }
    }

    /// Closes an end. The other one receives a part of the messages on their way, and learns of it unless `is_silent`.
    pub(crate) fn close(&mut self, end: End, is_silent: bool) {
        let Some(other) = self.inboxes.remove(&end).and_then(|inbox| inbox.other) else {
            return;
        };
        if let Some(inbox) = self.inboxes.get_mut(&other) {
            let kept = 1 + self.chance.index(2 * inbox.messages.len() + 1);
            inbox.messages.truncate(kept);
            inbox.other = None;
        }
        let delay = if is_silent { self.chance.below(3_000) } else { 0 };
        self.schedule(delay, Event::Reset(other));
    }

    pub(crate) fn reset(&mut self, end: End) {
        self.post(end, None);
    }

    /// Delivers the next message to an end, or tries again later.
    pub(crate) fn arrive(&mut self, end: End) {
        let Some(inbox) = self.inboxes.get_mut(&end) else {
            return;
        };
        let (to, _, link) = end;
        let cut_until_ms = inbox
            .other
            .filter(|_| !inbox.is_past_cuts)
            .map_or(0, |(from, ..)| self.machines[to].deaf_until_ms[from]);
        let until_ms = (cut_until_ms.max(inbox.stalled_until_ms)).max(self.machines[to].paused_until_ms);
        if until_ms > self.now_ms {
            return self.schedule(until_ms - self.now_ms, Event::Arrive(end));
        }
        let message = inbox.messages.pop_front().flatten();
        if !inbox.messages.is_empty() {
            let delay = self.chance.below(2);
            self.schedule(delay, Event::Arrive(end));
        }
        match message {
            Some(message) => self.handle(to, Input::Received(link, message)),
            None => {
                self.close(end, false);
                self.handle(to, Input::Disconnected(link));
            }
        }
    }
}
