//! `port-forward`: listens on this machine, and carries each connection to a port of a service.
//!
//! Each connection is a WebSocket of its own, so the leader checks and records each, and a new one finds a replica that has
//! moved. Rejected: many connections in one WebSocket, where a slow one would hold up the others.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clap::Args;
use futures::future::select_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_net::byte_stream::ByteStream;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::protocol::Role;

use super::session::open_socket;
use super::tasks::ChosenTasks;
use crate::commands::apps::logs_exec::OfPod;
use crate::commands::interruption::Interruption;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{note, printable};

/// The most connections at a time. Further ones wait in the listener's queue.
const CONNECTIONS_MAX: usize = 256;

/// Forwards local ports to a service, even to unpublished ports
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada port-forward shop db 5432           localhost:5432 to 5432 of db
  revoada port-forward shop db 15432:5432     localhost:15432 to 5432 of db
  revoada port-forward shop web :80 -o json   any free local port
  revoada port-forward job/api 8080:http      a port label of a Nomad job

It forwards TCP until Ctrl-C, and follows a service that restarts or moves.
It needs the same permissions as `revoada exec`.")]
pub struct PortForwardArguments {
    #[command(flatten)]
    of: OfPod,
    /// Ports to forward, preceded by the service if the job has several
    #[arg(value_name = "[SERVICE] [LOCAL:]PORT", required = true)]
    words: Vec<String>,
    /// Local address to listen on; whoever reaches it uses your permissions
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    address: IpAddr,
}

/// A port of this machine, and the port of the service that it leads to.
#[derive(Debug, PartialEq, Eq)]
struct PortPair {
    /// 0 for any free one.
    local: u16,
    /// A number or a label.
    remote: String,
}

impl PortPair {
    fn parse(text: &str) -> Result<Self, CliError> {
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        let local = if local.is_empty() { Ok(0) } else { local.parse() };
        let is_remote = match remote.chars().all(|c| c.is_ascii_digit()) {
            true => matches!(remote.parse::<u16>(), Ok(1..)),
            false => !remote.contains([':', '/']),
        };
        let remote = remote.to_owned();
        let pair = local.ok().filter(|_| is_remote).map(|local| Self { local, remote });
        pair.ok_or_else(|| {
            CliError::invalid(format!("{text:?} is not a TCP port to forward"))
                .hint("pass PORT, LOCAL:PORT or :PORT, with numbers from 1 to 65535")
        })
    }
}

/// The way to the chosen tasks.
struct ServiceDialer<'a> {
    context: &'a CommandContext,
    chosen: &'a ChosenTasks<'a>,
    task: Option<&'a str>,
    /// The allocation that took the last connection.
    last: RefCell<Option<String>>,
}

impl ServiceDialer<'_> {
    async fn open(&self, allocation: &str, port: &str, only_checks: bool) -> Result<Box<dyn ByteStream>, CliError> {
        let request = NomadRequest::get(&["client", "allocation", allocation, "port-forward"])
            .with("port", port)
            .with("task", self.task.unwrap_or_default())
            .with("check", &only_checks.to_string());
        open_socket(self.context, &self.chosen.named.scoped(request)).await
    }

    /// Connects to the replica of the last connection, or else to the first that accepts.
    async fn dial(&self, port: &str, only_checks: bool) -> Result<Box<dyn ByteStream>, CliError> {
        let (last, mut failure) = (self.last.borrow().clone(), None);
        if let Some(last) = &last {
            match self.open(last, port, only_checks).await {
                Ok(socket) => return Ok(socket),
                Err(error) => failure = Some(error),
            }
        }
        let all = self.chosen.named.allocations(self.context).await?;
        for allocation in self.chosen.allocations(&all) {
            let runs = self
                .chosen
                .tasks_in(allocation)
                .iter()
                .any(|(_, task)| task.is_running());
            if !runs || !allocation.is_running() || last.as_ref() == Some(&allocation.id) {
                continue;
            }
            match self.open(&allocation.id, port, only_checks).await {
                Ok(socket) => {
                    self.last.replace(Some(allocation.id.clone()));
                    return Ok(socket);
                }
                Err(error) if is_final(&error) => return Err(error),
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| self.chosen.not_running()))
    }

    /// Carries one connection. Only an error that would repeat for all others is returned.
    async fn forward(&self, mut client: TcpStream, port: &str) -> Result<(), CliError> {
        drop(client.set_nodelay(true));
        let carried = match self.dial(port, false).await {
            Ok(socket) => revoada_agent::tunnel(socket, Role::Client, &mut client).await.is_ok(),
            Err(error) if is_final(&error) => return Err(error),
            Err(error) => {
                note(error.text(self.context.out.is_json()).trim_end());
                false
            }
        };
        if !carried {
            // The client sees a reset, and so does not take the end for a complete answer.
            let _ = rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO));
        }
        Ok(())
    }
}

