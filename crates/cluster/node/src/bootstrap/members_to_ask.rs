//! The initial members that a first voter asks besides its seeds, which may be too few for a majority.
//!
//! It asks all of them until one reports a bootstrapped cluster. Then it asks that one, and those that may still confirm
//! its disk; after [`GRACE`], only once in each such period. Rejected: to go on asking all in every attempt. There may be
//! a thousand, and a wiped disk is never confirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_mesh::transport::Hello;

const GRACE: Duration = Duration::from_millis(limits::BOOTSTRAP_GRACE_MS);

/// The answers that decide which members to ask, and when. Times count from any fixed start.
#[derive(Default)]
pub(super) struct MembersToAsk {
    /// A member that reported a bootstrapped cluster when members were last asked.
    bootstrapped: Option<NodeId>,
    /// Members that have recorded a first disk of this node, which they never change.
    recorded: BTreeSet<NodeId>,
    /// The time of the first report of a bootstrapped cluster.
    first_report: Option<Duration>,
    next_due: Duration,
}

impl MembersToAsk {
    /// Returns true if an attempt at this time asks members, and not only seeds.
    pub fn are_due(&self, now: Duration) -> bool {
        now >= self.next_due
    }

    /// Returns true if such an attempt asks this member.
    pub fn contains(&self, id: &NodeId, is_confirmed: bool) -> bool {
        let may_confirm = !is_confirmed && !self.recorded.contains(id);
        may_confirm || self.bootstrapped.is_none_or(|member| member == *id)
    }

    /// Takes the answers to such an attempt.
    pub fn update(&mut self, answers: &BTreeMap<NodeId, Hello>, now: Duration) {
        self.bootstrapped = answers.iter().find(|(_, hello)| hello.bootstrapped).map(|(id, _)| *id);
        let recorded = answers.iter().filter(|(_, hello)| hello.your_first_disk.is_some());
        self.recorded.extend(recorded.map(|(id, _)| *id));
        self.first_report = self.first_report.or(self.bootstrapped.map(|_| now));
        if self.first_report.is_some_and(|first| now >= first + GRACE) {
            self.next_due = now + GRACE;
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_attest::Digest;
    use revoada_mesh::disk_id::{DiskId, PresentedDisk};

    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 32])
    }

    /// Returns the answer of a member of a bootstrapped cluster that has recorded a disk of this node.
    fn answer(number: u8) -> (NodeId, Hello) {
        let disk = DiskId::of([number; 8]);
        let hello = Hello {
            cluster: Digest::default(),
            name: String::new(),
            version: String::new(),
            address: ([127, 0, 0, 1], 1).into(),
            bootstrapped: true,
            term: 1,
            last_index: 1,
            shown: PresentedDisk { disk, confirmed: true },
            your_first_disk: Some(DiskId::of([0; 8])),
            announced: None,
            your_address: None,
        };
        (id(number), hello)
    }

    #[test]
    fn a_member_that_has_recorded_a_disk_is_asked_again_only_if_the_cluster_may_need_a_new_bootstrap() {
        let mut members = MembersToAsk::default();
        let asked = |members: &MembersToAsk, is_confirmed| [1, 2, 3].map(|n| members.contains(&id(n), is_confirmed));
        members.update(&[1, 2].map(answer).into(), Duration::ZERO);
        assert_eq!(asked(&members, false), [true, false, true]);
        assert_eq!(asked(&members, true), [true, false, false]);
        members.update(&BTreeMap::new(), Duration::ZERO);
        assert_eq!(asked(&members, true), [true; 3]);
    }

    #[test]
    fn members_of_a_bootstrapped_cluster_are_asked_rarely_even_if_none_answers() {
        let mut members = MembersToAsk::default();
        let mut asked_at = Vec::new();
        for second in 0..30 {
            let now = Duration::from_secs(second);
            if members.are_due(now) {
                asked_at.push(second);
                members.update(&(second == 7).then(|| answer(1)).into_iter().collect(), now);
            }
        }
        assert_eq!(asked_at, (0..=12).chain([17, 22, 27]).collect::<Vec<_>>());
    }
}
