//! Answers machines that ask this member to join. Everything that needs no leader is checked here: the machine's proof, its
//! clock, and that this member reaches it.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use revoada_mesh::runtime::Runtime;
use revoada_mesh::transport::{JoinerRequest, NodeConnectError, NodeTransport};

use crate::driver::RoleDriver;
use crate::gate::VERSION;
use crate::joining::admit::{AdmittedNode, CheckedJoiner, admit, closed};
use crate::joining::message::{JoinAnswer, JoinRefusal, JoinRefusalKind, JoinRequest, JoinedNode, PROTOCOL};
use crate::request_codes::JOIN;
use crate::untrusted::answer_standing;

/// Answers join requests on the port for other nodes. The handler holds only weak references, because consensus owns the
/// transport, which owns the handler.
pub(crate) fn open<R: Runtime>(driver: &Arc<RoleDriver<R>>, transport: &Arc<NodeTransport<R>>) {
    let (weak_driver, weak_transport) = (Arc::downgrade(driver), Arc::downgrade(transport));
    transport.set_join_handler(Arc::new(move |request| {
        Box::pin(answer(weak_driver.clone(), weak_transport.clone(), request))
    }));
}

async fn answer<R: Runtime>(
    driver: Weak<RoleDriver<R>>,
    transport: Weak<NodeTransport<R>>,
    request: JoinerRequest,
) -> Bytes {
    let answer = match (driver.upgrade(), transport.upgrade()) {
        (Some(driver), Some(transport)) => match answer_standing(&driver, request.key, &request.body).await {
            Some(standing) => return standing,
            None => join(&driver, &transport, request).await,
        },
        _ => Err(JoinRefusal::new(JoinRefusalKind::Later, "this node is stopping")),
    };
    let answer = answer.map_or_else(JoinAnswer::Refused, |joined| JoinAnswer::Joined(Box::new(joined)));
    serde_json::to_vec(&answer)
        .expect("an answer has string keys only")
        .into()
}

async fn join<R: Runtime>(
    driver: &RoleDriver<R>,
    transport: &NodeTransport<R>,
    joiner: JoinerRequest,
) -> Result<JoinedNode, JoinRefusal> {
    let denied = |why: String| JoinRefusal::new(JoinRefusalKind::Denied, why);
    let request: JoinRequest = serde_json::from_slice(&joiner.body).map_err(|_| {
        denied(format!(
            "this machine's version of revoada cannot join a cluster of version {VERSION}"
        ))
    })?;
    let cluster = driver.cluster_file.declaration().name();
    let (digest, level) = (driver.cluster_file.digest(), driver.consensus.feature_level());
    if request.protocol != PROTOCOL || request.feature_level < level.number() {
        return Err(denied(format!(
            "the cluster {cluster} runs version {VERSION}, and this machine an older one: install that version"
        )));
    }
    if request.cluster.is_some_and(|expected| expected != digest) {
        return Err(denied(format!(
            "this token is not for the cluster {cluster}, which runs at that address"
        )));
    }
    check_clock((driver.clock_ms)(), request.clock_ms).map_err(denied)?;
    let permit = match &request.proof {
        None => joiner.key,
        Some(proof) if proof.is_valid(&joiner.binding, &digest, &joiner.key) => proof.token,
        Some(_) => {
            return Err(denied(
                "the proof of the token is not valid: copy the token again".to_owned(),
            ));
        }
    };
    if let Some(refusal) = closed(driver) {
        return Err(denied(refusal.why));
    }
    let mut address = request.address;
    if address.ip().is_unspecified() {
        let seen = joiner.address.ip().to_canonical();
        if address.is_ipv4() && seen.is_ipv6() {
            let why = format!(
                "this machine listens on IPv4 only ({address}), but connects from {seen}: pass --listen '[::]:{}', or \
                 the IPv4 address of a node with --to",
                address.port()
            );
            return Err(JoinRefusal::new(JoinRefusalKind::Unreachable, why));
        }
        address.set_ip(seen);
    }
    let unreached = CheckedJoiner {
        node: joiner.key,
        permit,
        address,
        source: Some(joiner.address.ip().to_canonical()),
        is_reached: false,
        name: request.name,
        zone: request.zone,
        rack: request.rack,
    };
    // Otherwise anybody could make this member connect to any address.
    let known = ask_leader(driver, &unreached).await?;
    // So could an untrusted node, as often as it likes.
    if let Some(admitted) = known.filter(|admitted| admitted.untrusted.is_some()) {
        return Ok(joined(driver, address, admitted));
    }
    if let Err(error) = transport.check_reachable(address, joiner.key).await {
        return Err(unreachable(driver, address, &error));
    }
    let reached = CheckedJoiner {
        is_reached: true,
        ..unreached
    };
    let admitted = ask_leader(driver, &reached)
        .await?
        .ok_or_else(|| JoinRefusal::new(JoinRefusalKind::Later, "the leader has not confirmed the join yet"))?;
    Ok(joined(driver, address, admitted))
}

