//! The service: its routes, the checks before them, and the headers of every response.
//!
//! One function decides about every request, in the order of what it needs: nothing, or a session's cookie with its key (for a
//! read) or its form token (for a change). Rejected: a layer for each check, with which a new route is open until somebody adds
//! it to the right router.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::header::{self, HeaderName};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::post;
use parking_lot::Mutex;
use revoada_client::ui::UI_TICKETS_PATH;
use tokio::sync::Semaphore;

use crate::calls::{PageCalls, SharedAnswer};
use crate::limits::{FORM_BYTES_MAX, FORM_WITHIN, SESSION_LIFETIME, SIMULATIONS_MAX, STREAMS_MAX, TICKET_LIFETIME};
use crate::login::{self, KEY_HEADER, LOGIN_PATH, ask_to_log_in};
use crate::query::PageQuery;
use crate::sessions::LoginTable;
use crate::state::{PageDependencies, SessionRequest, WebPageState};
use crate::{actions, assets, frame, live};

/// The headers of every response: nothing from elsewhere, no inline code, no frames, no referrer.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// The web page of one node, with its tickets and sessions.
pub struct WebPage(Arc<WebPageState>);

impl WebPage {
    /// Makes the page. It starts no task.
    pub fn new(dependencies: PageDependencies) -> Self {
        let port = dependencies.address.map_or(0, |address| address.port());
        Self(Arc::new(WebPageState {
            cookie_name: format!("__Host-revoada-{port}"),
            dependencies,
            tickets: LoginTable::new(TICKET_LIFETIME),
            sessions: LoginTable::new(SESSION_LIFETIME),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            simulations: Arc::new(Semaphore::new(SIMULATIONS_MAX)),
            last_pulse: Mutex::default(),
            status: SharedAnswer::new(),
            health: SharedAnswer::new(),
        }))
    }

    /// Returns the route that issues tickets. It belongs into the native API, whose listeners authenticate the caller.
    pub fn api_routes(&self) -> Router {
        let routes = Router::new().route(UI_TICKETS_PATH, post(login::issue_ticket));
        routes.with_state(self.0.clone())
    }

    /// Returns the service for `/` and `/ui`, which authenticates its requests itself and reads from the native API `api`.
    pub fn router(self, api: Router) -> Router {
        Router::new().fallback(serve).with_state((self.0, api))
    }
}

async fn serve(State((page, api)): State<(Arc<WebPageState>, Router)>, request: Request) -> Response {
    let mut response = Box::pin(route(page, api, request)).await;
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    let no_store = HeaderValue::from_static("no-store");
    headers.entry(header::CACHE_CONTROL).or_insert(no_store);
    response
}

async fn route(page: Arc<WebPageState>, api: Router, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let (path, headers) = (head.uri.path(), &head.headers);
    let form = match head.method {
        Method::GET | Method::HEAD => None,
        Method::POST => match read_form(headers, body).await {
            Ok(form) => Some(form),
            Err(refusal) => return refusal.into_response(),
        },
        _ => return (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET, HEAD, POST")]).into_response(),
    };
    match (path, &form, assets::at(path)) {
        (_, None, Some(asset)) => return asset,
        ("/" | "/ui", None, _) => return Redirect::to("/ui/").into_response(),
        (LOGIN_PATH, None, _) => return ask_to_log_in(StatusCode::OK, None),
        (LOGIN_PATH, Some(form), _) => return login::log_in(&page, headers, form),
        _ => {}
    }
    let secret = login::session_secret(&page, headers);
    let (Some(login), Some(standing)) = (page.sessions.find(secret), page.admit(secret).await) else {
        let problem = (!secret.is_empty()).then_some("Your session has ended.");
        return ask_to_log_in(StatusCode::UNAUTHORIZED, problem);
    };
    if form.as_ref().is_some_and(|form| !login.has_token(form.get("token"))) {
        let why = "this form is not from your session: go back, and load the page again";
        return (StatusCode::FORBIDDEN, why).into_response();
    }
    let query = PageQuery::parse(head.uri.query().unwrap_or_default());
    if form.is_none() {
        let is_stream = path == "/ui/live";
        let key = match headers.get(KEY_HEADER) {
            Some(key) => key.to_str().unwrap_or_default(),
            // An `EventSource` cannot send headers.
            None if is_stream => query.get("key"),
            None => return login::ask_for_key(headers),
        };
        if !login.has_origin_key(key) {
            let problem = "This browser does not have the key of your session.";
            return ask_to_log_in(StatusCode::UNAUTHORIZED, Some(problem));
        }
        // A stream opens after each page, and reads nothing.
        if is_stream {
            return live::open(&page, &login, secret);
        }
    }
    let (caller, is_refresh) = (login.caller.clone(), headers.contains_key("revoada-refresh"));
    let refused = login.refused_reads(standing.as_ref().ok(), is_refresh);
    let request = SessionRequest {
        page,
        login,
        calls: PageCalls { api, caller, refused },
        query,
        standing,
    };
    match (path, form.is_some()) {
        ("/ui/logout", true) => login::log_out(&request.page, headers),
        (actions::ACTION_PATH, true) => actions::perform(request).await,
        (_, true) => StatusCode::NOT_FOUND.into_response(),
        ("/ui/chain/export", false) => download(&request.calls, "/v1/chain").await,
        ("/ui/chain/trust", false) => download(&request.calls, "/v1/chain/trust").await,
        (_, false) => frame::show(request, path, is_refresh).await,
    }
}

/// Reads a form that this page itself has sent.
async fn read_form(headers: &HeaderMap, body: Body) -> Result<PageQuery, (StatusCode, &'static str)> {
    // Another port of this host is the same site, and gets the cookie sent.
    if headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin") {
        return Err((StatusCode::FORBIDDEN, "forms from other origins are refused"));
    }
    match tokio::time::timeout(FORM_WITHIN, to_bytes(body, FORM_BYTES_MAX)).await {
        Ok(Ok(bytes)) => Ok(PageQuery::parse(&String::from_utf8_lossy(&bytes))),
        Ok(Err(_)) => Err((StatusCode::PAYLOAD_TOO_LARGE, "the form is too large")),
        Err(_) => Err((StatusCode::REQUEST_TIMEOUT, "the form did not arrive in time")),
    }
}

async fn download(calls: &PageCalls, path: &str) -> Response {
    calls.bytes(path).await.into_response()
}
