//! Terms of leadership: the work that a subsystem does only on the leader, and the writes that only the leader may make.
//!
//! A node learns late that it was deposed, and its writes are then forwarded to its successor. So ending the work is not enough.
//! A leader claims a subsystem's records by writing a key, and each of its commits compares the revision of that key. The
//! successor claims before it reads, so every write of the former leader is either in what it reads, or refused.
//!
//! Nothing here reads a clock or spawns a task, so it runs on any runtime.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use revoada_core::keyspace::{Compare, CompareRelation, CompareTarget, KeyRange, Revision, Txn, TxnOp};
use revoada_mesh::consensus::Consensus;
use revoada_mesh::runtime::Runtime;
use revoada_store::{Consistency, Keyspace, KeyspaceError};

/// The outcome of elections, as one node knows it.
trait ElectionOutcome: Send + Sync {
    /// Returns the term in which this node leads.
    fn won_term(&self) -> Option<u64>;

    /// Resolves when that may have changed since this call.
    fn next_change(&self) -> BoxFuture<'static, ()>;
}

impl<R: Runtime> ElectionOutcome for Consensus<R> {
    fn won_term(&self) -> Option<u64> {
        self.leading_term()
    }

    fn next_change(&self) -> BoxFuture<'static, ()> {
        let changes = self.changes();
        // After consensus has stopped, `changes` resolves at once, every time.
        if self.view().stopped.is_some() {
            return Box::pin(std::future::pending());
        }
        Box::pin(changes)
    }
}

/// The terms in which this node leads. Cloning it is cheap.
#[derive(Clone)]
pub struct Leadership {
    elections: Arc<dyn ElectionOutcome>,
    keyspace: Arc<dyn Keyspace>,
}

impl Leadership {
    /// Follows a node's consensus. The writers of its terms write to `keyspace`.
    pub fn new<R: Runtime>(consensus: Consensus<R>, keyspace: Arc<dyn Keyspace>) -> Self {
        Self {
            elections: Arc::new(consensus),
            keyspace,
        }
    }

    /// Returns the present term, if this node leads.
    pub fn term(&self) -> Option<LeaderTerm> {
        Some(LeaderTerm {
            number: self.elections.won_term()?,
            leadership: self.clone(),
        })
    }

    /// Starts `work` once in each term of this node, and drops it when the term ends. Never returns.
    ///
    /// The node may not have applied all entries of earlier terms when the work starts: use a linearizable read.
    pub async fn while_leading<F: Future<Output = ()>>(&self, mut work: impl FnMut(LeaderTerm) -> F) {
        loop {
            let term = self.next_term().await;
            term.run(Box::pin(work(term.clone()))).await;
            term.ended().await;
        }
    }

    /// As [`Self::while_leading`], for work that must not be dropped, because it owes answers. The work has to return soon
    /// after [`LeaderTerm::ended`].
    pub async fn while_leading_to_completion<F: Future<Output = ()>>(&self, mut work: impl FnMut(LeaderTerm) -> F) {
        loop {
            let term = self.next_term().await;
            Box::pin(work(term.clone())).await;
            term.ended().await;
        }
    }

    async fn next_term(&self) -> LeaderTerm {
        loop {
            let change = self.elections.next_change();
            if let Some(term) = self.term() {
                return term;
            }
            change.await;
        }
    }
}

/// One Raft term in which this node leads. A node that is elected again gets another one. Cloning it is cheap.
#[derive(Clone)]
pub struct LeaderTerm {
    leadership: Leadership,
    number: u64,
}

impl LeaderTerm {
    /// Returns true until this node knows that the term has ended. Another node may lead before that.
    pub fn is_current(&self) -> bool {
        self.leadership.elections.won_term() == Some(self.number)
    }

    /// Resolves when this node knows that the term has ended. Cancel-safe.
    pub async fn ended(&self) {
        loop {
            let change = self.leadership.elections.next_change();
            if !self.is_current() {
                return;
            }
            change.await;
        }
    }

