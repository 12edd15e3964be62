//! The part of "what if these nodes die?" that is about volumes.

use std::collections::BTreeSet;

use revoada_scheduler::{VolumeStatus, VolumeSummary};

use crate::text::listed;

/// Returns the sentence about a volume; none if the nodes have no current data of it.
pub fn forecast(volume: &VolumeSummary, dying: &BTreeSet<&str>, keeps_quorum: bool) -> Option<String> {
    let (name, node) = (&volume.name, &volume.node);
    let loses_node = dying.contains(node.as_str()) && volume.node_status.is_some();
    let Some(mirror) = volume
        .mirror
        .as_ref()
        .filter(|_| volume.status != VolumeStatus::Released)
    else {
        return (loses_node && volume.status == VolumeStatus::Active)
            .then(|| format!("The volume {name} has no other copy: its services would wait for {node}."));
    };
    if !keeps_quorum {
        return Some(format!(
            "The services of the mirrored volume {name} would stop, because they need a quorum."
        ));
    }
    let nodes = mirror.usable_copies().map(|copy| copy.node.clone());
    let (lost, left): (Vec<_>, Vec<_>) = nodes.partition(|node| dying.contains(node.as_str()));
    let then = if lost.is_empty() {
        return None;
    } else if left.is_empty() {
        format!(
            "would have no copy in sync: its services would wait for {}",
            listed(&lost)
        )
    } else if left.len() < mirror.min_copies as usize {
        "would lose no data, but its writes would wait for a new copy".to_owned()
    } else if loses_node {
        format!(
            "would fail over within about 40 s, with all its data on {}",
            listed(&left)
        )
    } else {
        format!(
            "would stall for a few seconds, and go on with its data on {}",
            listed(&left)
        )
    };
    Some(format!("The volume {name} {then}."))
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
            node: "a".to_owned(),
            node_status: Some(WorkNodeStatus::Ready),
            ..VolumeSummary::default()
        };
        let says = |volume: &VolumeSummary, dying: &[&str]| {
            forecast(volume, &dying.iter().copied().collect(), true).unwrap_or_default()
        };
        assert!(says(&volume, &["a"]).ends_with("would wait for a."));
        volume.mirror = Some(MirrorSummary {
            min_copies: 1,
            copies: vec![
                copy("a", CopyCondition::InSync),
                copy("b", CopyCondition::InSync),
                copy("c", CopyCondition::Resyncing),
            ],
            ..MirrorSummary::default()
        });
        assert!(says(&volume, &["a"]).ends_with("fail over within about 40 s, with all its data on b."));
        assert!(says(&volume, &["b"]).contains("would stall"));
        assert!(says(&volume, &["a", "b"]).ends_with("would wait for a and b."));
        assert_eq!(says(&volume, &["c"]), "");
    }
}
