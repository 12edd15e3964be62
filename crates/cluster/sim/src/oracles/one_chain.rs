//! There is one chain, the same on every node, and it verifies offline (ARCHITECTURE.md, invariant 4).

use std::collections::BTreeSet;

use revoada_attest::{Digest, TrustedKeys};
use revoada_core::cluster_file::ClusterFile;
use revoada_core::machine::ReplicatedState;

use super::Violation;
use crate::ledger::CommittedHistory;
use crate::wire::MachineIndex;

/// Checks a node's block of this number.
pub fn block(truth: &mut CommittedHistory, place: MachineIndex, number: u64, digest: Digest) -> Result<(), Violation> {
    let known = *truth.blocks.entry(number).or_insert(digest);
    if known == digest {
        return Ok(());
    }
    let what = format!("node-{place} has another block {number} than another node");
    Err(Violation::of("one-chain", what))
}

/// Verifies the chain that a node exports at the end, against the keys of all nodes that were ever members, and the head
/// that all nodes have.
pub fn verifies(cluster_file: &ClusterFile, place: MachineIndex, state: &ReplicatedState) -> Result<(), Violation> {
    let mut trust = TrustedKeys::of_cluster(cluster_file.digest());
    for (id, initial_member) in cluster_file.initial_members() {
        trust.insert(*id, &initial_member.name);
    }
    for (id, record) in &state.roles().nodes {
        trust.insert(*id, &record.name);
    }
    let report = revoada_attest::verify(&state.chain().export(), &trust, &[state.chain().head()]);
    let problems: BTreeSet<String> = report.problems.iter().map(ToString::to_string).collect();
    if problems.is_empty() {
        return Ok(());
    }
    let what = format!("the chain of node-{place} does not verify: {problems:?}");
    Err(Violation::of("one-chain", what))
}
