//! `revoada port-forward`: one connection to a port of a running task, inside a WebSocket.

use axum::body::Body;
use axum::response::IntoResponse as _;
use revoada_net::byte_stream::ByteStream;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::AllocationHost;
use super::request::{ClientAnswer, ClientQuery, ClientRefusal};
use crate::duplex::{BodyDuplex, stream_of};
use crate::task::AllocationContext;
use crate::tunnel::tunnel;

/// Connects to `port`, in `task` or else in the first task that accepts. With `check`, it only validates the port.
pub(super) async fn answer(
    host: &dyn AllocationHost,
    of: &AllocationContext,
    query: &ClientQuery,
    body: Body,
) -> ClientAnswer {
    let port = port_number(of, query.required("port", "a port")?)?;
    if query.flag("check", false)? {
        return Ok(Body::empty().into_response());
    }
    let mut connection = connect(host, of, query.text("task"), port).await?;
    let BodyDuplex { stream, outgoing } = stream_of(body);
    tokio::spawn(async move { drop(tunnel(Box::new(stream), Role::Server, &mut connection).await) });
    Ok(outgoing.into_response())
}

/// Returns the port on which a task listens, for a number or for the label of one of the group's ports.
fn port_number(of: &AllocationContext, text: &str) -> Result<u16, ClientRefusal> {
    let ports = &of.allocation.ports;
    let labelled = ports.iter().find(|port| port.label == text);
    let labelled = labelled.map(|port| if port.to == 0 { port.value } else { port.to });
    text.parse().ok().or(labelled).ok_or_else(|| {
        let labels: Vec<&str> = ports.iter().map(|port| port.label.as_str()).collect();
        ClientRefusal::invalid(format!(
            "{text:?} is neither a port number nor one of the group's port labels {labels:?}"
        ))
    })
}

async fn connect(
    host: &dyn AllocationHost,
    of: &AllocationContext,
    task: Option<&str>,
    port: u16,
) -> Result<Box<dyn ByteStream>, ClientRefusal> {
    // The holder of a shared network connects for a node of any user, but not to ports that listen only on loopback.
    if of.shares_network()
        && let Ok(connection) = host.connect(of.allocation.id, port).await
    {
        return Ok(connection);
    }
    let mut reason = "the task is not running".to_owned();
    for spec in &of.group.tasks {
        if task.is_none_or(|name| name == spec.name)
            && let Some(running) = host.running(of.allocation.id, &spec.name)
        {
            match running.driver.connect(&running, port).await {
                Ok(connection) => return Ok(connection),
                Err(error) => reason = error.to_string(),
            }
        }
    }
    Err(ClientRefusal::not_found(format!(
        "cannot connect to port {port} of {}: {reason}",
        of.allocation.name()
    )))
}
