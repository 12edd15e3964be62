//! The part of "what if these nodes die?" that says where the data of each volume is left.

use std::collections::BTreeSet;

use revoada_scheduler::{DEFAULT_NAMESPACE, VolumeStatus, VolumeSummary};

use crate::text::listed;

/// Returns the sentence about a volume; none if the nodes have no current data of it.
pub fn remaining_data(volume: &VolumeSummary, dying: &BTreeSet<&str>) -> Option<String> {
    let name = match &*volume.namespace {
        DEFAULT_NAMESPACE => volume.name.clone(),
        namespace => format!("{namespace}/{}", volume.name),
    };
    let nodes = match &volume.mirror {
        _ if volume.status != VolumeStatus::Active || volume.node_status.is_none() => Vec::new(),
        Some(mirror) => mirror.usable_copies().map(|copy| copy.node.clone()).collect(),
        None => vec![volume.node.clone()],
    };
    let (lost, left): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| dying.contains(node.as_str()));
    match (lost.is_empty(), left.is_empty()) {
        (true, _) => None,
        (false, true) => Some(format!("The volume {name} has its data only on {}.", listed(&lost))),
        (false, false) => Some(format!("The volume {name} keeps all its data on {}.", listed(&left))),
    }
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::{CopyCondition, CopySummary, MirrorSummary, WorkNodeStatus};

    use super::*;

    #[test]
    fn only_a_copy_in_sync_saves_a_volume() {
        let copy = |node: &str, state| CopySummary {
            node: node.to_owned(),
            state,
            ..CopySummary::default()
        };
        let mut volume = VolumeSummary {
            name: "db".to_owned(),
            namespace: "test".to_owned(),
            node: "a".to_owned(),
            node_status: Some(WorkNodeStatus::Ready),
            ..VolumeSummary::default()
        };
        let says = |volume: &VolumeSummary, dying: &[&str]| {
            remaining_data(volume, &dying.iter().copied().collect()).unwrap_or_default()
        };
        assert_eq!(says(&volume, &["a"]), "The volume test/db has its data only on a.");
        volume.mirror = Some(MirrorSummary {
            copies: vec![
                copy("a", CopyCondition::InSync),
                copy("b", CopyCondition::InSync),
                copy("c", CopyCondition::Resyncing),
            ],
            ..MirrorSummary::default()
        });
        assert!(says(&volume, &["a"]).ends_with("keeps all its data on b."));
        assert!(says(&volume, &["a", "b"]).ends_with("only on a and b."));
        assert_eq!(says(&volume, &["c"]), "");
    }
}
