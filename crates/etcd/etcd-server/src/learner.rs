//! The calls that a learner serves: its status, snapshots, and reads that may be stale. As in etcd it refuses all
//! others, because it may lack most writes, and clients then try another endpoint
//! (server/etcdserver/api/v3rpc/interceptor.go).

use axum::http::Request;
use tonic::Status;

use crate::{EtcdFace, http};

/// The calls that a learner serves. `Range` refuses linearizable reads itself.
const SERVED: [&str; 3] = [
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.KV/Range",
];

/// Returns the error for other calls, with etcd's code and text.
pub fn refusal() -> Status {
    Status::failed_precondition("etcdserver: rpc not supported for learner")
}

/// True if this member serves a request: a learner serves only some.
pub fn serves<B>(face: &EtcdFace, request: &Request<B>) -> bool {
    !face.group.is_asked_learner() || !http::is_grpc(request) || SERVED.contains(&request.uri().path())
}
