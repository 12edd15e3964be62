//! The leader's answers to other nodes. An untrusted one gets only what concerns its own allocations.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_failover::{Heartbeat, HeartbeatLeader, HeartbeatSender, LeaseOffer, answer_heartbeat};
use revoada_jobs_api::{JobsCluster as _, WorkFailure, reader_with_host_options, survey_host_paths};
use revoada_net::http_body::read_within;
use revoada_rpc::{NodeStanding, RequestSource};
use revoada_scheduler::{
    Allocation, AllocationState, DesiredStatus, JobNamespace, JobRecord, JobRegistration, JobStatus, JobVariable,
    NamespacedName, NodeFingerprint, WorkCommand, WorkId, WorkNode, WorkRefused, WorkState,
};
use tokio::sync::watch;

use super::network::NodeNetworkStream;
use super::term::TermState;
use super::{DEPOSED_HEADER, LeadingTerm, reports};
use crate::assignment::StreamedAssignment;
use crate::caller::ForwardedCaller;
use crate::limits::{
    HEARTBEAT_FULL_BYTES, HEARTBEAT_WAIT_MAX, ID_BYTES_MAX, REQUEST_BYTES_MAX, UNTRUSTED_HEARTBEAT_BYTES_MAX,
};
use crate::message::{ResourceJob, encode, nomad_refusal, not_leader, path, read_json, reroot};

/// Returns the allocation of the path `/v1/client/allocation/ID/connect`.
pub fn connected_allocation(path: &str) -> Option<WorkId> {
    let id = path.strip_prefix("/v1/client/allocation/")?.strip_suffix("/connect")?;
    id.parse().ok()
}

/// Returns the variable that holds the values of a resource's Secrets.
pub(super) fn secrets_of(job: &NamespacedName) -> NamespacedName {
    NamespacedName::new(&job.namespace, format!("nomad/jobs/{}", job.name))
}

fn invalid(error: &std::io::Error) -> WorkFailure {
    WorkRefused::Invalid(error.to_string()).into()
}

/// Returns true if a node may send the leader a request with this path. Only a trusted one speaks for users.
fn may_ask(standing: &NodeStanding, path: &str) -> bool {
    standing.trusted
        || matches!(path, path::HEARTBEAT | path::ASSIGNMENT | path::LOCATE)
        || path.starts_with(path::RELAY)
}

/// Returns the node of an allocation, if `asking` runs another one of its job and they find each other by name. On a
/// trusted node, the other one may have ended: a one-off command runs as a copy of it.
fn node_of_peer(state: &WorkState, asking: WorkId, allocation: Option<WorkId>) -> Result<WorkId, WorkFailure> {
    let is_trusted = state.get::<WorkNode>(&asking).is_some_and(|node| node.trusted);
    let target = allocation.and_then(|id| state.get::<Allocation>(&id)).filter(|target| {
        let version = state.version_of(target);
        let mut own = state.allocations_of_node(asking);
        target.desired == DesiredStatus::Run
            && version.is_some_and(|version| version.job.is_from_compose())
            && own.any(|own| {
                (&own.job, own.job_create_index) == (&target.job, target.job_create_index)
                    && (is_trusted || !own.state.status.is_terminal() && share_a_network(state, own, target))
            })
    });
    let unknown = || {
        WorkRefused::NotFound(
            "the allocation is not running, or no allocation on this node may connect to it".to_owned(),
        )
    };
    Ok(target.ok_or_else(unknown)?.node)
}

/// Returns true if two allocations of one job have a network in common.
fn share_a_network(state: &WorkState, one: &Allocation, other: &Allocation) -> bool {
    let [own, others] = [one, other].map(|allocation| {
        let job = state.version_of(allocation).map(|version| &version.job);
        job.and_then(|job| Some(job.networks_of(job.group(&allocation.group)?)))
            .unwrap_or_default()
    });
    own.iter().any(|own| others.iter().any(|other| other.name == own.name))
}

