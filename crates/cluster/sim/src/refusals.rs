//! Declarations with which no node can start, and the nodes that have found that out.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use revoada_attest::Digest;

use crate::plan::DeclarationRefusal;
use crate::wire::MachineIndex;

/// All such declarations of a simulation.
#[derive(Debug, Default)]
pub struct StartRefusals(Mutex<RefusalRecord>);

#[derive(Debug, Default)]
struct RefusalRecord {
    /// The moments at which nodes find out, by the digest of the declaration.
    moments: BTreeMap<Digest, DeclarationRefusal>,
    /// The nodes that the leader has let try each declaration.
    tried: BTreeMap<Digest, BTreeSet<MachineIndex>>,
    is_over: bool,
}

impl StartRefusals {
    /// Lets no node start with a declaration.
    pub fn add(&self, declaration: Digest, when: DeclarationRefusal) {
        self.0.lock().moments.insert(declaration, when);
    }

    /// Lets nodes start with all declarations.
    pub fn end(&self) {
        self.0.lock().is_over = true;
    }

    /// Returns true if a node finds out at this moment that it cannot start with a declaration. `by_leader` is true if it
    /// tries that because the leader wants it.
    pub fn applies(&self, node: MachineIndex, declaration: Digest, when: DeclarationRefusal, by_leader: bool) -> bool {
        let mut record = self.0.lock();
        let refuses = !record.is_over && record.moments.get(&declaration) == Some(&when);
        if refuses && by_leader {
            record.tried.entry(declaration).or_default().insert(node);
        }
        refuses
    }

    /// Returns these declarations, each with the number of nodes that the leader has let try it.
    pub fn tried(&self) -> BTreeMap<Digest, usize> {
        let record = self.0.lock();
        record
            .tried
            .iter()
            .map(|(digest, nodes)| (*digest, nodes.len()))
            .collect()
    }
}
