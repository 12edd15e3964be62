//! `members` and `roles`: the nodes of the status. One table has their addresses and processes, the other their roles.

use revoada::client::Members;
use revoada_core::text::byte_size;
use revoada_store::admin::{ClusterStatus, NodeStatus};

use super::status::{address, lag_cell, membership_cell, raft, role_cell, state_cell, untrusted_nodes};
use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};
use crate::output::{OutputDevice, TextTable};

pub async fn members(context: &CommandContext) -> CommandOutcome {
    print(context, addresses).await
}

/// Prints a table of the members, and that of the untrusted nodes.
async fn print(context: &CommandContext, table: fn(&[NodeStatus], OutputDevice) -> String) -> CommandOutcome {
    let ClusterStatus { nodes, untrusted, .. } = context.find().await?.status;
    let members = Members { nodes, untrusted };
    let device = context.out.device();
    context.out.value(&members, || {
        table(&members.nodes, device) + &untrusted_nodes(&members.untrusted, device)
    })?;
    Ok(CommandExit::Done)
}

fn addresses(nodes: &[NodeStatus], device: OutputDevice) -> String {
    let mut table = TextTable::new(&["NAME", "ALIVE", "ADDRESS", "PID", "MEMORY", "VERSION", "ID"]);
    for node in nodes {
        table.row([
            node.name.as_str().into(),
            membership_cell(node.membership),
            address(node).into(),
            node.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()).into(),
            node.rss_bytes.map_or_else(|| "-".to_owned(), byte_size).into(),
            node.version.as_str().into(),
            node.id.short().into(),
        ]);
    }
    table.render(device)
}

pub async fn roles(context: &CommandContext) -> CommandOutcome {
    print(context, positions).await
}

fn positions(nodes: &[NodeStatus], device: OutputDevice) -> String {
    let mut table = TextTable::new(&["NAME", "ROLE", "STATE", "ALIVE", "RAFT", "APPLIED", "LAG"]);
    for node in nodes {
        table.row([
            node.name.as_str().into(),
            role_cell(node.role),
            state_cell(node.state),
            membership_cell(node.membership),
            raft(node).into(),
            node.applied.to_string().into(),
            lag_cell(node),
        ]);
    }
    table.render(device)
}

#[cfg(test)]
mod tests {
    use revoada_core::roles::{MemberLiveness, NodeState};

    use super::*;
    use crate::commands::cluster::status::tests::example;
    use crate::output::assert_fits;

    #[test]
    fn addresses_and_processes_are_in_one_table_and_roles_in_the_other() {
        let nodes = example().nodes;
        let text = "\
NAME    ALIVE  ADDRESS         PID   MEMORY    VERSION  ID
node-1  alive  127.0.0.1:7101  4001  33.0 MiB  0.1.0    01010101
node-2  dead   127.0.0.1:7102  -     -         0.1.0    02020202
node-3  alive  127.0.0.1:7103  4003  33.0 MiB  0.1.0    03030303
";
        assert_eq!(addresses(&nodes, OutputDevice::PLAIN), text);
        let text = "\
NAME    ROLE           STATE   ALIVE  RAFT     APPLIED  LAG
node-1  control-plane  active  alive  leader   10       0
node-2  control-plane  active  dead   voter    10       0
node-3  worker         active  alive  standby  10       0
";
        assert_eq!(positions(&nodes, OutputDevice::PLAIN), text);
    }

    #[test]
    fn a_node_that_has_not_announced_its_port_has_no_address() {
        let mut nodes = example().nodes;
        nodes[1].address = "0.0.0.0:0".parse().unwrap();
        let text = addresses(&nodes, OutputDevice::PLAIN);
        assert!(text.contains("\nnode-2  dead   -  "), "{text}");
    }

    #[test]
    fn both_tables_fit_a_terminal() {
        let mut nodes = example().nodes;
        for (node, number) in nodes.iter_mut().zip(98..) {
            node.name = format!("node-{number}");
            node.address = format!("192.168.100.{number}:17100").parse().unwrap();
            node.state = NodeState::Quarantined;
            node.membership = MemberLiveness::Suspect;
            node.pid = Some(4_194_304);
            node.rss_bytes = Some(1_000 << 20);
            node.applied = 123_456_789;
            node.lag = 12_345;
        }
        assert_fits(&addresses(&nodes, OutputDevice::PLAIN));
        assert_fits(&positions(&nodes, OutputDevice::PLAIN));
    }
}
