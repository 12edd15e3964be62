//! Brings the records of a new cluster, or of an old version, to the form that the scheduler expects.

use revoada_agent::AgentRole;
use revoada_scheduler::{NetworkCommand, VolumeCommand, WorkCommand, WorkState};

/// Returns the next command that a leader has to commit before any other; none if the records are complete.
pub(super) fn next_migration(state: &WorkState, role: AgentRole) -> Option<WorkCommand> {
    if !state.records_volumes() {
        return Some(WorkCommand::Volume(VolumeCommand::Enable));
    }
    let lacks_network = role == AgentRole::Tasks && state.network_range().is_none();
    lacks_network.then_some(WorkCommand::Network(NetworkCommand::Enable))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_clusters_get_records_of_volumes_and_only_those_with_tasks_a_network() {
        for role in [AgentRole::Tasks, AgentRole::Volumes] {
            let mut state = WorkState::default();
            state.take_over(1);
            while let Some(command) = next_migration(&state, role) {
                state.execute(command, 1).unwrap();
                assert!(state.has_changes());
                drop(state.take_changes());
            }
            assert!(state.records_volumes());
            assert_eq!(state.network_range().is_some(), role == AgentRole::Tasks);
        }
    }
}
