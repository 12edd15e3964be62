//! Dispatches the calls of all gRPC services except KV, Lease and Watch.
//!
//! All methods share one codec, which hides the types of their messages from tonic. That costs one more copy of each
//! response. Rejected: the generated servers, which compile tonic's server again for each method.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::{Router, http};
use bytes::BufMut as _;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use prost::Message;
use revoada_etcd_proto::etcdserverpb::auth_server::Auth;
use revoada_etcd_proto::etcdserverpb::cluster_server::Cluster;
use revoada_etcd_proto::etcdserverpb::maintenance_server::Maintenance;
use revoada_etcd_proto::healthpb::health_server::Health;
use revoada_etcd_proto::v3electionpb::election_server::Election;
use revoada_etcd_proto::v3lockpb::lock_server::Lock;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::{Grpc, ServerStreamingService};
use tonic::{Request, Response, Status};
use tower::util::MapRequest;
use tower::{Layer as _, Service};

use crate::EtcdFace;
use crate::call_layer::EtcdCallLayer;

/// Finds a method of one service by its name.
type FindMethod = fn(&str) -> Option<DecodeCall>;
/// Decodes the request of one method.
type DecodeCall = fn(&mut DecodeBuf<'_>) -> Result<DecodedCall, Status>;
/// The implementation of a method.
type MethodHandler<Q, A> = for<'a> fn(&'a EtcdFace, Request<Q>) -> BoxFuture<'a, Result<Response<A>, Status>>;
type MethodResponses<A> = BoxStream<'static, Result<A, Status>>;
/// A running call with its encoded responses. On the wire, a single response is a stream of one.
type DispatchedCall = BoxFuture<'static, Result<Response<MethodResponses<Vec<u8>>>, Status>>;
type StartCall = dyn FnOnce(Arc<EtcdFace>, Request<()>) -> DispatchedCall + Send;

/// A decoded message with its handler.
struct DecodedCall(Box<StartCall>);

const SERVICES: [(&str, FindMethod); 6] = [
    ("etcdserverpb.Cluster", cluster),
    ("etcdserverpb.Maintenance", maintenance),
    ("etcdserverpb.Auth", auth),
    ("v3lockpb.Lock", lock),
    ("v3electionpb.Election", election),
    ("grpc.health.v1.Health", health),
];

fn cluster(method: &str) -> Option<DecodeCall> {
    let decode: DecodeCall = match method {
        "MemberAdd" => |buf| unary(buf, |face, request| Cluster::member_add(face, request)),
        "MemberRemove" => |buf| unary(buf, |face, request| Cluster::member_remove(face, request)),
        "MemberUpdate" => |buf| unary(buf, |face, request| Cluster::member_update(face, request)),
        "MemberList" => |buf| unary(buf, |face, request| Cluster::member_list(face, request)),
        "MemberPromote" => |buf| unary(buf, |face, request| Cluster::member_promote(face, request)),
        _ => return None,
    };
    Some(decode)
}

fn maintenance(method: &str) -> Option<DecodeCall> {
    let decode: DecodeCall = match method {
        "Alarm" => |buf| unary(buf, |face, request| Maintenance::alarm(face, request)),
        "Status" => |buf| unary(buf, |face, request| Maintenance::status(face, request)),
        "Defragment" => |buf| unary(buf, |face, request| Maintenance::defragment(face, request)),
        "Hash" => |buf| unary(buf, |face, request| Maintenance::hash(face, request)),
        "HashKV" => |buf| unary(buf, |face, request| Maintenance::hash_kv(face, request)),
        "Snapshot" => |buf| streaming(buf, |face, request| Maintenance::snapshot(face, request)),
        "MoveLeader" => |buf| unary(buf, |face, request| Maintenance::move_leader(face, request)),
        "Downgrade" => |buf| unary(buf, |face, request| Maintenance::downgrade(face, request)),
        _ => return None,
    };
    Some(decode)
}

fn auth(method: &str) -> Option<DecodeCall> {
    let decode: DecodeCall = match method {
        "AuthEnable" => |buf| unary(buf, |face, request| Auth::auth_enable(face, request)),
        "AuthDisable" => |buf| unary(buf, |face, request| Auth::auth_disable(face, request)),
        "AuthStatus" => |buf| unary(buf, |face, request| Auth::auth_status(face, request)),
        "Authenticate" => |buf| unary(buf, |face, request| Auth::authenticate(face, request)),
        "UserAdd" => |buf| unary(buf, |face, request| Auth::user_add(face, request)),
        "UserGet" => |buf| unary(buf, |face, request| Auth::user_get(face, request)),
        "UserList" => |buf| unary(buf, |face, request| Auth::user_list(face, request)),
        "UserDelete" => |buf| unary(buf, |face, request| Auth::user_delete(face, request)),
        "UserChangePassword" => |buf| unary(buf, |face, request| Auth::user_change_password(face, request)),
        "UserGrantRole" => |buf| unary(buf, |face, request| Auth::user_grant_role(face, request)),
        "UserRevokeRole" => |buf| unary(buf, |face, request| Auth::user_revoke_role(face, request)),
        "RoleAdd" => |buf| unary(buf, |face, request| Auth::role_add(face, request)),
        "RoleGet" => |buf| unary(buf, |face, request| Auth::role_get(face, request)),
        "RoleList" => |buf| unary(buf, |face, request| Auth::role_list(face, request)),
        "RoleDelete" => |buf| unary(buf, |face, request| Auth::role_delete(face, request)),
        "RoleGrantPermission" => |buf| unary(buf, |face, request| Auth::role_grant_permission(face, request)),
        "RoleRevokePermission" => |buf| unary(buf, |face, request| Auth::role_revoke_permission(face, request)),
        _ => return None,
    };
    Some(decode)
}