impl LeadingTerm {
    /// Answers the request of a node of the cluster.
    pub async fn answer(&self, peer: NodeId, standing: NodeStanding, request: Request) -> Response {
        let (term, node) = (&self.state, WorkId::of_bytes(peer.as_bytes()));
        let uri = request.uri().clone();
        let answered = match uri.path() {
            other if !may_ask(&standing, other) => return StatusCode::FORBIDDEN.into_response(),
            path::HEARTBEAT => term.heartbeat(peer, standing, request).await,
            path::ASSIGNMENT => term.assignment(peer, &standing).await,
            path::LOCATE => term.locate(node, &standing, request.into_body()).await,
            path::IMAGES => term.images(request.into_body()).await,
            path::HAS_VOLUME => term.has_volume(request.into_body()).await,
            path::RESOURCE => term.run_resource(request.into_body()).await,
            path::RESOURCE_TRIAL => term.try_resource(request.into_body()).await,
            path::SECRET => term.change_secret(request.into_body()).await,
            path::SERVICES => term.put_services(request.into_body()).await,
            path::INGRESS => crate::ingress_submission::IngressSubmission::answer(&**term, request.into_body()).await,
            other if other.starts_with(path::RELAY) => term.relay(node, request).await,
            other if other.starts_with(path::API) => return self.answer_user(request).await,
            _ => return StatusCode::FORBIDDEN.into_response(),
        };
        answered.unwrap_or_else(|failure| match failure {
            WorkFailure::Unavailable(_) => not_leader(None),
            WorkFailure::OutcomeUnknown => nomad_refusal(ErrorKind::OutcomeUnknown, &failure.to_string()),
            WorkFailure::Refused(_) | WorkFailure::NotStored(_) => {
                nomad_refusal(ErrorKind::Invalid, &failure.to_string())
            }
        })
    }

    async fn answer_user(&self, mut request: Request) -> Response {
        *request.uri_mut() = reroot(request.uri(), path::API, "");
        let mut response = match ForwardedCaller::take(request.headers_mut(), &self.state.settings.access).await {
            Ok(caller) => Box::pin(self.api.answer(caller, request)).await,
            Err(error) => nomad_refusal(error.kind(), &error.to_string()),
        };
        if response.status().is_server_error() && !self.is_current() {
            response
                .headers_mut()
                .insert(DEPOSED_HEADER, HeaderValue::from_static("true"));
        }
        response
    }
}

impl HeartbeatLeader for TermState {
    type Error = WorkFailure;

    fn offer(&self) -> LeaseOffer {
        LeaseOffer {
            epoch: self.storage.epoch,
            interval: self.heartbeats().interval,
            timing: self.timing,
            is_after_restore: self.restored.is_some(),
        }
    }

    fn state(&self) -> Arc<WorkState> {
        self.committed()
    }

    async fn store(&self, command: WorkCommand) -> Result<bool, WorkFailure> {
        match self.batches.unless_long(self.execute(command)).await {
            None | Some(Err(WorkFailure::NotStored(_))) => Ok(false),
            Some(result) => result.map(|_| true),
        }
    }

    async fn confirm_term(&self) -> Result<(), WorkFailure> {
        Ok(self.confirm().await?)
    }

    fn bound_states(&self, sender: &HeartbeatSender, states: &mut BTreeMap<WorkId, AllocationState>) {
        if !sender.trusted {
            reports::bound_states(&self.committed(), sender.node, states);
        }
    }
}

