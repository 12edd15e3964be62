//! Middleware around each gRPC service: it identifies the caller, counts the call, and refuses it if a learner does not
//! serve it, or if there is no leader and the client requires one.
//!
//! It wraps each service below the router, because a layer on the router would box the services again for each call.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::http::{Request, Response};
use futures::future::{Either, Ready, ready as at_once};
use pin_project_lite::pin_project;
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};

use crate::metrics::CountedCall;
use crate::{EtcdFace, learner, needs_leader, refusal};

/// Wraps a service in the middleware.
#[derive(Clone)]
pub(super) struct EtcdCallLayer(pub Arc<EtcdFace>);

impl<S> Layer<S> for EtcdCallLayer {
    type Service = EtcdCallService<S>;

    fn layer(&self, service: S) -> EtcdCallService<S> {
        EtcdCallService {
            face: self.0.clone(),
            service,
        }
    }
}

/// A service wrapped in the middleware.
#[derive(Clone)]
pub struct EtcdCallService<S> {
    face: Arc<EtcdFace>,
    service: S,
}

impl<S: Service<Request<Body>, Response = Response<Body>>> Service<Request<Body>> for EtcdCallService<S> {
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = EtcdCallFuture<S::Future, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        (self.face.introduce)(request.extensions_mut());
        EtcdCallFuture {
            begun: CountedCall::of(&self.face.calls, request.uri().path()),
            answer: match refusal_of(&self.face, &request) {
                None => Either::Right(self.service.call(request)),
                Some(refusal) => Either::Left(at_once(Ok(refusal.into_http()))),
            },
        }
    }
}

/// Returns the error for a request that this member refuses whatever it contains (etcd: `newUnaryInterceptor`,
/// `newStreamInterceptor`).
fn refusal_of(face: &EtcdFace, request: &Request<Body>) -> Option<Status> {
    if !learner::serves(face, request) {
        return Some(learner::refusal());
    }
    let lacks_leader = needs_leader(request.headers()) && face.group.standing().leader.is_none();
    lacks_leader.then(|| refusal::NO_LEADER.into())
}

pin_project! {
    /// A running call. If it is dropped it counts as cancelled.
    pub struct EtcdCallFuture<F, E> {
        begun: Option<CountedCall>,
        #[pin]
        answer: Either<Ready<Result<Response<Body>, E>>, F>,
    }
}

impl<F: Future<Output = Result<Response<Body>, E>>, E> Future for EtcdCallFuture<F, E> {
    type Output = Result<Response<Body>, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let response = ready!(this.answer.poll(context))?;
        Poll::Ready(Ok(match this.begun.take() {
            Some(begun) => begun.answered(refusal::in_gos_words(response)),
            None => response,
        }))
    }
}
