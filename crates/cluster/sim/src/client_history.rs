//! Histories of clients of real processes, checked by the oracle of the simulation.
//!
//! A history is a file with one operation per line, which another program can check as well (`peers/checker`). Here it
//! is converted into the records that the simulation's oracle expects: each key alone, its revisions counted from one,
//! and the changes of each as far as any client received them. Rejected: a second checker of our own. Two programs by
//! the same authors would share their mistakes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::history::{AcknowledgedWrite, AnsweredRead, CallSpan, ClientRecords, FailedCondition};
use crate::ledger::CommittedHistory;
use crate::oracles::{Violation, linearizable};

const ORACLE: &str = "linearizable";

/// Kind of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientOperationKind {
    /// Writes the argument.
    Put,
    /// Reads, linearizably.
    Get,
    /// Writes the argument if the key is still at the expected revision.
    Cas,
}

/// Result of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientOperationOutcome {
    /// It was done.
    Done,
    /// The key was not as expected, and nothing was done.
    Mismatch,
    /// Unknown: it took effect at any time since the call, or it never will.
    Unknown,
    /// It was not done, and never will be.
    Failed,
}

/// One operation. Every put and compare-and-set of a history writes another value, so that a value identifies its
/// writer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientOperation {
    /// The client, which sends one operation after the other.
    pub client: usize,
    /// Kind of the operation.
    pub operation: ClientOperationKind,
    /// The key.
    pub key: String,
    /// The written value; empty for a get.
    #[serde(default)]
    pub argument: String,
    /// The value that a compare-and-set expects; none if it expects that the key does not exist.
    #[serde(default)]
    pub expected: Option<String>,
    /// The revision that a compare-and-set expects; 0 if it expects that the key does not exist.
    #[serde(default)]
    pub expected_revision: u64,
    /// Time of the call, in nanoseconds since the beginning of the history.
    pub start_ns: u64,
    /// Time of the answer.
    pub end_ns: u64,
    /// Result of the operation.
    pub outcome: ClientOperationOutcome,
    /// The value that a get returned; none if the key did not exist.
    #[serde(default)]
    pub value: Option<String>,
    /// The revision of the key's last change, as a get returned it or as a write made it; 0 if the key did not exist.
    #[serde(default)]
    pub revision: u64,
}

impl ClientOperation {
    fn span(&self) -> CallSpan {
        CallSpan {
            called: Duration::from_nanos(self.start_ns),
            returned: match self.outcome {
                ClientOperationOutcome::Unknown => Duration::MAX,
                ClientOperationOutcome::Done | ClientOperationOutcome::Mismatch | ClientOperationOutcome::Failed => {
                    Duration::from_nanos(self.end_ns)
                }
            },
        }
    }

    fn writes(&self) -> bool {
        self.operation != ClientOperationKind::Get
    }
}

/// Parses a history with one operation per line.
pub fn parse(text: &str) -> Result<Vec<ClientOperation>, serde_json::Error> {
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    lines.map(serde_json::from_str).collect()
}

/// Renders a history with one operation per line.
pub fn render(operations: &[ClientOperation]) -> Result<String, serde_json::Error> {
    let lines: Result<Vec<_>, _> = operations.iter().map(serde_json::to_string).collect();
    Ok(lines?.into_iter().map(|line| line + "\n").collect())
}

/// Checks each key of a history for linearizability. Returns the violation of the first key that fails.
pub fn check(operations: &[ClientOperation]) -> Result<(), Violation> {
    let mut keys: BTreeMap<&str, Vec<&ClientOperation>> = BTreeMap::new();
    for operation in operations {
        keys.entry(&operation.key).or_default().push(operation);
    }
    for (key, operations) in keys {
        KeyHistory::of(&operations)
            .and_then(|told| told.judge(key, &operations))
            .map_err(|violation| Violation::of(violation.oracle, format!("of {key}: {}", violation.what)))?;
    }
    Ok(())
}

/// The known history of one key: its revisions, and the value that each of them wrote. Revision 0 wrote none.
struct KeyHistory<'a> {
    values: BTreeMap<u64, Option<&'a str>>,
    /// Writes by their value, except those that did not happen.
    writers: BTreeMap<&'a str, &'a ClientOperation>,
}