impl TermState {
    async fn heartbeat(&self, key: NodeId, standing: NodeStanding, request: Request) -> Result<Response, WorkFailure> {
        let (node, is_trusted) = (WorkId::of_bytes(key.as_bytes()), standing.trusted);
        let source = request.extensions().get::<RequestSource>().copied();
        // Before any wait, which is no silence of the node. A lease counts from the sending, which is earlier still.
        self.monitor.lock().heard(node, self.began.elapsed());
        self.keys.lock().insert(node, key);
        let (mut turn, bytes_max) = match standing.trusted {
            true => (None, REQUEST_BYTES_MAX),
            false => (Some(self.untrusted.turn(node).await), UNTRUSTED_HEARTBEAT_BYTES_MAX),
        };
        let body = read_within(request.into_body(), bytes_max, HEARTBEAT_WAIT_MAX).await;
        if let Some(turn) = &mut turn {
            turn.charge(body.as_ref().map_or(bytes_max, |body| body.len()));
        }
        let heartbeat = body
            .map_err(std::io::Error::from)
            .and_then(|body| Ok(serde_json::from_slice(&body)?));
        let mut heartbeat: Heartbeat = heartbeat.map_err(|error| invalid(&error))?;
        if let Some(RequestSource(source)) = source.filter(|_| !is_trusted) {
            heartbeat.fingerprint = self.checked_fingerprint(node, heartbeat.fingerprint, source);
        }
        let NodeStanding { name, trusted, .. } = standing;
        let answer = answer_heartbeat(self, HeartbeatSender { node, name, trusted }, heartbeat).await?;
        Ok(encode(&answer).into_response())
    }

    /// Returns the description of an untrusted node that counts; none if the known one stays. The known address is checked too,
    /// because its rightful node may have registered later.
    fn checked_fingerprint(
        &self,
        node: WorkId,
        sent: Option<NodeFingerprint>,
        source: IpAddr,
    ) -> Option<NodeFingerprint> {
        let state = self.committed();
        let checked = |machine: &NodeFingerprint| reports::checked_address(&state, node, &machine.address, source);
        let corrected = || {
            let known = &state.get::<WorkNode>(&node)?.fingerprint;
            (checked(known) != known.address).then(|| known.clone())
        };
        let mut machine = sent.or_else(corrected)?;
        machine.address = checked(&machine);
        reports::bound_fingerprint(&mut machine);
        Some(machine)
    }

    /// Opens the stream of a node's assignment, which replaces its former one.
    async fn assignment(&self, key: NodeId, standing: &NodeStanding) -> Result<Response, WorkFailure> {
        let node = WorkId::of_bytes(key.as_bytes());
        if !standing.trusted {
            self.untrusted.turn(node).await.charge(HEARTBEAT_FULL_BYTES);
        }
        // A former leader would send an older assignment than the node has.
        self.confirm().await?;
        let (wake, mut woken) = watch::channel(());
        woken.mark_changed();
        self.assignments.lock().insert(node, wake);
        let network = NodeNetworkStream::new(self, key);
        let start = (woken, self.states.clone(), StreamedAssignment::default(), network);
        let items = futures::stream::unfold(start, move |(mut woken, states, mut sent, mut network)| async move {
            loop {
                let assignment = tokio::select! {
                    biased;
                    woke = woken.changed() => {
                        woke.ok()?;
                        let state = states.borrow().clone();
                        sent.write(state.assignment(node))
                    }
                    changed = network.changed() => changed.ok().map(|()| None)?,
                };
                // The network is read later and sent earlier, so it has each allocation that the node has.
                let items: Vec<_> = network.next_item().into_iter().chain(assignment).collect();
                if !items.is_empty() {
                    return Some((Ok::<_, Infallible>(items.concat()), (woken, states, sent, network)));
                }
            }
        });
        Ok(Body::from_stream(items).into_response())
    }

    /// Returns the node of an allocation to which `asking` may connect through the TCP proxy. A trusted node may connect to
    /// any, for its ingress and its node ports.
    fn node_of_target(&self, asking: WorkId, allocation: Option<WorkId>) -> Result<WorkId, WorkFailure> {
        let (state, network) = (self.committed(), self.network.borrow().clone());
        let is_trusted = state.get::<WorkNode>(&asking).is_some_and(|node| node.trusted);
        let reached = allocation.filter(|id| is_trusted || network.is_reached_from(asking, *id));
        match reached.and_then(|id| network.endpoint(id)) {
            Some(endpoint) => Ok(endpoint.node),
            None => node_of_peer(&state, asking, allocation),
        }
    }

