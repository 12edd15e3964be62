//! Health checks for probes: `/health`, `/livez` and `/readyz` over HTTP, `grpc.health.v1.Health` over gRPC.
//!
//! The rules are etcd's (`server/etcdserver/api/etcdhttp/health.go`). Liveness covers this member alone: otherwise a
//! supervisor that restarts members with a failed probe would restart all of them while there is no quorum. Readiness
//! covers the group.

use std::pin::Pin;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use futures::stream::{self, Stream, StreamExt};
use revoada_etcd_proto::healthpb::health_check_response::ServingStatus;
use revoada_etcd_proto::healthpb::health_server::Health;
use revoada_etcd_proto::healthpb::{HealthCheckRequest, HealthCheckResponse};
use revoada_store::Consistency;
use serde_json::json;
use tonic::{Request, Status};

use crate::alarm::AlarmKind;
use crate::{EtcdFace, refusal};

/// A check that a probe can request by its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeCheck {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const LIVE: &[ProbeCheck] = &[ProbeCheck::SerializableRead];
const READY: &[ProbeCheck] = &[
    ProbeCheck::DataCorruption,
    ProbeCheck::SerializableRead,
    ProbeCheck::LinearizableRead,
    ProbeCheck::NonLearner,
];

/// The query parameters of a request, in order.
type ProbeParameters = Query<Vec<(String, String)>>;

pub(super) fn router() -> Router<Arc<EtcdFace>> {
    let mut router = Router::new().route("/health", get(health));
    for (path, checks) in [("/livez", LIVE), ("/readyz", READY)] {
        let all = move |State(face): State<Arc<EtcdFace>>, asked: ProbeParameters| async move {
            let wanted = |check: &&ProbeCheck| !excludes(&asked, check.name());
            let checks: Vec<_> = checks.iter().filter(wanted).copied().collect();
            face.probed(&checks, &asked).await
        };
        router = router.route(path, get(all));
        for check in checks {
            let one = move |State(face): State<Arc<EtcdFace>>, asked: ProbeParameters| async move {
                face.probed(std::slice::from_ref(check), &asked).await
            };
            router = router.route(&format!("{path}/{}", check.name()), get(one));
        }
    }
    router
}

fn excludes(asked: &ProbeParameters, what: &str) -> bool {
    asked.iter().any(|(name, value)| name == "exclude" && value == what)
}

/// Returns the health of the group as this member sees it, or with `?serializable=true` only its own.
async fn health(State(face): State<Arc<EtcdFace>>, asked: ProbeParameters) -> Response {
    let flag = asked.iter().find(|(name, _)| name == "serializable");
    let consistency = super::kv::consistency(flag.is_some_and(|(_, value)| value == "true"));
    match face.ill(&asked, consistency).await {
        None => Json(json!({"health": "true", "reason": ""})).into_response(),
        Some(reason) => {
            tracing::warn!(reason, "a health check of this member failed");
            let body = Json(json!({"health": "false", "reason": reason}));
            (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
        }
    }
}

impl ProbeCheck {
    const fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn passes(self, face: &EtcdFace) -> Result<(), String> {
        let message_of = |status: Status| status.message().to_owned();
        match self {
            Self::DataCorruption if face.alarms().map_err(message_of)?.any(AlarmKind::Corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Self::SerializableRead => face.can_read(Consistency::Stale).await.map_err(message_of),
            Self::LinearizableRead => face.can_read(Consistency::Linearizable).await.map_err(message_of),
            Self::NonLearner if face.group.is_asked_learner() => Err("not supported for learner".to_owned()),
            Self::DataCorruption | Self::NonLearner => Ok(()),
        }
    }
}

impl EtcdFace {
    /// Returns the reason why this member is unhealthy, if it is.
    async fn ill(&self, asked: &ProbeParameters, consistency: Consistency) -> Option<String> {
        let alarms = match self.alarms() {
            Ok(alarms) => alarms,
            Err(status) => return Some(status.message().to_owned()),
        };
        let raised = [AlarmKind::NoSpace, AlarmKind::Corrupt]
            .into_iter()
            .filter(|kind| alarms.any(*kind));
        if let Some(kind) = raised.map(AlarmKind::name).find(|name| !excludes(asked, name)) {
            return Some(format!("ALARM {kind}"));
        }
        if consistency == Consistency::Linearizable && self.group.standing().leader.is_none() {
            return Some("RAFT NO LEADER".to_owned());
        }
        let read = self.can_read(consistency).await;
        read.err().map(|status| format!("RANGE ERROR:{}", status.message()))
    }

    async fn can_read(&self, consistency: Consistency) -> Result<(), Status> {
        // Without a leader the read cannot be confirmed, and a probe should not wait for the timeout.
        if consistency == Consistency::Linearizable && self.group.standing().leader.is_none() {
            return Err(refusal::NO_LEADER.into());
        }
        self.view(consistency).await.map(drop)
    }

    /// Answers a probe, with the result of each check if one failed or the probe asks for them.
    async fn probed(&self, checks: &[ProbeCheck], asked: &ProbeParameters) -> Response {
        let (mut found, mut fails) = (String::new(), false);
        for check in checks {
            let name = check.name();
            match check.passes(self).await {
                Ok(()) => found += &format!("[+]{name} ok\n"),
                Err(why) => {
                    fails = true;
                    found += &format!("[-]{name} failed: {why}\n");
                }
            }
        }
        if fails {
            tracing::warn!(found, "a health check of this member failed");
            return (StatusCode::SERVICE_UNAVAILABLE, found).into_response();
        }
        if !asked.iter().any(|(name, _)| name == "verbose") {
            found.clear();
        }
        (found + "ok\n").into_response()
    }
}

/// The only service with a health is the whole server, which is serving as long as it answers, as in etcd.
#[tonic::async_trait]
impl Health for EtcdFace {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<HealthCheckResponse>, Status> {
        if !request.get_ref().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(tonic::Response::new(serving(ServingStatus::Serving)))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// Sends the status once, because it does not change, and ends when this member stops.
    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<tonic::Response<Self::WatchStream>, Status> {
        let status = match request.get_ref().service.as_str() {
            "" => ServingStatus::Serving,
            _ => ServingStatus::ServiceUnknown,
        };
        let responses = stream::iter([Ok(serving(status))]).chain(stream::pending());
        let ended = stream::once(async { Err(refusal::STOPPED.into()) });
        Ok(tonic::Response::new(Box::pin(
            responses.take_until(self.stopping()).chain(ended),
        )))
    }
}

fn serving(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status as i32 }
}
