//! A cluster of machines with guards, on one clock. Every step checks that no work can run twice.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use revoada_attest::NodeId;

use crate::fencing::{
    BootTime, FenceChange, FenceContacts, FenceGuard, FenceLease, FenceRecords, FenceTiming, GuardOrder, GuardState,
};

/// One step of the clock, at which each guard checks once.
const STEP_MS: u64 = 100;
/// Interval between two renewals of a connected machine.
const RENEW_MS: u64 = 1_000;

pub fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; NodeId::BYTES])
}

pub struct TestFences {
    pub now_ms: u64,
    pub records: FenceRecords,
    pub term: u64,
    contacts: FenceContacts,
    pub machines: BTreeMap<u8, TestMachine>,
    /// The transcript.
    pub out: String,
}

pub struct TestMachine {
    guard: FenceGuard,
    order: GuardOrder,
    pub lease: Option<FenceLease>,
    pub is_connected: bool,
    /// Number of processes that cannot be killed.
    pub stuck: usize,
    left: Option<usize>,
    /// The session that the node has stored, unless its folder was lost.
    pub known: Option<u64>,
}

impl TestMachine {
    fn new(ended: Option<u64>) -> Self {
        Self {
            guard: FenceGuard::new(ended),
            order: GuardOrder {
                state: GuardState::Open,
                feeds_watchdog: true,
            },
            lease: None,
            is_connected: true,
            stuck: 0,
            left: None,
            known: None,
        }
    }

    /// Returns true if all of its work is dead.
    fn is_empty(&self) -> bool {
        self.order.state == GuardState::Closed || self.lease.is_none()
    }

    /// Starts another guard, as a node does when the first was killed.
    pub fn restart_guard(&mut self) {
        let ended = self.guard.session().filter(|_| self.order.state.is_over());
        (self.guard, self.left) = (FenceGuard::new(ended), None);
    }
}

impl TestFences {
    pub fn new() -> Self {
        let mut fences = Self {
            now_ms: 0,
            records: FenceRecords::default(),
            term: 0,
            contacts: FenceContacts::default(),
            machines: BTreeMap::new(),
            out: String::new(),
        };
        fences.elect();
        fences
    }

    pub fn machine(&mut self, number: u8) -> &mut TestMachine {
        self.machines.entry(number).or_insert_with(|| TestMachine::new(None))
    }

    pub fn say(&mut self, text: &str) {
        let seconds = format!("{}.{} s", self.now_ms / 1_000, self.now_ms % 1_000 / 100);
        writeln!(self.out, "{seconds:>7} {text}").expect("writing to a string cannot fail");
    }

    /// Replaces the leader. The next one keeps nothing of the last one's memory.
    pub fn elect(&mut self) {
        self.term += 1;
        self.contacts = FenceContacts::default();
        let records = self.records.apply(self.term, &FenceChange::Lead);
        self.records = records.expect("its term is the highest");
    }

    fn change(&mut self, change: &FenceChange) -> bool {
        match self.records.apply(self.term, change) {
            Ok(records) => {
                self.records = records;
                true
            }
            Err(refused) => {
                self.say(&format!("refused: {refused}"));
                false
            }
        }
    }

    /// The machine asks for a new session, if it can prove that the last one's work is dead or has forgotten that one.
    pub fn arm(&mut self, number: u8, hold: Duration) {
        let hold_ms = hold.as_millis().try_into().expect("it is short");
        let machine = self.machine(number);
        if !machine.is_empty() && machine.known.is_some() {
            return self.say(&format!("n{number} still runs work"));
        }
        let (ended, node) = (machine.known, id(number));
        let change = FenceChange::Arm {
            node,
            ended,
            is_empty: true,
            hold_ms,
        };
        if !self.change(&change) {
            return;
        }
        let (session, timing) = (self.records.nodes[&node].session, self.records.nodes[&node].timing());
        self.say(&format!("n{number} is armed: session {session}"));
        let sent = self.boot_time();
        let machine = self.machine(number);
        machine.known = Some(session);
        machine.lease = Some(FenceLease { session, sent, timing });
    }

    pub fn release(&mut self, number: u8) {
        let session = self.machine(number).known.unwrap_or_default();
        let node = id(number);
        if self.change(&FenceChange::Release { node, session }) {
            self.machines.insert(number, TestMachine::new(None));
            self.say(&format!("n{number} is released"));
        }
    }

    pub fn boot_time(&self) -> BootTime {
        BootTime::since_boot(Duration::from_millis(self.now_ms))
    }

    pub fn pass(&mut self, duration_ms: u64) {
        let end_ms = self.now_ms + duration_ms;
        while self.now_ms < end_ms {
            self.now_ms += STEP_MS;
            self.renew();
            self.look();
            self.mark_out();
            self.check();
        }
    }

    fn renew(&mut self) {
        let (sent, now) = (self.boot_time(), Duration::from_millis(self.now_ms));
        for (&number, machine) in self.machines.iter_mut().filter(|(_, machine)| machine.is_connected) {
            let Some(lease) = machine.lease.as_mut() else { continue };
            let is_due = sent.since(lease.sent) >= Duration::from_millis(RENEW_MS);
            if !is_due || machine.order.state.is_over() || machine.known != Some(lease.session) {
                continue;
            }
            self.contacts.renewed(id(number), lease.session, now);
            let record = self.records.nodes.get(&id(number));
            if record.is_some_and(|record| record.session == lease.session && record.out_since_ms.is_none()) {
                lease.sent = sent;
            }
        }
    }

    fn look(&mut self) {
        let now = self.boot_time();
        let mut changes = Vec::new();
        for (number, machine) in &mut self.machines {
            let order = machine.guard.look(now, machine.lease.as_ref(), machine.left);
            machine.left = order.state.is_over().then_some(machine.stuck);
            let before = std::mem::replace(&mut machine.order, order);
            if before.state != order.state {
                changes.push(format!("n{number} {}", order.state.name()));
            }
            if before.feeds_watchdog && !order.feeds_watchdog {
                changes.push(format!("n{number} no longer feeds its watchdog"));
            }
        }
        changes.iter().for_each(|change| self.say(change));
    }

    fn mark_out(&mut self) {
        let now = Duration::from_millis(self.now_ms);
        for silent in self.contacts.silent(&self.records, now) {
            let (node, session, at_ms) = (silent.node, silent.session, self.now_ms);
            if self.change(&FenceChange::MarkOut { node, session, at_ms }) {
                self.say(&format!("n{} is out of service", node.as_bytes()[0]));
            }
        }
    }

    /// Work may start elsewhere only if it is dead here, or the watchdog has reset the machine.
    fn check(&self) {
        for (number, machine) in &self.machines {
            let record = self.records.nodes.get(&id(*number));
            let is_out = record.is_some_and(|record| record.out_since_ms.is_some());
            let is_dead = machine.order.state == GuardState::Closed || !machine.order.feeds_watchdog;
            assert!(
                !is_out || is_dead,
                "n{number} is out and {:?}\n{}",
                machine.order,
                self.out
            );
        }
    }
}

/// The deadlines with the default election timeout.
pub fn timing() -> FenceTiming {
    FenceTiming::of(Duration::from_millis(500))
}
