//! The upgrade from HTTP to the framed protocol.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use revoada_core::error::ErrorKind;
use revoada_core::limits::FRAME_CONNECTIONS_MAX;
use revoada_store::access::CallerApi;

use crate::frames::{Answer, Call, FramedCallHandler, serve};
use crate::message::FRAMES_PROTOCOL;
use crate::{Failure, NativeCaller, NativeFace, ResourceOperations};

/// Answers with status 101; then the connection uses frames until it ends.
pub async fn frames(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    mut request: Request,
) -> Result<Response, Failure> {
    let wanted = request
        .headers()
        .get(header::UPGRADE)
        .is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(FRAMES_PROTOCOL.as_bytes()));
    if !wanted {
        return Err(Failure::invalid(format!(
            "request the framed protocol with the header `upgrade: {FRAMES_PROTOCOL}`"
        )));
    }
    let Some(upgrade) = request.extensions_mut().remove::<hyper::upgrade::OnUpgrade>() else {
        return Err(Failure::new(
            ErrorKind::Unsupported,
            "this connection cannot be upgraded",
        ));
    };
    let Ok(place) = Arc::clone(&face.frame_connections).try_acquire_owned() else {
        let message = format!("this node already has {FRAME_CONNECTIONS_MAX} framed connections; close one first");
        return Err(Failure::new(ErrorKind::Exhausted, message));
    };
    let stopping = face.stopping();
    let calls = CallerCalls {
        resources: face.resources(&NativeCaller(caller.through(CallerApi::Frames))),
    };
    tokio::spawn(async move {
        match upgrade.await {
            Ok(connection) => {
                let closed = serve(TokioIo::new(connection), calls, stopping).await;
                tracing::debug!(?closed, "a framed connection ended");
            }
            Err(error) => tracing::debug!(%error, "a connection was not upgraded to frames"),
        }
        drop(place);
    });
    let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, FRAMES_PROTOCOL)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

/// The calls of one caller. Each is checked by the permissions of its moment.
struct CallerCalls {
    resources: ResourceOperations,
}

impl FramedCallHandler for CallerCalls {
    fn begin(&self, call: Call) -> BoxFuture<'static, Answer> {
        let resources = self.resources.clone();
        // A future for each kind of call, so that none is as large as the largest.
        match call {
            Call::Ping => std::future::ready(Answer::Pong).boxed(),
            Call::Apply(request) => async move { answer(resources.apply(request).await, Answer::Applied) }.boxed(),
            Call::Get(request) => async move { answer(resources.get(request).await, Answer::Got) }.boxed(),
            Call::Delete(request) => async move { answer(resources.delete(request).await, Answer::Deleted) }.boxed(),
            Call::List(request) => async move { answer(resources.list(request).await, Answer::Listed) }.boxed(),
        }
    }
}

fn answer<T>(result: Result<T, Failure>, succeeded: fn(T) -> Answer) -> Answer {
    result.map_or_else(Answer::Failed, succeeded)
}
