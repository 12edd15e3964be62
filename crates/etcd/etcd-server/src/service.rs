//! The etcd API as an HTTP service: gRPC, its JSON gateway, `/version`, `/health` and `/metrics`. Errors for unknown paths
//! have the format that the client expects.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::HttpBody;
use axum::http::{Request, Response};
use axum::routing::future::RouteFuture;
use axum::{BoxError, Router};
use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::{Either, MapOk};
use revoada_core::limits::ETCD_ANSWER_BYTES_MAX;
use revoada_etcd_proto::etcdserverpb::kv_server::KvServer;
use revoada_etcd_proto::etcdserverpb::lease_server::LeaseServer;
use tonic::body::Body;
use tonic::service::{LayerExt as _, Routes};
use tower::Service;

use crate::call_layer::{EtcdCallLayer, EtcdCallService};
use crate::watch::WatchService;
use crate::{EtcdFace, dispatch, gateway, http};

/// Path prefix of the KV calls.
const KV: &str = "/etcdserverpb.KV/";
/// Path prefix of the calls about leases.
const LEASE: &str = "/etcdserverpb.Lease/";

/// The HTTP service of the etcd API. It is always ready, and cheap to clone.
///
/// Calls about keys and leases, which are most of a cluster's requests, bypass the router, because routing costs as much
/// as a small read.
#[derive(Clone)]
pub struct EtcdApiService {
    kv: KvCallService,
    lease: EtcdCallService<LeaseServer<EtcdFace>>,
    rest: Router,
}

type KvCallService = EtcdCallService<KvServer<EtcdFace>>;
type DirectCall = <KvCallService as Service<Request<Body>>>::Future;
type EtcdHttpResponse = Response<axum::body::Body>;

impl EtcdFace {
    /// Builds the HTTP service of this API.
    pub fn service(self) -> EtcdApiService {
        let face = Arc::new(self);
        let call_layer = EtcdCallLayer(face.clone());
        let kv = KvServer::from_arc(face.clone())
            .max_decoding_message_size(face.message_bytes_max())
            .max_encoding_message_size(ETCD_ANSWER_BYTES_MAX);
        let lease = LeaseServer::from_arc(face.clone());
        let routes = Routes::new(call_layer.named_layer(WatchService(face.clone())));
        let gateway_bytes_max = face.options.json_gateway.then(|| face.message_bytes_max());
        let router = dispatch::add_services(routes.into_axum_router(), &face).merge(http::router(face));
        let mut service = EtcdApiService {
            kv: tower::Layer::layer(&call_layer, kv),
            lease: tower::Layer::layer(&call_layer, lease),
            // Replaces tonic's fallback, which answers unknown paths with status 200.
            rest: router.fallback(http::unknown),
        };
        if let Some(message_bytes_max) = gateway_bytes_max {
            let gateway = gateway::router(service.clone(), message_bytes_max);
            service.rest = service.rest.merge(gateway);
        }
        service
    }
}

/// These functions are not generic, so tonic's code behind them is compiled once, and not for each type of body.
impl EtcdApiService {
    #[inline(never)]
    fn call_kv(&mut self, request: Request<Body>) -> DirectCall {
        self.kv.call(request)
    }

    #[inline(never)]
    fn call_lease(&mut self, request: Request<Body>) -> DirectCall {
        self.lease.call(request)
    }
}

impl<B> Service<Request<B>> for EtcdApiService
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = EtcdHttpResponse;
    type Error = Infallible;
    type Future = Either<MapOk<DirectCall, fn(Response<Body>) -> EtcdHttpResponse>, RouteFuture<Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let answer = match request.uri().path() {
            path if path.starts_with(KV) => self.call_kv(request.map(Body::new)),
            path if path.starts_with(LEASE) => self.call_lease(request.map(Body::new)),
            _ => return Either::Right(self.rest.call(request)),
        };
        Either::Left(answer.map_ok(|answer| answer.map(axum::body::Body::new)))
    }
}
