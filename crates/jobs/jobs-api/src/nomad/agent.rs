//! The routes about the cluster itself: servers, operators' settings, metrics and housekeeping.
//!
//! Trusted nodes are Nomad's servers. Membership has its own commands with their own guards, so the routes that would change
//! it name those commands.

use axum::body::Body;
use axum::http::StatusCode;
use revoada_core::access::AccessVerb;
use revoada_core::access::cluster_resource::NODES;
use revoada_core::error::ErrorKind;
use revoada_scheduler::{WorkCommand, WorkNode};
use serde_json::Value;
use serde_json::Value::Null;

use super::render::NOMAD_VERSION;
use crate::call::{AuditedChange, NomadAnswer, NomadCall, empty_response, with_index};
use crate::json::{empty_list, object_of, time_of};
use crate::permission::NomadPermission;
use crate::read::ReadView;
use crate::refusal::{NomadRefusal, response_of};
use crate::{JobsMember, JobsUnavailable};

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

fn render_member(member: &JobsMember, region: &str) -> Value {
    let tags = object! {
        role: "nomad", region: region, dc: &*member.datacenter, build: NOMAD_VERSION, revision: &*member.version,
        id: member.id.to_string(), port: member.address.port().to_string(), rpc_addr: member.address.ip().to_string(),
        raft_vsn: "3",
    };
    object! {
        Name: format!("{}.{region}", member.name), Addr: member.address.ip().to_string(), Port: member.address.port(),
        Tags: tags, Status: if member.is_alive { "alive" } else { "failed" }, ProtocolMin: 1, ProtocolMax: 5,
        ProtocolCur: 2, DelegateMin: 2, DelegateMax: 5, DelegateCur: 4,
    }
}

/// Returns the node that the client called; the leader if that is no server.
fn own_member<'a>(view: &ReadView, members: &'a [JobsMember]) -> Result<&'a JobsMember, JobsUnavailable> {
    let called = members.iter().find(|member| Some(member.id) == view.called_node);
    (called.or(members.iter().find(|member| member.is_leader))).ok_or(JobsUnavailable)
}

fn leader_address(members: &[JobsMember]) -> String {
    let leader = members.iter().find(|member| member.is_leader);
    leader.map(|leader| leader.address.to_string()).unwrap_or_default()
}

fn voter_addresses(members: &[JobsMember]) -> Vec<String> {
    let voters = members.iter().filter(|member| member.is_voter);
    voters.map(|voter| voter.address.to_string()).collect()
}

pub(crate) fn members(view: &ReadView) -> NomadAnswer {
    let (members, region) = (view.cluster.members(), view.cluster.region());
    let own = own_member(view, &members)?;
    view.json(&object! {
        ServerName: &*own.name, ServerRegion: region, ServerDC: &*own.datacenter,
        Members: members.iter().map(|member| render_member(member, region)).collect::<Value>(),
    })
}

pub(crate) fn describe_self(view: &ReadView) -> NomadAnswer {
    let (members, region) = (view.cluster.members(), view.cluster.region());
    let own = own_member(view, &members)?;
    let id = view.called_node.unwrap_or(own.id);
    let node = view.state.get::<WorkNode>(&id);
    let version =
        object! { Version: NOMAD_VERSION, VersionPrerelease: "", VersionMetadata: "", Revision: &*own.version };
    let config = object! {
        Region: region, Datacenter: node.map_or(&*own.datacenter, |node| &node.fingerprint.datacenter),
        NodeName: node.map_or(&*own.name, |node| &node.name), Version: version, ACL: object! { Enabled: true },
        Server: object! { Enabled: own.id == id }, Client: object! { Enabled: node.is_some() },
    };
    let voters = voter_addresses(&members);
    let stats = object! {
        nomad: object! {
            server: (own.id == id).to_string(), leader: (own.id == id && own.is_leader).to_string(),
            leader_addr: leader_address(&members), known_regions: "1", bootstrap: "false",
        },
        client: object! {
            node_id: id.to_string(), known_servers: voters.join(","),
            num_allocations: view.state.allocations_of_node(id).count().to_string(),
        },
        raft: object! {
            applied_index: view.state.index().to_string(), num_peers: voters.len().saturating_sub(1).to_string(),
        },
        revoada: object! { version: &*own.version },
    };
    view.json(&object! { config: config, member: render_member(own, region), stats: stats })
}

pub(crate) fn health(view: &ReadView) -> NomadAnswer {
    let healthy = object! { ok: true, message: "ok" };
    view.json(&object! { client: healthy.clone(), server: healthy })
}

pub(crate) fn leader(view: &ReadView) -> NomadAnswer {
    view.json(&leader_address(&view.cluster.members()).into())
}

pub(crate) fn peers(view: &ReadView) -> NomadAnswer {
    view.json(&voter_addresses(&view.cluster.members()).into())
}

pub(crate) fn regions(view: &ReadView) -> NomadAnswer {
    view.json(&vec![view.cluster.region()].into())
}

/// Answers for scaling policies, CSI plugins and CSI volumes.
pub(crate) fn nothing(view: &ReadView) -> NomadAnswer {
    view.json(&empty_list())
}

pub(crate) fn raft_configuration(view: &ReadView) -> NomadAnswer {
    let servers = view.cluster.members().into_iter().map(|member| {
        object! {
            ID: member.id.to_string(), Node: format!("{}.{}", member.name, view.cluster.region()),
            Address: member.address.to_string(), Leader: member.is_leader, Voter: member.is_voter, RaftProtocol: "3",
        }
    });
    view.json(&object! { Servers: servers.collect::<Value>(), Index: view.state.index() })
}

