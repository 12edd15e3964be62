//! The way of one request: its checks, its route, the middlewares, and the replica.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode, Version};

use super::client::HttpClient;
use super::head::{Malformed, RequestHead, check_length};
use super::tunnel;
use crate::activity::RunningRequest;
use crate::body::RequestBody;
use crate::middleware::StepContext;
use crate::middleware::redirect::RequestOrigin;
use crate::path::lenient_reading;
use crate::reply::{self, Reply};
use crate::routing::{Route, Routing};
use crate::state::ProxyState;
use crate::table::HEALTH_PATH;
use crate::upstream::exchange::ExchangeError;

/// The path of a CA's challenges, before their token (RFC 8555, section 8.3).
const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// Answers a request.
pub fn answer(client: Arc<HttpClient>, request: Request<Incoming>) -> impl Future<Output = Result<Reply, Infallible>> {
    // Not in the future, because hyper reads the body before it polls that.
    let length = check_length(&request, &client);
    let running = client.activity.begin_request();
    client.keep_place();
    let mut request = request.map(|body| RequestBody::new(body, client.state.limits.stall, &running));
    async move {
        let (routing, version) = (client.state.routing(), request.version());
        let head = length.and_then(|()| RequestHead::prepare(&mut request, &client, &routing.trusted_proxies));
        let mut reply = match head {
            Err(reason) => unrouted(&routing, reply::bad_request(reason)),
            Ok(head) => match own_answer(&client.state, &routing, request.uri().path()) {
                Some(reply) => reply,
                None => match find_route(&routing, &head, client.is_tls, request.uri().path()) {
                    Ok(Some(route)) if request.method() != Method::CONNECT => {
                        follow(route, &client, &head, request, &running).await
                    }
                    Ok(_) => unrouted(&routing, not_found()),
                    Err(reason) => unrouted(&routing, reply::bad_request(reason)),
                },
            },
        };
        reply.body_mut().hold(running);
        // Closing an idle connection would race with its next request.
        let is_last = version != Version::HTTP_2 && client.state.is_closing.load(Relaxed);
        match is_last && reply.status() != StatusCode::SWITCHING_PROTOCOLS {
            true => Ok(reply::closing(reply)),
            false => Ok(reply),
        }
    }
}

fn not_found() -> Reply {
    reply::text(
        StatusCode::NOT_FOUND,
        "404 Not Found: no route has this host and path\n",
    )
}

fn unrouted(routing: &Routing, reply: Reply) -> Reply {
    routing.unrouted.count_request();
    routing.unrouted.count_response(reply.status());
    reply
}

/// Answers the paths that belong to the ingress itself.
fn own_answer(state: &ProxyState, routing: &Routing, path: &str) -> Option<Reply> {
    if path != HEALTH_PATH {
        let authorization = state.certificates.challenge(path.strip_prefix(CHALLENGE_PATH)?)?;
        return Some(reply::text(StatusCode::OK, authorization));
    }
    Some(if routing.is_draining {
        reply::text(StatusCode::SERVICE_UNAVAILABLE, "draining\n")
    } else if state.is_unattended.load(Relaxed) {
        reply::text(StatusCode::SERVICE_UNAVAILABLE, "the node does not run\n")
    } else {
        reply::text(StatusCode::OK, "ok\n")
    })
}

fn find_route<'a>(
    routing: &'a Routing,
    head: &RequestHead,
    is_tls: bool,
    path: &str,
) -> Result<Option<&'a Route>, Malformed> {
    let host = head.host_name();
    let secure = head.is_https.then(|| routing.https.host(&host));
    // Both count behind a trusted proxy that has ended the client's TLS.
    let plain = (!is_tls).then(|| routing.http.host(&host));
    let find = |path: &str| secure.into_iter().chain(plain).find_map(|paths| paths.find(path));
    let route = find(path);
    let other_reading = lenient_reading(path).map_err(|_| "the path contains `..`, or is malformed")?;
    if other_reading.is_some_and(|other| find(&other).map(Arc::as_ptr) != route.map(Arc::as_ptr)) {
        return Err("the path belongs to another route once it is decoded");
    }
    Ok(route.map(Arc::as_ref))
}

async fn follow(
    route: &Route,
    client: &Arc<HttpClient>,
    head: &RequestHead,
    mut request: Request<RequestBody>,
    running: &RunningRequest,
) -> Reply {
    route.counters.count_request();
    let context = StepContext {
        caller: &client.caller,
        passwords: &client.state.passwords,
        origin: RequestOrigin {
            is_https: head.is_https,
            authority: &head.authority,
        },
        client: head.client,
    };
    let (mut passed, mut early) = (0, None);
    for step in &route.steps {
        early = step.run(&mut request, &context).await;
        if early.is_some() {
            break;
        }
        passed += 1;
    }
    let mut reply = match (early, &route.service) {
        (Some(reply), _) => reply,
        (None, None) => reply::text(
            StatusCode::SERVICE_UNAVAILABLE,
            "503 Service Unavailable: this route has a setting that the ingress does not support\n",
        ),
        (None, Some(service)) => {
            let upgrade = head.is_upgrade.then(|| hyper::upgrade::on(&mut request));
            match (client.caller.exchange(service, request).await, upgrade) {
                (Ok(response), Some(upgrade)) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
                    tunnel::open(response, upgrade, client.clone(), running.clone())
                }
                (Ok(response), _) => reply::of_replica(response),
                (Err(error), _) => {
                    if matches!(error, ExchangeError::NoReplica(_) | ExchangeError::NoResponse) {
                        route.counters.count_failure();
                    }
                    reply::of_failure(error)
                }
            }
        }
    };
    for step in route.steps[..passed].iter().rev() {
        step.finish(&mut reply);
    }
    route.counters.count_response(reply.status());
    reply
}