fn lock(method: &str) -> Option<DecodeCall> {
    let decode: DecodeCall = match method {
        "Lock" => |buf| unary(buf, |face, request| Lock::lock(face, request)),
        "Unlock" => |buf| unary(buf, |face, request| Lock::unlock(face, request)),
        _ => return None,
    };
    Some(decode)
}

fn election(method: &str) -> Option<DecodeCall> {
    let decode: DecodeCall = match method {
        "Campaign" => |buf| unary(buf, |face, request| Election::campaign(face, request)),
        "Proclaim" => |buf| unary(buf, |face, request| Election::proclaim(face, request)),
        "Leader" => |buf| unary(buf, |face, request| Election::leader(face, request)),
        "Observe" => |buf| streaming(buf, |face, request| Election::observe(face, request)),
        "Resign" => |buf| unary(buf, |face, request| Election::resign(face, request)),
        _ => return None,
    };
    Some(decode)
}

fn health(method: &str) -> Option<DecodeCall> {
    let decode: DecodeCall = match method {
        "Check" => |buf| unary(buf, |face, request| Health::check(face, request)),
        "Watch" => |buf| streaming(buf, |face, request| Health::watch(face, request)),
        _ => return None,
    };
    Some(decode)
}

/// Decodes a call that has one response.
fn unary<Q, A>(buf: &mut DecodeBuf<'_>, handler: MethodHandler<Q, A>) -> Result<DecodedCall, Status>
where
    Q: Message + Default + 'static,
    A: Message + 'static,
{
    decode_call(buf, handler, |answer: A| {
        stream::iter(Some(Ok::<_, Status>(answer.encode_to_vec()))).boxed()
    })
}

/// Decodes a call that has a stream of responses.
fn streaming<Q, A>(
    buf: &mut DecodeBuf<'_>,
    handler: MethodHandler<Q, MethodResponses<A>>,
) -> Result<DecodedCall, Status>
where
    Q: Message + Default + 'static,
    A: Message + 'static,
{
    decode_call(buf, handler, |answers: MethodResponses<A>| {
        answers
            .map(|answer| answer.map(|answer| answer.encode_to_vec()))
            .boxed()
    })
}

fn decode_call<Q: Message + Default + 'static, A: Send + 'static>(
    buf: &mut DecodeBuf<'_>,
    handler: MethodHandler<Q, A>,
    encode: fn(A) -> MethodResponses<Vec<u8>>,
) -> Result<DecodedCall, Status> {
    let message = Q::decode(buf).map_err(|error| Status::internal(error.to_string()))?;
    let start = move |face: Arc<EtcdFace>, request: Request<()>| -> DispatchedCall {
        let (metadata, extensions, ()) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, message);
        Box::pin(async move {
            let response = handler(&face, request).await?;
            Ok(response.map(encode))
        })
    };
    Ok(DecodedCall(Box::new(start)))
}

/// Adds the routes of the services to `router`.
pub(super) fn add_services(mut router: Router, face: &Arc<EtcdFace>) -> Router {
    for (name, find) in SERVICES {
        let service = EtcdCallLayer(face.clone()).layer(DispatchService {
            face: face.clone(),
            find,
        });
        let service = MapRequest::new(service, |request: axum::extract::Request| request.map(Body::new));
        router = router.route_service(&format!("/{name}/{{*rest}}"), service);
    }
    router
}

/// One gRPC service.
#[derive(Clone)]
struct DispatchService {
    face: Arc<EtcdFace>,
    find: FindMethod,
}

impl Service<http::Request<Body>> for DispatchService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let method = request.uri().path().splitn(3, '/').nth(2);
        let codec = method.and_then(self.find).map(DispatchCodec);
        let starter = CallStarter(self.face.clone());
        Box::pin(async move {
            let Some(codec) = codec else {
                return Ok(Status::unimplemented("").into_http());
            };
            Ok(Grpc::new(codec).server_streaming(starter, request).await)
        })
    }
}

/// Starts a call when tonic has read its whole request.
struct CallStarter(Arc<EtcdFace>);

impl ServerStreamingService<DecodedCall> for CallStarter {
    type Response = Vec<u8>;
    type ResponseStream = MethodResponses<Vec<u8>>;
    type Future = DispatchedCall;

    fn call(&mut self, request: Request<DecodedCall>) -> DispatchedCall {
        let (metadata, extensions, DecodedCall(start)) = request.into_parts();
        start(self.0.clone(), Request::from_parts(metadata, extensions, ()))
    }
}

/// The codec of one method.
#[derive(Clone, Copy)]
struct DispatchCodec(DecodeCall);

impl Codec for DispatchCodec {
    type Encode = Vec<u8>;
    type Decode = DecodedCall;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for DispatchCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buf.put_slice(&message);
        Ok(())
    }
}

impl Decoder for DispatchCodec {
    type Item = DecodedCall;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<DecodedCall>, Status> {
        (self.0)(buf).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use revoada_etcd_proto::schema::METHODS;

    use super::SERVICES;

    #[test]
    fn every_method_without_a_server_of_its_own_is_dispatched() {
        // `METHODS` lists the methods of the JSON gateway, which does not serve Health.
        let health = ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];
        for path in METHODS.iter().map(|method| method.path).chain(health) {
            let (service, name) = path[1..].split_once('/').unwrap();
            let has_server = ["etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Watch"].contains(&service);
            let is_dispatched = SERVICES
                .iter()
                .any(|(known, find)| *known == service && find(name).is_some());
            assert_ne!(is_dispatched, has_server, "{path}");
        }
    }
}