fn joined<R: Runtime>(driver: &RoleDriver<R>, address: SocketAddr, admitted: AdmittedNode) -> JoinedNode {
    JoinedNode {
        name: admitted.name,
        zone: admitted.location.zone,
        rack: admitted.location.rack,
        address,
        genesis: driver.cluster_file.render(),
        directory: admitted.directory,
        seeds: admitted.seeds,
        untrusted: admitted.untrusted,
    }
}

fn check_clock(here_ms: u64, there_ms: u64) -> Result<(), String> {
    let apart_ms = here_ms.abs_diff(there_ms);
    if apart_ms <= limits::JOIN_CLOCK_SKEW_MS_MAX {
        return Ok(());
    }
    let apart = humantime::format_duration(Duration::from_secs(apart_ms / 1_000));
    let side = if there_ms > here_ms { "ahead of" } else { "behind" };
    Err(format!(
        "the clock of this machine is {apart} {side} the cluster's: correct the clock that is wrong, for instance \
         with `timedatectl set-ntp true`"
    ))
}

fn unreachable<R: Runtime>(driver: &RoleDriver<R>, address: SocketAddr, error: &NodeConnectError) -> JoinRefusal {
    let error = match error {
        NodeConnectError::Unreachable { source, .. } => source.to_string(),
        other => ErrorChain(other).to_string(),
    };
    let me = driver.consensus.name_of(&driver.me);
    let port = address.port();
    let why = format!(
        "{me} cannot reach this machine at {address} ({error}): open port {port} (TCP) in its firewall for the other nodes, or \
         pass --advertise IP:PORT with the address at which they reach it"
    );
    JoinRefusal::new(JoinRefusalKind::Unreachable, why)
}

async fn ask_leader<R: Runtime>(
    driver: &RoleDriver<R>,
    joiner: &CheckedJoiner,
) -> Result<Option<AdmittedNode>, JoinRefusal> {
    if driver.consensus.view().leads {
        return admit(driver, joiner.clone()).await;
    }
    let later = |why: String| JoinRefusal::new(JoinRefusalKind::Later, why);
    let body = serde_json::to_vec(joiner).map_err(|error| later(error.to_string()))?;
    let limit = Duration::from_millis(limits::ROLE_REQUEST_MS_MAX);
    let answer = driver.consensus.ask_leader(JOIN, body.into(), limit).await;
    let answer = answer.map_err(|error| later(format!("the cluster has no leader at the moment ({error})")))?;
    let answer: Result<Option<AdmittedNode>, JoinRefusal> = serde_json::from_slice(&answer)
        .map_err(|error| later(format!("the leader's response cannot be read: {error}")))?;
    answer
}

/// The leader's answer to the member that a machine has asked.
pub(crate) async fn answer_member<R: Runtime>(driver: &RoleDriver<R>, body: &Bytes) -> Bytes {
    let answer = match serde_json::from_slice(body) {
        Ok(joiner) => admit(driver, joiner).await,
        Err(error) => Err(JoinRefusal::new(JoinRefusalKind::Denied, error.to_string())),
    };
    serde_json::to_vec(&answer)
        .expect("an answer has string keys only")
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_off_by_a_day_is_named_with_its_direction() {
        let (now_ms, day_ms) = (1_766_000_000_000, 86_400_000);
        assert_eq!(check_clock(now_ms, now_ms + limits::JOIN_CLOCK_SKEW_MS_MAX), Ok(()));
        let ahead = check_clock(now_ms, now_ms + day_ms).unwrap_err();
        let behind = check_clock(now_ms, now_ms - day_ms).unwrap_err();
        assert!(
            ahead.contains("is 1day ahead of the cluster's") && ahead.contains("timedatectl"),
            "{ahead}"
        );
        assert!(behind.contains("is 1day behind the cluster's"), "{behind}");
    }
}