    async fn locate(&self, node: WorkId, standing: &NodeStanding, body: Body) -> Result<Response, WorkFailure> {
        let id = read_within(body, ID_BYTES_MAX, HEARTBEAT_WAIT_MAX)
            .await
            .unwrap_or_default();
        let target = self.node_of_target(node, serde_json::from_slice(&id).ok())?;
        let is_trusted = |key: &NodeId| self.roster.standing(key).is_some_and(|target| target.trusted);
        let direct = self
            .key_of(target)
            .filter(|key| target == node || standing.trusted && is_trusted(key));
        Ok(encode(&direct).into_response())
    }

    async fn relay(&self, node: WorkId, mut request: Request) -> Result<Response, WorkFailure> {
        *request.uri_mut() = reroot(request.uri(), path::RELAY, "");
        let target = self.node_of_target(node, connected_allocation(request.uri().path()))?;
        self.ask_agent(target, request).await.map_err(|error| invalid(&error))
    }

    async fn run_resource(&self, body: Body) -> Result<Response, WorkFailure> {
        let request: ResourceJob = read_json(body).await.map_err(|error| invalid(&error))?;
        let mut is_changed = false;
        for command in self.commands_for_resource(request).await? {
            let outcome = self.execute(command).await?;
            // The last command decides: it registers the job.
            is_changed = outcome.job_modify_index == outcome.index;
        }
        Ok(encode(&is_changed).into_response())
    }

