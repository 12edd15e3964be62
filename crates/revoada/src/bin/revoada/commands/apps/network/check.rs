//! `network check`: tests the paths of packets between the nodes, and also reports the result in its exit code.

use std::collections::BTreeSet;
use std::net::IpAddr;

use clap::Args;
use revoada::client::network::{CheckedPair, NetworkCheck, PacketPath};
use revoada_core::error::ErrorKind;
use revoada_core::text::counted;

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};
use crate::output::{OutputDevice, TableCell, TextStyle, TextTable, paint};

/// The most pairs that are listed although they work.
const LISTED_PAIRS_MAX: usize = 28;

/// Tests every pair of nodes, and names what is wrong
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada network check
  revoada network check node-2        only the pairs with this node
  revoada network check -o json       with each node's dropped packets

Each pair of nodes exchanges encrypted packets of full size, over UDP and over
the TLS link that replaces UDP where that is blocked. The nodes also connect to
each other's TCP ports of the ingress and of mirrored volumes. The check needs
no running containers, and does not disturb those that run.

The exit code is 1 if anything is wrong, also if packets pass only over TLS.")]
pub struct CheckArguments {
    /// Tests only the pairs with this node
    pub node: Option<String>,
}

pub async fn run(context: &CommandContext, arguments: &CheckArguments) -> CommandOutcome {
    context.out.must_fit_value()?;
    let node = arguments.node.as_deref();
    let check = context.call(async |client| client.check_network(node).await).await;
    let check = check.map_err(|error| match error.kind() {
        ErrorKind::NotFound if node.is_none() => {
            error.hint("the check needs a cluster that runs jobs, and nodes of version 0.8.0 or later")
        }
        _ => error,
    })?;
    let (device, is_wide) = (context.out.device(), context.out.is_wide());
    context.out.value(&check, || render(&check, is_wide, device))?;
    Ok(CommandExit::of_answer(check.ok))
}

fn render(check: &NetworkCheck, is_wide: bool, device: OutputDevice) -> String {
    let mut problems = TextTable::new(&["NODES", "PROBLEM"]).wrapped();
    let of_nodes = check.nodes.iter().flat_map(|node| {
        let of_node = node.problems.iter();
        of_node.map(|problem| (node.name.clone(), format!("{} {problem}", node.name)))
    });
    let of_pair = |pair: &CheckedPair| Some((format!("{}, {}", pair.from, pair.to), pair.problem.clone()?));
    let mut count = 0;
    for (nodes, problem) in of_nodes.chain(check.pairs.iter().filter_map(of_pair)) {
        problems.row([nodes.into(), TableCell::styled(problem, TextStyle::Bad)]);
        count += 1;
    }
    let is_listed = is_wide || check.pairs.len() <= LISTED_PAIRS_MAX;
    let pairs = match is_listed && !check.pairs.is_empty() {
        true => pairs_table(&check.pairs).render(device) + "\n",
        false => String::new(),
    };
    let (problems, verdict) = match count {
        0 => (String::new(), paint("the network is ok", TextStyle::Good, device)),
        _ => {
            let verdict = format!("the network has {}", counted(count, "problem", "problems"));
            (problems.render(device) + "\n", paint(&verdict, TextStyle::Bad, device))
        }
    };
    let remark = match is_one_machine(check) {
        true => "all nodes are on one machine, so this proves nothing about its firewall\n",
        false => "",
    };
    format!(
        "{pairs}{problems}{remark}{verdict}: {}, {} tested\n",
        counted(check.nodes.len() as u64, "node", "nodes"),
        counted(check.pairs.len() as u64, "pair", "pairs")
    )
}

fn is_one_machine(check: &NetworkCheck) -> bool {
    let addresses: BTreeSet<IpAddr> = check.nodes.iter().map(|node| node.address.ip()).collect();
    addresses.len() == 1 || addresses.iter().all(IpAddr::is_loopback)
}

fn pairs_table(pairs: &[CheckedPair]) -> TextTable {
    let mut table = TextTable::new(&["FROM", "TO", "PATH", "ROUND TRIP"]);
    for pair in pairs {
        let path = match pair.path {
            PacketPath::Udp => TableCell::styled("UDP", TextStyle::Good),
            PacketPath::Tls => TableCell::styled("TLS", TextStyle::Warn),
            PacketPath::None => TableCell::styled("none", TextStyle::Bad),
        };
        let round_trip = pair
            .round_trip_us
            .map(|us| format!("{:.2} ms", f64::from(us) / 1_000.0));
        let round_trip = round_trip.unwrap_or_else(|| "-".to_owned());
        table.row([
            pair.from.as_str().into(),
            pair.to.as_str().into(),
            path,
            round_trip.into(),
        ]);
    }
    table
}
