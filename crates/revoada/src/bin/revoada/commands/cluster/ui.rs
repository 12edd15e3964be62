//! `ui`: prints a link to the web page of a node, which logs in once.
//!
//! A ticket lives in the memory of the node that issues it, so the command chooses the node first: one that has the data and
//! does not lead, so that its page outlives a takeover. Rejected: tickets in the log, which any node could redeem, but only
//! with a quorum.

use std::time::Duration;

use clap::Args;
use revoada_client::ui::PageTicket;
use revoada_client::{Client, Endpoint};
use revoada_core::error::ErrorKind;
use revoada_core::roles::MemberLiveness;
use revoada_store::admin::NodeStatus;
use serde_json::json;

use crate::connect::{CommandContext, is_candidate};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::node_client;
use crate::output::{OutputFormat, note, printable};

/// Time that a node has to issue a ticket, before the next one is asked.
const TICKET_WITHIN: Duration = Duration::from_secs(5);
/// The most nodes that are asked.
const NODES_ASKED_MAX: usize = 8;

/// Prints a one-time login link for the web UI
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada ui
  xdg-open \"$(revoada ui)\"
  revoada ui --node node-3

The link works once, within 5 minutes, even without a quorum. The browser then
has your permissions for 12 hours, or until you log out, your credential is
revoked, or the node restarts.

The browser warns about the certificate unless it trusts the cluster's CA. Each
node stores the CA certificate in its folder, as ca.crt.")]
pub struct UiArguments {
    /// Node that serves the web UI [default: a live node other than the leader]
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
}

pub async fn run(context: &CommandContext, arguments: UiArguments) -> CommandOutcome {
    let status = context.find().await?.status;
    let wanted = arguments.node.as_deref();
    if let Some(name) = wanted.filter(|name| status.untrusted.iter().any(|node| node.name == *name)) {
        let error = CliError::new(
            ErrorKind::NotFound,
            format!("{name} is untrusted, and does not serve the web UI"),
        );
        return Err(error.hint("leave out --node: the web UI of any trusted node shows this node too"));
    }
    let nodes = status.nodes;
    if let Some(name) = wanted.filter(|name| nodes.iter().all(|node| node.name != *name)) {
        let error = CliError::new(ErrorKind::NotFound, format!("no node is named {name:?}"));
        return Err(error.hint("`revoada status` lists the nodes"));
    }
    let node_of = |candidate: &str| nodes.iter().find(|node| is_candidate(node, candidate));
    let mut candidates = context.candidates()?;
    candidates.retain(|one| {
        node_of(&one.name)
            .zip(wanted)
            .is_none_or(|(node, name)| node.name == name)
    });
    candidates.sort_by_key(|one| node_of(&one.name).map_or([true; 5], drawbacks));
    let mut first_error = None;
    for candidate in candidates.into_iter().take(NODES_ASKED_MAX) {
        match ask(candidate.endpoint).await {
            Ok(ticket) if wanted.is_none_or(|name| name == ticket.node) => return print(context, &ticket),
            Ok(_) => {}
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| {
        let message = format!("this command cannot reach {}", wanted.unwrap_or("any node"));
        CliError::new(ErrorKind::Unavailable, message).hint("run it on that node's machine, or after `revoada login`")
    }))
}

/// Returns the reasons not to choose a node, the strongest first.
fn drawbacks(node: &NodeStatus) -> [bool; 5] {
    [
        node.membership != MemberLiveness::Alive,
        node.https.is_none(),
        !node.voter && !node.learner,
        node.leader,
        !node.voter,
    ]
}

async fn ask(endpoint: Endpoint) -> Result<PageTicket, CliError> {
    // Behind a tunnel or a translation of addresses, the browser needs the URL that has just worked.
    let origin = (!matches!(endpoint, Endpoint::Socket(_))).then(|| endpoint.to_string());
    let client = Client::new(endpoint, node_client::options())?;
    match tokio::time::timeout(TICKET_WITHIN, client.page_ticket()).await {
        Ok(Ok(ticket)) => Ok(PageTicket {
            origin: origin.unwrap_or(ticket.origin),
            ..ticket
        }),
        Ok(Err(error)) if error.kind() == ErrorKind::NotFound => {
            let error = CliError::new(ErrorKind::Unsupported, "the node's version of revoada has no web UI");
            Err(error.hint("`revoada status` shows the versions of the nodes"))
        }
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(CliError::new(ErrorKind::Unavailable, "the node does not answer")),
    }
}

fn print(context: &CommandContext, ticket: &PageTicket) -> CommandOutcome {
    let PageTicket { node, user, .. } = ticket;
    let url = format!("{}{}", ticket.origin, ticket.path);
    let fields = json!({"url": url, "node": node, "user": user, "valid_ms": ticket.valid_ms});
    context.out.value(&fields, || printable(&url) + "\n")?;
    if context.out.format(OutputFormat::Table) == OutputFormat::Table {
        let minutes = ticket.valid_ms / 60_000;
        note(printable(&format!(
            "this link logs in to {node} as {user}: once, within {minutes} minutes"
        )));
        note("the browser warns unless it trusts the cluster's CA: ca.crt in a node's folder");
    }
    Ok(CommandExit::Done)
}