    /// Runs `work`. If the term ends first, drops it and returns none.
    pub async fn run<F: Future>(&self, work: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            () = self.ended() => None,
            output = work => Some(output),
        }
    }

    /// Claims the records that the key `fence` guards, which ends all earlier writers of them, also those of this term. Read
    /// the records after this call.
    ///
    /// # Errors
    /// The term has ended, another claim came between, or the keyspace is unavailable.
    pub async fn writer(&self, fence: &'static [u8]) -> Result<TermWriter, TermWriteError> {
        let view = self.leadership.keyspace.view(Consistency::Linearizable).await?;
        let former = view.get(fence).map_or(0, |claim| claim.mod_revision);
        drop(view);
        // The term is checked after the read, and the claim requires what was read. So it never replaces a successor's.
        let claim = vec![TxnOp::put(fence, self.number.to_string())];
        let claimed = self.commit(vec![is_unchanged(fence, former)], claim).await?;
        Ok(TermWriter {
            term: self.clone(),
            fence,
            claimed,
        })
    }

    async fn commit(&self, compares: Vec<Compare>, operations: Vec<TxnOp>) -> Result<Revision, TermWriteError> {
        if !self.is_current() {
            return Err(TermWriteError::Deposed);
        }
        let txn = Txn {
            compares,
            ..Txn::always(operations)
        };
        let (revision, answer) = self.leadership.keyspace.txn(txn).await?;
        answer.succeeded.then_some(revision).ok_or(TermWriteError::Deposed)
    }
}

fn is_unchanged(key: &'static [u8], revision: Revision) -> Compare {
    Compare {
        range: KeyRange::One(Bytes::from_static(key)),
        target: CompareTarget::Mod(revision),
        relation: CompareRelation::Equal,
    }
}

/// A leader could not claim or write its records.
#[derive(Debug, thiserror::Error)]
pub enum TermWriteError {
    /// The term has ended, or another writer has taken over. Nothing was written.
    #[error("another leader has taken over")]
    Deposed,
    /// The keyspace has failed. The outcome may be unknown.
    #[error(transparent)]
    Keyspace(#[from] KeyspaceError),
}

/// Writes a subsystem's records until its term ends, or another writer claims them.
pub struct TermWriter {
    term: LeaderTerm,
    fence: &'static [u8],
    /// The revision of its claim.
    claimed: Revision,
}

impl TermWriter {
    /// Returns true if this node has applied a later write of the fence, so that every commit would be refused.
    pub fn is_superseded(&self) -> bool {
        let mut newest = 0;
        let keyspace = &self.term.leadership.keyspace;
        keyspace.look(&mut |view| newest = view.get(self.fence).map_or(0, |claim| claim.mod_revision));
        newest > self.claimed
    }

    /// Commits the operations atomically, and returns the revision after them.
    pub async fn commit(&self, operations: Vec<TxnOp>) -> Result<Revision, TermWriteError> {
        let compares = vec![is_unchanged(self.fence, self.claimed)];
        self.term.commit(compares, operations).await
    }

    /// Replaces one record, as [`Self::commit`] does. It also counts as deposed if somebody has changed the record since
    /// `revision`, which is 0 for a new one.
    pub async fn replace(
        &self,
        key: &'static [u8],
        revision: Revision,
        value: Vec<u8>,
    ) -> Result<Revision, TermWriteError> {
        let compares = vec![is_unchanged(self.fence, self.claimed), is_unchanged(key, revision)];
        self.term.commit(compares, vec![TxnOp::put(key, value)]).await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use parking_lot::Mutex;
    use revoada_store::MemoryKeyspace;
    use tokio::sync::watch;

    use super::*;

    const FENCE: &[u8] = b"\0test-writer";
    const RECORD: &[u8] = b"\0test";

    type WonTerm = watch::Sender<Option<u64>>;

    impl ElectionOutcome for WonTerm {
        fn won_term(&self) -> Option<u64> {
            *self.borrow()
        }

        fn next_change(&self) -> BoxFuture<'static, ()> {
            let mut changes = self.subscribe();
            Box::pin(async move { changes.changed().await.unwrap() })
        }
    }

    /// Makes a node that believes that it leads in this term, and returns the way to change its belief.
    fn node(keyspace: &Arc<MemoryKeyspace>, term: Option<u64>) -> (Leadership, WonTerm) {
        let won = WonTerm::new(term);
        let leadership = Leadership {
            elections: Arc::new(won.clone()),
            keyspace: keyspace.clone(),
        };
        (leadership, won)
    }

    fn put(value: &'static str) -> Vec<TxnOp> {
        vec![TxnOp::put(RECORD, value)]
    }

    fn stored(keyspace: &MemoryKeyspace) -> Bytes {
        keyspace.view_at_hand().get(RECORD).unwrap().value.clone()
    }

    fn is_deposed<T>(outcome: Result<T, TermWriteError>) -> bool {
        matches!(outcome, Err(TermWriteError::Deposed))
    }

