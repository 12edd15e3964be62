//! A revision never goes back: neither for a client that reads from one node again and again, nor after a restore
//! (etcd#16028).

use std::collections::BTreeMap;

use super::Violation;
use crate::history::ClientRecords;
use crate::wire::MachineIndex;

/// Checks the revisions that clients saw on each process of a node, one after the other.
pub fn glances(records: &ClientRecords) -> Result<(), Violation> {
    let mut newest: BTreeMap<(MachineIndex, u64), u64> = BTreeMap::new();
    for glance in &records.glances {
        let newest = newest.entry((glance.place, glance.start)).or_default();
        if glance.revision < *newest {
            let what = format!(
                "node-{} showed revision {newest}, and then {}",
                glance.place, glance.revision
            );
            return Err(Violation::of("revision-never-goes-back", what));
        }
        *newest = glance.revision;
    }
    Ok(())
}
