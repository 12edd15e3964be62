//! Outcomes of forwarded writes, for senders whose connection broke before the answer arrived.
//!
//! The sender asks for the outcome over a new connection. It names the broken one by its channel binding, which only the
//! two ends know, and the write by its call number. The leader takes no write from the old connection after that, so
//! "it never arrived" stays true, and the sender may send the write again. Rejected: an id in each entry of the log, which
//! all writes would pay for.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada_core::limits;
use tokio::sync::watch;

use crate::transport::ChannelBinding;

/// The newest writes of each connection to this node. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct WriteReceipts(Arc<Mutex<VecDeque<KnownConnection>>>);

type KnownConnection = (ChannelBinding, Arc<ReceivedWrites>);

/// The newest writes of one connection.
#[derive(Default)]
pub(super) struct ReceivedWrites(Mutex<ReceivedState>);

#[derive(Default)]
struct ReceivedState {
    /// The sender has asked for an outcome: it has given the connection up.
    is_given_up: bool,
    /// The highest call number that has arrived.
    newest: Option<u64>,
    /// The call number of each write, and its answer once there is one.
    writes: VecDeque<(u64, watch::Receiver<Option<Bytes>>)>,
}

/// The outcome of a write on a broken connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReceivedOutcome {
    /// The answer that the sender missed.
    Answered(Bytes),
    /// It did not arrive, and never will.
    NeverArrived,
    /// This process does not know it.
    Unknown,
}

impl WriteReceipts {
    /// Begins a connection.
    pub fn open(&self, binding: ChannelBinding) -> Arc<ReceivedWrites> {
        let mut connections = self.0.lock();
        // Those of open connections are held by their tasks.
        let mut closed = connections
            .iter()
            .filter(|(_, writes)| Arc::strong_count(writes) == 1)
            .count();
        connections.retain(|(_, writes)| {
            let is_kept = closed <= limits::CLOSED_RECEIPTS_MAX || Arc::strong_count(writes) > 1;
            closed -= usize::from(!is_kept);
            is_kept
        });
        let writes = Arc::<ReceivedWrites>::default();
        connections.push_back((binding, writes.clone()));
        writes
    }

    /// Returns the outcome of a write of a connection that its sender has given up. Waits for the answer.
    pub async fn outcome(&self, binding: &ChannelBinding, call: u64) -> ReceivedOutcome {
        let connection = {
            let connections = self.0.lock();
            let found = connections.iter().find(|(other, _)| other == binding);
            found.map(|(_, writes)| writes.clone())
        };
        let Some(connection) = connection else {
            return ReceivedOutcome::Unknown;
        };
        let (answer, newest) = {
            let mut state = connection.0.lock();
            state.is_given_up = true;
            let found = state.writes.iter().find(|(other, _)| *other == call);
            (found.map(|(_, answer)| answer.clone()), state.newest)
        };
        let Some(mut answer) = answer else {
            // One below the newest may have arrived, and been forgotten since.
            return match newest.is_none_or(|newest| call > newest) {
                true => ReceivedOutcome::NeverArrived,
                false => ReceivedOutcome::Unknown,
            };
        };
        let answer = answer.wait_for(Option::is_some).await;
        let answer = answer.ok().and_then(|answer| answer.clone());
        answer.map_or(ReceivedOutcome::Unknown, ReceivedOutcome::Answered)
    }
}

impl ReceivedWrites {
    /// Notes a write before it is appended, and returns the place for its answer; none if the write must be dropped.
    pub fn begin(&self, call: u64) -> Option<watch::Sender<Option<Bytes>>> {
        let mut state = self.0.lock();
        if state.is_given_up {
            return None;
        }
        let is_answered = |answer: &watch::Receiver<Option<Bytes>>| answer.borrow().is_some();
        let mut answered = state.writes.iter().filter(|(_, answer)| is_answered(answer)).count();
        // A sender waits for so many answers at most.
        state.writes.retain(|(_, answer)| {
            let is_kept = answered <= 2 * limits::BATCHES_IN_FLIGHT_MAX || !is_answered(answer);
            answered -= usize::from(!is_kept);
            is_kept
        });
        state.newest = state.newest.max(Some(call));
        let (answer, receiver) = watch::channel(None);
        state.writes.push_back((call, receiver));
        Some(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROKEN: ChannelBinding = [1; 32];

    #[tokio::test]
    async fn an_outcome_is_found_after_the_connection_broke() {
        let receipts = WriteReceipts::default();
        let writes = receipts.open(BROKEN);
        let answer = writes.begin(7).unwrap();
        drop(writes);
        let (outcome, ()) = tokio::join!(receipts.outcome(&BROKEN, 7), async {
            answer.send_replace(Some(Bytes::from_static(b"done")));
        });
        assert_eq!(outcome, ReceivedOutcome::Answered(Bytes::from_static(b"done")));
        assert_eq!(receipts.outcome(&[2; 32], 7).await, ReceivedOutcome::Unknown);
    }

    #[tokio::test]
    async fn a_write_that_never_arrived_is_dropped_if_it_arrives_later() {
        let receipts = WriteReceipts::default();
        let writes = receipts.open(BROKEN);
        assert_eq!(receipts.outcome(&BROKEN, 7).await, ReceivedOutcome::NeverArrived);
        assert!(writes.begin(7).is_none());
    }

    #[tokio::test]
    async fn a_write_that_was_not_finished_has_no_known_outcome() {
        let receipts = WriteReceipts::default();
        drop(receipts.open(BROKEN).begin(7));
        assert_eq!(receipts.outcome(&BROKEN, 7).await, ReceivedOutcome::Unknown);
    }

    /// It would be sent again, and take effect twice.
    #[tokio::test]
    async fn a_write_whose_answer_was_forgotten_does_not_count_as_never_arrived() {
        let receipts = WriteReceipts::default();
        let writes = receipts.open(BROKEN);
        let slow = writes.begin(0).unwrap();
        for call in 1..=3 * limits::BATCHES_IN_FLIGHT_MAX as u64 {
            writes.begin(call).unwrap().send_replace(Some(Bytes::new()));
        }
        slow.send_replace(Some(Bytes::from_static(b"done")));
        drop(writes.begin(100));
        assert_eq!(receipts.outcome(&BROKEN, 0).await, ReceivedOutcome::Unknown);
        assert_eq!(receipts.outcome(&BROKEN, 101).await, ReceivedOutcome::NeverArrived);
    }

    #[test]
    fn only_the_newest_answers_and_closed_connections_are_kept() {
        let receipts = WriteReceipts::default();
        let open = receipts.open(BROKEN);
        for number in 0..3 * limits::CLOSED_RECEIPTS_MAX as u64 {
            receipts.open([2; 32]);
            open.begin(number).unwrap().send_replace(Some(Bytes::new()));
        }
        assert!(receipts.0.lock().len() <= limits::CLOSED_RECEIPTS_MAX + 3);
        assert!(open.0.lock().writes.len() <= 2 * limits::BATCHES_IN_FLIGHT_MAX + 2);
    }
}