    #[tokio::test]
    async fn the_write_of_a_leader_that_does_not_know_that_it_is_deposed_is_refused() {
        let keyspace = Arc::new(MemoryKeyspace::default());
        let former = node(&keyspace, Some(1)).0.term().unwrap();
        let old = former.writer(FENCE).await.unwrap();
        let written = old.commit(put("first")).await.unwrap();

        let successor = node(&keyspace, Some(2)).0.term().unwrap();
        let new = successor.writer(FENCE).await.unwrap();
        assert!(former.is_current());
        assert!(is_deposed(old.commit(put("late")).await));
        assert!(is_deposed(old.replace(RECORD, written, b"late".to_vec()).await));
        assert_eq!(stored(&keyspace), "first");
        new.replace(RECORD, written, b"second".to_vec()).await.unwrap();
        assert!(is_deposed(new.replace(RECORD, written, b"stale".to_vec()).await));
        assert_eq!(stored(&keyspace), "second");
    }

    #[tokio::test]
    async fn an_ended_term_neither_writes_nor_claims_even_if_its_node_leads_again() {
        let keyspace = Arc::new(MemoryKeyspace::default());
        let (leadership, won) = node(&keyspace, Some(1));
        let former = leadership.term().unwrap();
        let old = former.writer(FENCE).await.unwrap();
        won.send_replace(Some(3));
        assert!(is_deposed(old.commit(put("late")).await));

        let new = leadership.term().unwrap().writer(FENCE).await.unwrap();
        assert!(is_deposed(former.writer(FENCE).await));
        new.commit(put("third")).await.unwrap();
        assert_eq!(stored(&keyspace), "third");
    }

    /// The ingress of 0.8.0 claims with a random number, and compares that value.
    #[tokio::test]
    async fn a_leader_that_fences_by_value_takes_over_and_is_taken_over() {
        let keyspace = Arc::new(MemoryKeyspace::default());
        let (leadership, won) = node(&keyspace, Some(1));
        let old = leadership.term().unwrap().writer(FENCE).await.unwrap();
        let id = "8126381723612";
        keyspace.txn(Txn::always(vec![TxnOp::put(FENCE, id)])).await.unwrap();
        assert!(is_deposed(old.commit(put("late")).await));

        let by_value = || Txn {
            compares: vec![Compare {
                target: CompareTarget::Value(id.into()),
                ..is_unchanged(FENCE, 0)
            }],
            ..Txn::always(put("released"))
        };
        assert!(keyspace.txn(by_value()).await.unwrap().1.succeeded);
        won.send_replace(Some(3));
        leadership.term().unwrap().writer(FENCE).await.unwrap();
        assert!(!keyspace.txn(by_value()).await.unwrap().1.succeeded);
    }

    struct NotesDrop<'a>(&'a Mutex<Vec<String>>);

    impl Drop for NotesDrop<'_> {
        fn drop(&mut self) {
            self.0.lock().push("drop".to_owned());
        }
    }

    /// Tells a loop the outcomes of some elections, and returns its notes after each. No time passes.
    fn notes_after_elections(
        leading: impl Future<Output = ()>,
        won: &WonTerm,
        notes: &Mutex<Vec<String>>,
    ) -> [String; 5] {
        let mut leading = Box::pin(leading);
        [None, Some(1), Some(1), Some(3), None].map(|term| {
            won.send_replace(term);
            assert!(leading.as_mut().now_or_never().is_none());
            std::mem::take(&mut *notes.lock()).join(", ")
        })
    }

    #[test]
    fn work_starts_once_in_each_term_and_is_dropped_at_its_end() {
        let (leadership, won) = node(&Arc::default(), None);
        let notes = &Mutex::new(Vec::new());
        let leading = leadership.while_leading(|term| async move {
            notes.lock().push(format!("start {}", term.number));
            let _noted = NotesDrop(notes);
            std::future::pending::<()>().await;
        });
        let expected = ["", "start 1", "", "drop, start 3", "drop"];
        assert_eq!(notes_after_elections(leading, &won, notes), expected);
    }

    #[test]
    fn work_that_owes_answers_runs_on_after_its_term() {
        let (leadership, won) = node(&Arc::default(), None);
        let notes = &Mutex::new(Vec::new());
        let leading = leadership.while_leading_to_completion(|term| async move {
            term.ended().await;
            notes.lock().push(format!("answer {}", term.number));
        });
        let expected = ["", "", "", "answer 1", "answer 3"];
        assert_eq!(notes_after_elections(leading, &won, notes), expected);
    }
}
