//! Files and images that the nodes share.

mod files;
pub mod images;
mod mirror;
mod registry;
mod removals;
mod rollout;
pub mod work;

use std::time::Duration;

use revoada::core::declaration::DraftDeclaration;

/// As [`crate::support::steady`], for tests whose own transfers stall the disk for longer.
pub fn unhurried(draft: &mut DraftDeclaration) {
    crate::support::patient(draft);
    if draft.strategy.consensus.size > 1 {
        draft.strategy.consensus.election_timeout = Duration::from_millis(1_500);
    }
}
