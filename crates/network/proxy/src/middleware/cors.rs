//! Cross-origin resource sharing, as Traefik or ingress-nginx does it.

use std::sync::Arc;

use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, StatusCode};
use regex_lite::Regex;
use revoada_routes::Cors;

use super::invalid::InvalidMiddleware;
use super::kept_parts::PartsUpdate;
use crate::headers::add_vary;
use crate::reply::{self, Reply};

type HeaderList = Vec<(HeaderName, HeaderValue)>;

pub struct CorsStep {
    options: Cors,
    origin_regexes: Vec<Arc<Regex>>,
    of_preflight: HeaderList,
    of_response: HeaderList,
}

impl CorsStep {
    pub fn parse(options: &Cors, parts: &mut PartsUpdate<'_>) -> Result<Self, InvalidMiddleware> {
        let (mut of_preflight, mut of_response) = (Vec::new(), Vec::new());
        let credentials = if options.credentials { "true" } else { "" };
        // The last two values say whether Traefik sends the header in a preflight, and in any other response.
        for (name, text, in_preflight, in_response) in [
            (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials, true, true),
            (header::ACCESS_CONTROL_ALLOW_METHODS, &options.methods, true, false),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, &options.headers, true, false),
            (header::ACCESS_CONTROL_MAX_AGE, &options.max_age, true, false),
            (
                header::ACCESS_CONTROL_EXPOSE_HEADERS,
                &options.exposed_headers,
                false,
                true,
            ),
        ] {
            let value = HeaderValue::try_from(text).map_err(|_| InvalidMiddleware::Header(name.to_string()))?;
            for (list, is_sent) in [(&mut of_preflight, in_preflight), (&mut of_response, in_response)] {
                if !value.is_empty() && (is_sent || options.is_like_nginx) {
                    list.push((name.clone(), value.clone()));
                }
            }
        }
        let regexes = options.origin_regexes.iter().map(|regex| parts.regex(regex));
        Ok(Self {
            origin_regexes: regexes.collect::<Result<_, _>>()?,
            options: options.clone(),
            of_preflight,
            of_response,
        })
    }

    /// Returns the value of `Access-Control-Allow-Origin`. A `*` stays one, so browsers send no cookies for it.
    fn allowed(&self, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
        let text = origin.and_then(|origin| origin.to_str().ok()).unwrap_or_default();
        match self.options.origins.iter().find(|one| *one == "*" || *one == text) {
            Some(all) if all == "*" => Some(HeaderValue::from_static("*")),
            None if !self.origin_regexes.iter().any(|regex| regex.is_match(text)) => None,
            _ => origin.cloned(),
        }
    }

    fn add(&self, headers: &mut HeaderMap, list: &HeaderList, allowed: Option<HeaderValue>) {
        if allowed.is_some() || !self.options.is_like_nginx {
            let origin = allowed.map(|origin| (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin));
            for (name, value) in list.iter().cloned().chain(origin) {
                headers.insert(name, value);
            }
        }
    }

    /// Returns the response to a request by which a browser asks what it may send.
    pub fn answer_preflight<B>(&self, request: &Request<B>) -> Option<Reply> {
        let headers = (request.method() == Method::OPTIONS).then(|| request.headers())?;
        let allowed = self.allowed(headers.get(header::ORIGIN));
        let has = |name| headers.get(name).is_some_and(|value| !value.is_empty());
        let status = match self.options.is_like_nginx {
            true => allowed.is_some().then_some(StatusCode::NO_CONTENT),
            false => (has(header::ORIGIN) && has(header::ACCESS_CONTROL_REQUEST_METHOD)).then_some(StatusCode::OK),
        };
        let mut reply = reply::text(status?, "");
        reply.headers_mut().remove(header::CONTENT_TYPE);
        self.add(reply.headers_mut(), &self.of_preflight, allowed);
        Some(reply)
    }

    pub fn finish(&self, headers: &mut HeaderMap, origin: Option<&HeaderValue>) {
        self.add(headers, &self.of_response, self.allowed(origin));
        if self.options.varies {
            add_vary(headers, "Origin");
        }
    }
}