    /// Returns the commands that store the secrets and the job of a resource; none if a newer revision runs.
    pub(super) async fn commands_for_resource(&self, request: ResourceJob) -> Result<Vec<WorkCommand>, WorkFailure> {
        let ResourceJob {
            job,
            secrets,
            resource,
            author,
            has_host_access,
        } = request;
        let (state, key) = (self.newest().await?, job.key());
        let record = state.get::<JobRecord>(&key);
        let has_finished = resource.kind == "Job" && record.is_some_and(|record| record.status == JobStatus::Dead);
        // Only a changed file runs a finished Job again, and not a push of its image.
        let job = match state.newest_version(&key).filter(|newest| has_finished && !newest.stop) {
            Some(newest) if crate::image_digests::differs_only_in_builds(&job, &newest.job).await => newest.job.clone(),
            _ => self.with_image_digests(job).await?,
        };
        match state
            .get::<JobRecord>(&key)
            .map(|known| (&known.resource, known.status))
        {
            Some((None, JobStatus::Pending | JobStatus::Running)) => {
                let why = format!(
                    "another job has the name {:?}: stop it, or rename the resource",
                    key.name
                );
                return Err(WorkRefused::Conflict(why).into());
            }
            Some((Some(known), _)) if known.revision > resource.revision => return Ok(Vec::new()),
            _ => {}
        }
        let (variable, mut commands) = (secrets_of(&key), Vec::new());
        if !secrets.is_empty()
            && state
                .get::<JobVariable>(&variable)
                .is_none_or(|known| known.items != secrets)
        {
            // The allocations of earlier versions render the new values, too.
            if !has_host_access && let Some(reader) = reader_with_host_options(&state, &variable) {
                let why = format!(
                    "the job {:?} accesses the host ({}) and would read the new secrets, and {author:?} has no host \
                     access: delete the resource first",
                    reader.job.name,
                    reader.options.join("; ")
                );
                return Err(WorkRefused::Conflict(why).into());
            }
            if state.get::<JobNamespace>(&key.namespace).is_none() {
                let namespace = JobNamespace {
                    name: key.namespace,
                    ..JobNamespace::default()
                };
                commands.push(WorkCommand::PutNamespace(namespace));
            }
            commands.push(WorkCommand::PutVariable {
                key: variable,
                items: secrets,
                check_index: None,
            });
        }
        let host_paths = Some(survey_host_paths(self, &job).await);
        let registration = JobRegistration {
            job,
            host_paths,
            resource: Some(resource),
            author,
            create_namespace: true,
            ..JobRegistration::default()
        };
        commands.push(WorkCommand::Register(registration));
        Ok(commands)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{cluster, register};
    use super::*;

    #[test]
    fn an_untrusted_node_speaks_for_no_user() {
        let standing = NodeStanding {
            name: "n1".to_owned(),
            trusted: false,
            cordoned: false,
        };
        for path in [
            path::RESOURCE,
            path::API,
            "/api/v1/vars",
            "/heartbeat/../api/v1/vars",
            "/",
        ] {
            assert!(!may_ask(&standing, path), "{path}");
        }
        assert!(may_ask(&standing, path::HEARTBEAT));
    }

    #[test]
    fn the_leader_relays_nothing_but_connections() {
        let id = WorkId(7);
        let relayed = |path: String| {
            let uri = format!("{}{path}", path::RELAY).parse().unwrap();
            connected_allocation(reroot(&uri, path::RELAY, "").path())
        };
        assert_eq!(relayed(format!("/v1/client/allocation/{id}/connect?port=80")), Some(id));
        for rest in ["exec", "exec?to=/connect", "exec/../connect", "connect/../exec"] {
            assert_eq!(relayed(format!("/v1/client/allocation/{id}/{rest}")), None, "{rest}");
        }
    }

    #[test]
    fn an_untrusted_node_reaches_no_service_of_its_project_in_another_network() {
        let (mut state, mut command) = (cluster(2), register("shop", 1, "n1 n2", true));
        if let WorkCommand::Register(registration) = &mut command {
            let mut job = registration.job.to_value();
            job["TaskGroups"][1]["Connectivity"] = serde_json::json!({"Networks": [{"Name": "back"}]});
            registration.job = revoada_scheduler::JobDocument::parse(job).unwrap();
        }
        for command in [WorkCommand::Volume(revoada_scheduler::VolumeCommand::Enable), command] {
            state.execute(command, 1).unwrap();
        }
        state.settle(1);
        let target = state.allocations_of_node(WorkId(2)).next().unwrap().id;
        let is_reached = |from| node_of_peer(&state, WorkId(from), Some(target)).is_ok();
        assert_eq!([1, 2].map(is_reached), [false, true]);
    }

    #[test]
    fn a_node_reaches_only_the_allocations_of_its_own_jobs_whose_groups_have_names() {
        let mut state = cluster(3);
        for job in [
            ("named", "n1 n2", true),
            ("plain", "n1 n2", false),
            ("other", "n2 n3", true),
        ] {
            state.execute(register(job.0, 1, job.1, job.2), 1).unwrap();
        }
        state.settle(1);
        let reached = |state: &WorkState| -> Vec<String> {
            let is_reached = |one: &&Arc<Allocation>| node_of_peer(state, WorkId(1), Some(one.id)).is_ok();
            state
                .allocations_of_node(WorkId(2))
                .filter(is_reached)
                .map(|one| one.name())
                .collect()
        };
        assert_eq!(state.allocations_of_node(WorkId(2)).count(), 3);
        assert_eq!(reached(&state), ["named.n2[0]"]);
        // A job of the same name is another job, whatever the node still claims to run.
        let purge = WorkCommand::Deregister {
            job: NamespacedName::new("default", "named"),
            purge: true,
            no_shutdown_delay: false,
            author: String::new(),
        };
        for command in [purge, register("named", 1, "n2 n3", true)] {
            state.execute(command, 1).unwrap();
            state.settle(1);
        }
        assert_eq!(reached(&state), [""; 0]);
    }
}