fn is_final(error: &CliError) -> bool {
    matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unauthenticated)
}

pub async fn run(context: &CommandContext, mut arguments: PortForwardArguments) -> CommandOutcome {
    let first = &arguments.words[0];
    if arguments.words.len() > 1 && !first.contains(':') && !first.chars().all(|c| c.is_ascii_digit()) {
        if arguments.of.container.is_some() {
            return Err(CliError::invalid(format!("both -c and {first:?} name a service")));
        }
        arguments.of.select(Some(arguments.words.remove(0)));
    }
    let pairs = arguments.words.iter().map(|word| PortPair::parse(word));
    let pairs = pairs.collect::<Result<Vec<_>, _>>()?;
    let chosen = ChosenTasks::require(context, &arguments.of).await?;
    let groups: Vec<&str> = chosen.declared().map(|task| task.group.name.as_str()).collect();
    if groups.iter().any(|group| *group != groups[0]) {
        return Err(chosen.ambiguous());
    }
    let dialer = ServiceDialer {
        context,
        chosen: &chosen,
        task: arguments.of.container.as_deref(),
        last: RefCell::default(),
    };
    let (mut listeners, mut items, mut text) = (Vec::new(), Vec::new(), String::new());
    for PortPair { local, remote } in &pairs {
        dialer.dial(remote, true).await?;
        let (listener, address) = listen(SocketAddr::new(arguments.address, *local), remote).await?;
        listeners.push(listener);
        let port = remote
            .parse::<u16>()
            .map_or_else(|_| json!(remote), |number| json!(number));
        items.push(json!({"address": address.to_string(), "local_port": address.port(), "port": port}));
        text += &printable(&format!("Forwarding from {address} to port {remote} of {}", groups[0]));
        text.push('\n');
    }
    let mut interruption = Interruption::listen_except_hangup()?;
    let listed =
        json!({"name": chosen.named.name, "namespace": chosen.named.namespace, "group": groups[0], "items": items});
    context.out.value(&listed, || text)?;
    let mut open = FuturesUnordered::new();
    loop {
        let accepting = select_all(
            listeners
                .iter_mut()
                .map(|one| Box::pin(revoada_net::listener::accept(one))),
        );
        tokio::select! {
            () = interruption.received() => return Ok(CommandExit::Done),
            Some(ended) = open.next() => ended?,
            ((client, _), position, _) = accepting, if open.len() < CONNECTIONS_MAX => {
                open.push(Box::pin(dialer.forward(client, &pairs[position].remote)));
            }
        }
    }
}

/// Listens on an address, and returns the listener with the port that it got.
async fn listen(address: SocketAddr, remote: &str) -> Result<(TcpListener, SocketAddr), CliError> {
    let bound = TcpListener::bind(address).await;
    let bound = bound.and_then(|listener| listener.local_addr().map(|address| (listener, address)));
    bound.map_err(|error| {
        let hint = format!("choose another local port with LOCAL:{remote}, or any free one with :{remote}");
        CliError::because(ErrorKind::Invalid, format!("cannot listen on {address}"), &error).hint(printable(&hint))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_is_a_port_or_a_local_one_before_a_port_or_a_label() {
        for (text, local, remote) in [
            ("80", 80, "80"),
            ("1:80", 1, "80"),
            (":80", 0, "80"),
            ("81:http", 81, "http"),
        ] {
            let remote = remote.to_owned();
            assert_eq!(PortPair::parse(text).unwrap(), PortPair { local, remote });
        }
        for text in ["", "0", "db", "80:", "65536", "1:65536", "1:2:3", "53:53/udp"] {
            assert_eq!(PortPair::parse(text).unwrap_err().code(), 2, "{text}");
        }
    }
}
