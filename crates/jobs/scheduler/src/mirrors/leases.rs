//! The volumes whose users hold the leader's lease without having asked for it, and so fail over slowly.

use crate::{Allocation, MirroredVolume, WorkState};

/// The reason why the users of a volume do not rely on promises.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LeaseReason {
    /// They have started before they could.
    StartedEarlier,
    /// The node with this name cannot freeze them.
    NoFreezer(String),
}

impl WorkState {
    pub(super) fn lease_reason(&self, mirror: &MirroredVolume) -> Option<LeaseReason> {
        let users = mirror.users.iter().filter_map(|id| self.get::<Allocation>(id));
        let leased = users.filter(|user| user.exclusive).filter(|user| {
            let version = self.version_of(user);
            version.is_some_and(|version| {
                version
                    .job
                    .group(&user.group)
                    .is_some_and(|one| version.job.may_be_guarded(one))
            })
        });
        let bound = self.get::<crate::BoundVolume>(&mirror.volume);
        let holder = bound.filter(|bound| !bound.is_guarded).and_then(|bound| bound.holder);
        let mut nodes = leased.map(|user| user.node).chain(holder.map(|holder| holder.node));
        let node = self.member_node(nodes.next().filter(|_| !self.is_upgrading())?)?;
        Some(match node.can_freeze() {
            true => LeaseReason::StartedEarlier,
            false => LeaseReason::NoFreezer(node.name.clone()),
        })
    }

    /// Returns the reason why the services of a volume fail over slowly, with the remedy.
    pub(super) fn slow_failover(&self, mirror: &MirroredVolume) -> Option<String> {
        let (name, arguments) = (&mirror.volume.name, mirror.as_arguments());
        let remedy = match self.lease_reason(mirror)? {
            LeaseReason::StartedEarlier => {
                format!("to restart it with promises, run: revoada volume upgrade {arguments}")
            }
            LeaseReason::NoFreezer(node) => format!("{node} cannot freeze containers, and `revoada doctor` shows why"),
        };
        Some(format!(
            "it holds a lease for the volume {name}, so a failover takes half a minute; {remedy}"
        ))
    }

    /// Returns that for an allocation which holds such a lease.
    pub fn slow_failover_of(&self, allocation: &Allocation) -> Option<String> {
        let mut used = self
            .live_mirrors()
            .filter(|mirror| mirror.users.contains(&allocation.id));
        used.find_map(|mirror| self.slow_failover(mirror).filter(|_| allocation.exclusive))
    }
}