/// Returns the scheduler's settings, which are fixed.
fn scheduler_settings() -> Value {
    let preemption = object! {
        SystemSchedulerEnabled: false, SysBatchSchedulerEnabled: false, BatchSchedulerEnabled: false,
        ServiceSchedulerEnabled: false,
    };
    object! {
        SchedulerAlgorithm: "binpack", PreemptionConfig: preemption, MemoryOversubscriptionEnabled: true,
        RejectJobRegistration: false, PauseEvalBroker: false,
    }
}

pub(crate) fn scheduler_configuration(view: &ReadView) -> NomadAnswer {
    let settings = crate::json::merged(scheduler_settings(), object! { CreateIndex: 1, ModifyIndex: 1 });
    view.json(&object! { SchedulerConfig: settings, Index: 1, KnownLeader: true, LastContact: 0 })
}

/// Accepts the settings that are in force, and refuses others.
pub(crate) async fn configure_scheduler(call: &mut NomadCall, body: Body) -> NomadAnswer {
    call.require(NomadPermission::on_cluster(AccessVerb::Update, NODES))
        .await?;
    let (mut fields, settings) = (call.fields(body).await?, scheduler_settings());
    for (name, fixed) in settings.as_object().into_iter().flatten() {
        if fields.take(name).is_some_and(|asked| asked != *fixed) {
            return Err(NomadRefusal::unsupported(format_args!(
                "the scheduler's setting {name} cannot be changed: it is {fixed}"
            )));
        }
    }
    let is_updated = call.query.number("cas")?.is_none_or(|index| index == 1);
    Ok(with_index(call.json(&object! { Updated: is_updated, Index: 1 }), 1))
}

/// A request to change the servers.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MembershipRequest {
    Join,
    ForceLeave,
    SetServers,
    RemovePeer,
}

pub(crate) async fn change_membership(call: &mut NomadCall, request: MembershipRequest) -> NomadAnswer {
    call.require(NomadPermission::on_cluster(AccessVerb::Update, NODES))
        .await?;
    let (index, region) = (call.committed().index(), call.cluster().region());
    let is_named = |member: &JobsMember| {
        (call.query.get("node")).is_some_and(|name| name == member.name || name == format!("{}.{region}", member.name))
    };
    let remedy = match request {
        MembershipRequest::Join => {
            let error = "machines join with a token: run `revoada join-token create`";
            return Ok(with_index(call.json(&object! { num_joined: 0, error: error }), index));
        }
        // As in Nomad, a member that does not exist has left.
        MembershipRequest::ForceLeave if !call.cluster().members().iter().any(is_named) => {
            return Ok(empty_response(StatusCode::OK, index));
        }
        MembershipRequest::ForceLeave | MembershipRequest::RemovePeer => {
            "this API does not remove servers: run `revoada remove NODE`"
        }
        MembershipRequest::SetServers => "the list of servers cannot be set: nodes learn it from the cluster",
    };
    Err(NomadRefusal::of_server(ErrorKind::Unsupported, remedy))
}

pub(crate) async fn collect_garbage(call: &mut NomadCall) -> NomadAnswer {
    let change = AuditedChange::of_cluster("collect-garbage", "NomadJob");
    call.authorize(change, NomadPermission::everything()).await?;
    let outcome = call.execute(WorkCommand::CollectGarbage).await?;
    Ok(empty_response(StatusCode::OK, outcome.index))
}

/// Does nothing: the scheduler writes a job's summary together with its allocations.
pub(crate) async fn reconcile_summaries(call: &mut NomadCall) -> NomadAnswer {
    call.require(NomadPermission::everything()).await?;
    Ok(empty_response(StatusCode::OK, call.newest().await?.index()))
}

pub(crate) fn metrics(view: &ReadView) -> NomadAnswer {
    let text = view.cluster.metrics();
    if view.query.get("format") == Some("prometheus") {
        return Ok(response_of(StatusCode::OK, PROMETHEUS_TEXT, text.into()));
    }
    view.json(&object! {
        Timestamp: time_of(view.cluster.now_ns()), Gauges: text.lines().filter_map(gauge).collect::<Value>(),
        Points: empty_list(), Counters: empty_list(), Samples: empty_list(),
    })
}

/// Reads a sample of Prometheus' text format. Nomad's counters are those of ten seconds, so totals are gauges too.
fn gauge(line: &str) -> Option<Value> {
    let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
    let (name, mut rest) = series.split_once('{').unwrap_or((series, ""));
    let mut labels = Vec::new();
    while let Some((label, quoted)) = rest.split_once('=') {
        // A label's escapes are a subset of JSON's.
        let mut strings = serde_json::Deserializer::from_str(quoted).into_iter::<String>();
        labels.push((label.trim_start_matches(','), strings.next()?.ok()?.into()));
        rest = &quoted[strings.byte_offset()..];
    }
    let value = Value::from(value.parse::<f64>().ok()?);
    (value != Null).then(|| object! { Name: name, Value: value, Labels: object_of(labels) })
}

#[cfg(test)]
mod tests {
    #[test]
    fn samples_become_gauges_with_their_labels() {
        let gauges = "# TYPE a gauge\na{b=\"c, \\\"d=\",e=\"f\"} 2\ng NaN\nh 0.5".lines();
        assert_eq!(
            gauges
                .filter_map(super::gauge)
                .collect::<serde_json::Value>()
                .to_string(),
            r#"[{"Name":"a","Value":2.0,"Labels":{"b":"c, \"d=","e":"f"}},{"Name":"h","Value":0.5,"Labels":{}}]"#
        );
    }
}