impl<'a> KeyHistory<'a> {
    fn of(operations: &[&'a ClientOperation]) -> Result<Self, Violation> {
        let mut told = Self {
            values: BTreeMap::from([(0, None)]),
            writers: BTreeMap::new(),
        };
        for write in operations.iter().filter(|operation| operation.writes()) {
            match write.outcome {
                ClientOperationOutcome::Done => told.note(write.revision, Some(&write.argument))?,
                ClientOperationOutcome::Unknown => {}
                ClientOperationOutcome::Mismatch | ClientOperationOutcome::Failed => continue,
            }
            told.writers.insert(&write.argument, write);
        }
        for read in operations.iter().filter(|operation| !operation.writes()) {
            if read.outcome == ClientOperationOutcome::Done {
                told.note(read.revision, read.value.as_deref())?;
            }
        }
        Ok(told)
    }

    fn note(&mut self, revision: u64, value: Option<&'a str>) -> Result<(), Violation> {
        let known = *self.values.entry(revision).or_insert(value);
        if known == value {
            return Ok(());
        }
        let what = format!("clients received two values of revision {revision}: {known:?} and {value:?}");
        Err(Violation::of(ORACLE, what))
    }

    /// Returns the number, counted from one, by which the oracle knows a revision of the key.
    fn rank(&self, revision: u64) -> u64 {
        self.values.range(..=revision).count() as u64
    }

    fn judge(&self, key: &str, operations: &[&ClientOperation]) -> Result<(), Violation> {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let (mut records, mut truth) = (ClientRecords::default(), CommittedHistory::default());
        let mut written = BTreeSet::new();
        for (revision, value) in &self.values {
            let Some(value) = value else { continue };
            let Some(write) = self.writers.get(value) else {
                let what = format!("revision {revision} holds {value:?}, which no client wrote");
                return Err(Violation::of(ORACLE, what));
            };
            if !written.insert(value) {
                let what = format!("{value:?} was written once, and revision {revision} holds it again");
                return Err(Violation::of(ORACLE, what));
            }
            self.condition_held(write, *revision)?;
            let changes = BTreeMap::from([(key.clone(), Some(bytes(value)))]);
            truth.changes.insert(self.rank(*revision), changes.clone());
            records.writes.push(AcknowledgedWrite {
                span: write.span(),
                revision: self.rank(*revision),
                changes,
            });
        }
        // The times at which clients learned of revisions: by completed operations, and by failed conditions, which are
        // processed in the order of their calls.
        let done = operations
            .iter()
            .filter(|operation| operation.outcome == ClientOperationOutcome::Done);
        let mut told: Vec<(u64, u64)> = done.map(|operation| (operation.end_ns, operation.revision)).collect();
        let mut in_order = operations.to_vec();
        in_order.sort_by_key(|operation| operation.start_ns);
        for operation in in_order {
            match (operation.operation, operation.outcome) {
                (ClientOperationKind::Get, ClientOperationOutcome::Done) => records.reads.push(AnsweredRead {
                    span: operation.span(),
                    revision: self.rank(operation.revision),
                    linearizable: true,
                    seen: BTreeMap::from([(key.clone(), operation.value.as_deref().map(bytes))]),
                }),
                (ClientOperationKind::Cas, ClientOperationOutcome::Mismatch) => {
                    records.mismatches.extend(self.mismatch(&key, operation, &mut told)?)
                }
                _ => {}
            }
        }
        linearizable::check(&records, &truth)
    }

    /// Checks that a successful compare-and-set directly follows the revision that it expected.
    fn condition_held(&self, write: &ClientOperation, revision: u64) -> Result<(), Violation> {
        if write.operation != ClientOperationKind::Cas {
            return Ok(());
        }
        let expected = write.expected_revision;
        let before = self.values.range(..revision).next_back();
        if before.is_none_or(|(before, _)| *before <= expected) && expected < revision {
            return Ok(());
        }
        let what =
            format!("the write of revision {revision} expected revision {expected}, but {before:?} was in between");
        Err(Violation::of(ORACLE, what))
    }

    /// Returns the revision that a failed compare-and-set found instead of the expected one: the first later one that
    /// can have been written by then, and is not older than what other clients had received before. `None` if it can
    /// have been a write that nobody ever saw.
    fn mismatch(
        &self,
        key: &Bytes,
        operation: &ClientOperation,
        told: &mut Vec<(u64, u64)>,
    ) -> Result<Option<FailedCondition>, Violation> {
        let before = told.iter().filter(|(at, _)| *at < operation.start_ns);
        let oldest = before
            .map(|(_, revision)| *revision)
            .max()
            .unwrap_or(0)
            .max(operation.expected_revision.saturating_add(1));
        let in_time = |write: &ClientOperation| write.start_ns < operation.end_ns;
        let seen: BTreeSet<_> = self.values.values().flatten().copied().collect();
        let mut unseen = self.writers.iter().filter(|(value, _)| !seen.contains(*value));
        if unseen.any(|(_, write)| in_time(write)) {
            return Ok(None);
        }
        let by_then = |(_, value): &(&u64, &Option<&str>)| {
            value.is_some_and(|value| self.writers.get(value).is_some_and(|write| in_time(write)))
        };
        let mut later = self.values.range(oldest..);
        let Some((revision, _)) = later.find(by_then) else {
            let what = format!(
                "a condition on revision {} failed at {} ns, and no newer revision was written by then",
                operation.expected_revision, operation.end_ns
            );
            return Err(Violation::of(ORACLE, what));
        };
        told.push((operation.end_ns, *revision));
        Ok(Some(FailedCondition {
            span: operation.span(),
            revision: self.rank(*revision),
            key: key.clone(),
            expected: operation.expected.as_deref().map(bytes).unwrap_or_default(),
        }))
    }
}

fn bytes(value: &str) -> Bytes {
    Bytes::copy_from_slice(value.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oracle_judges_histories_of_real_clients() {
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/histories");
        let mut judged = 0;
        for file in std::fs::read_dir(folder).unwrap() {
            let file = file.unwrap().path();
            let history = parse(&std::fs::read_to_string(&file).unwrap()).unwrap();
            let verdict = check(&history);
            let name = file.file_stem().unwrap().to_string_lossy().into_owned();
            assert_eq!(verdict.is_ok(), name.starts_with("good-"), "{name}: {verdict:?}");
            judged += 1;
        }
        assert!(judged >= 20);
    }
}
