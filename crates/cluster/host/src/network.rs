//! Starts the network between containers, on the nodes that run jobs.

use std::sync::Arc;

use async_trait::async_trait;
use revoada_attest::NodeId;
use revoada_core::declaration::FaceSpec;
use revoada_ingress::FirewallWatch;
use revoada_mesh::addresses::OwnAddress;
use revoada_node::SubsystemContext;
use revoada_rpc::{NodeRoster, NodeRpc};
use revoada_switch_peers::{
    FOLDER_NAME, NetworkSettings, NodeNetwork, PortChecks, SwitchHandle, SwitchSettings, peer_id,
};

use crate::boot::BootError;
use crate::config::{JobsConfig, NodeConfig};
use crate::host_context::HostContext;

/// Connects `network check` to the probes of ports, since neither crate depends on the other.
pub(crate) struct FirewallChecks(pub FirewallWatch);

#[async_trait]
impl PortChecks for FirewallChecks {
    async fn closed_ports(&self, node: NodeId) -> Vec<String> {
        self.0.check(node).await
    }

    async fn runs_behind_closed_port(&self, node: NodeId) -> bool {
        self.0.runs_behind_closed_port(node).await
    }
}

/// Starts the network of a trusted node; none unless the node runs jobs.
pub(crate) async fn start(
    node: &SubsystemContext<'_>,
    host: &HostContext<'_>,
) -> Result<Option<NodeNetwork>, BootError> {
    let face = &node.cluster_file.declaration().face().spec;
    let (FaceSpec::Nomad { .. }, None) = (face, &host.options.store) else {
        return Ok(None);
    };
    let address = node.member.address().clone();
    let settings = settings(&host.options.config, &node.rpc, host.roster.clone(), address).await?;
    Ok(Some(NodeNetwork::new(NetworkSettings {
        is_trusted: true,
        ..settings
    })))
}

/// Returns the settings of an untrusted node.
pub(crate) async fn settings(
    config: &NodeConfig,
    rpc: &NodeRpc,
    roster: Arc<dyn NodeRoster>,
    address: Arc<OwnAddress>,
) -> Result<NetworkSettings, BootError> {
    let folder = config.folder.join(JobsConfig::FOLDER).join(FOLDER_NAME);
    let failed = |source| BootError::Folder {
        verb: "run a switch in",
        path: folder.clone(),
        source,
    };
    let mut listen = config.listen;
    if listen.port() == 0 {
        listen.set_port(address.get().port());
    }
    let switch = SwitchSettings {
        folder: std::path::absolute(&folder).map_err(failed)?,
        program: crate::jobs::own_program().map_err(failed)?,
        node: peer_id(&rpc.me()),
        listen,
    };
    Ok(NetworkSettings {
        switch: revoada_system::task::blocking(move || SwitchHandle::open(switch)).await,
        rpc: rpc.clone(),
        roster,
        is_trusted: false,
        address: Box::new(move || address.get()),
    })
}
