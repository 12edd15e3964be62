use revoada_core::versions::Authorship;

use super::super::checkpoint_schedule::LogGrowth;
use super::*;

const INTERVAL: u64 = 10;
const RULE: CheckpointRule = CheckpointRule {
    log_bytes_min: 100_000,
    log_bytes_max: 1_000_000,
    entries_kept: 0,
};

fn is_due(state: &ReplicatedState, entries: u64, bytes: u64) -> bool {
    RULE.is_due(INTERVAL, LogGrowth { entries, bytes }, state)
}

#[test]
fn a_checkpoint_is_due_after_enough_entries_and_bytes_or_after_many_bytes_alone() {
    let state = ReplicatedState::new(&cluster_file());
    assert!(is_due(&state, INTERVAL, RULE.log_bytes_min));
    assert!(!is_due(&state, INTERVAL - 1, RULE.log_bytes_min));
    assert!(!is_due(&state, INTERVAL, RULE.log_bytes_min - 1));
    let bytes_max = state.checkpoint_bytes() + RULE.log_bytes_max;
    assert!(is_due(&state, 1, bytes_max));
    assert!(!is_due(&state, 1, bytes_max - 1));
}

#[test]
fn a_checkpoint_waits_until_the_log_outgrows_the_earlier_versions_too() {
    let mut state = ReplicatedState::new(&cluster_file());
    let position = |index| CommandPosition { index, term: 1 };
    for version in 1..=8 {
        let command = ClusterCommand::Authored {
            txn: Txn::always(vec![TxnOp::put("\0resource\0\0A\0\0a\0", vec![version; 100_000])]),
            by: Authorship {
                author: "al".into(),
                time_ms: 1,
            },
        };
        state.apply(command, position(u64::from(version))).unwrap();
    }
    let revision = state.keyspace().revision();
    let compact = ClusterCommand::Keyspace(KeyspaceOperation::Compact { revision });
    state.apply(compact, position(9)).unwrap();
    assert!(!is_due(&state, INTERVAL, 600_000));
    assert!(is_due(&state, INTERVAL, 1_000_000));
    assert!(!is_due(&state, 1, RULE.log_bytes_max + 600_000));
}
