//! The trait through which jobs learn about the nodes of the cluster.

use revoada_rpc::NodeRoster;

/// The nodes of the cluster, with the details that Nomad's API shows.
pub trait WorkRoster: NodeRoster {
    /// Describes the trusted nodes, for Nomad's API on the leader.
    fn members(&self) -> Vec<revoada_jobs_api::JobsMember> {
        Vec::new()
    }

    /// Returns the name of the declared witness, which may not have joined yet.
    fn witness(&self) -> Option<String> {
        None
    }
}
