//! The Watch service: many watches on one stream.
//!
//! Each event is read once for all watches of a node ([`hub`]), matched against them ([`index`]), and encoded once for
//! all that want the same ([`encode`]). A stream takes items from its queue only when its client takes a response, so a
//! client that does not read costs a bounded queue, and after that only its position. A revision is always in one
//! response, unless the client accepts fragments (etcd: "atomic").
//!
//! The service is written by hand, because the generated one would encode the events again for each response.

mod encode;
mod hub;
mod index;
mod stream;

use std::convert::Infallible;
use std::future::Ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use revoada_core::limits::ETCD_ANSWER_BYTES_MAX;
use revoada_etcd_proto::etcdserverpb::WatchRequest;
use tonic::body::Body;
use tonic::codegen::{Body as HttpBody, Service, StdError, http};
use tonic::server::{Grpc, NamedService, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use super::EtcdFace;
use encode::{EncodedWatchResponse, WatchCodec};

pub(super) use hub::WatchHub;

/// A stream of responses.
type WatchResponses = Pin<Box<dyn futures::Stream<Item = Result<EncodedWatchResponse, Status>> + Send>>;

/// The service `Watch` of the etcd API.
#[derive(Clone)]
pub(super) struct WatchService(pub Arc<EtcdFace>);

impl NamedService for WatchService {
    const NAME: &'static str = "etcdserverpb.Watch";
}

/// The only method of the service.
struct WatchMethod(Arc<EtcdFace>);

impl StreamingService<WatchRequest> for WatchMethod {
    type Response = EncodedWatchResponse;
    type ResponseStream = WatchResponses;
    type Future = Ready<Result<Response<WatchResponses>, Status>>;

    fn call(&mut self, request: Request<Streaming<WatchRequest>>) -> Self::Future {
        std::future::ready(Ok(Response::new(stream::answers(&self.0, request))))
    }
}

impl<B> Service<http::Request<B>> for WatchService
where
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let face = self.0.clone();
        Box::pin(async move {
            if request.uri().path() != "/etcdserverpb.Watch/Watch" {
                return Ok(Status::unimplemented("").into_http());
            }
            let mut grpc = Grpc::new(WatchCodec)
                .max_decoding_message_size(face.message_bytes_max())
                .max_encoding_message_size(ETCD_ANSWER_BYTES_MAX);
            Ok(grpc.streaming(WatchMethod(face), request).await)
        })
    }
}
