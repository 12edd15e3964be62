//! Authentication by another server, such as Authelia, authentik or oauth2-proxy.

use std::sync::Arc;

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Request, Uri};
use tokio::time::timeout;

use super::invalid::{InvalidMiddleware, settable_header};
use super::redirect::{RequestOrigin, scheme};
use crate::body::RequestBody;
use crate::headers::{X_FORWARDED_FOR, X_FORWARDED_HOST, X_FORWARDED_METHOD, X_FORWARDED_PORT, X_FORWARDED_PROTO};
use crate::headers::{X_FORWARDED_URI, X_REAL_IP, remove_forwarded, remove_hop_by_hop, remove_spellings};
use crate::limits::AUTHENTICATION_TIME;
use crate::reply::{self, Reply};
use crate::table::ForwardAuth;
use crate::upstream::exchange::{Caller, ExchangeError};
use crate::upstream::service::{NoReplica, Service};

pub struct ForwardAuthStep {
    service: Arc<Service>,
    host: HeaderValue,
    path: Uri,
    request_headers: Vec<HeaderName>,
    response_headers: Vec<HeaderName>,
}

impl ForwardAuthStep {
    pub fn parse(auth: &ForwardAuth, service: Arc<Service>) -> Result<Self, InvalidMiddleware> {
        let target = || {
            let url: Uri = auth.url.parse().ok()?;
            let host = url.authority()?.as_str().rsplit('@').next()?;
            let path = url.path_and_query()?.to_string().parse().ok()?;
            Some((HeaderValue::from_str(host).ok()?, path))
        };
        let (host, path) = target().ok_or_else(|| InvalidMiddleware::Url(auth.url.clone()))?;
        let names = |names: &[String]| names.iter().map(|name| settable_header(name)).collect::<Result<_, _>>();
        Ok(Self {
            service,
            host,
            path,
            request_headers: names(&auth.request_headers)?,
            response_headers: names(&auth.response_headers)?,
        })
    }

    pub async fn run(
        &self,
        request: &mut Request<RequestBody>,
        origin: RequestOrigin<'_>,
        caller: &Caller,
    ) -> Option<Reply> {
        let exchange = timeout(
            AUTHENTICATION_TIME,
            caller.exchange(&self.service, self.question(request, origin)),
        );
        let late = Err(ExchangeError::NoReplica(NoReplica::Unreachable));
        let verdict = match exchange.await.unwrap_or(late) {
            Ok(verdict) if verdict.status().is_success() => verdict,
            Ok(refusal) => return Some(reply::of_replica(refusal)),
            Err(error) => return Some(reply::of_failure(error)),
        };
        for name in &self.response_headers {
            remove_spellings(request.headers_mut(), name);
            for value in verdict.headers().get_all(name) {
                request.headers_mut().append(name, value.clone());
            }
        }
        None
    }

    /// Returns the GET that describes a request to the server.
    fn question(&self, request: &Request<RequestBody>, origin: RequestOrigin<'_>) -> Request<RequestBody> {
        let mut question = Request::new(RequestBody::default());
        *question.uri_mut() = self.path.clone();
        let headers = question.headers_mut();
        for (name, value) in request.headers() {
            if self.request_headers.is_empty() || self.request_headers.contains(name) {
                headers.append(name, value.clone());
            }
        }
        // Even a trusted proxy may have passed on a client's own headers, so the server learns only what was routed.
        remove_forwarded(headers);
        for name in [&X_FORWARDED_FOR, &X_REAL_IP] {
            headers.extend(request.headers().get(name).map(|value| (name.clone(), value.clone())));
        }
        remove_hop_by_hop(headers);
        // Some servers prefer the headers that nginx is usually set up to send, which a client could choose here.
        for name in [
            "content-length",
            "x-original-method",
            "x-original-uri",
            "x-original-url",
        ] {
            remove_spellings(headers, &HeaderName::from_static(name));
        }
        headers.insert(header::HOST, self.host.clone());
        let port = origin
            .authority
            .port_u16()
            .unwrap_or(if origin.is_https { 443 } else { 80 });
        for (name, value) in [
            (&X_FORWARDED_METHOD, request.method().to_string()),
            (&X_FORWARDED_PROTO, scheme(origin.is_https).to_owned()),
            (&X_FORWARDED_HOST, origin.authority.to_string()),
            (&X_FORWARDED_PORT, port.to_string()),
            (&X_FORWARDED_URI, request.uri().to_string()),
        ] {
            headers.extend(
                HeaderValue::try_from(value.into_bytes())
                    .ok()
                    .map(|value| (name.clone(), value)),
            );
        }
        question
    }
}
