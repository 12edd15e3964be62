//! Logging in and out: a ticket from the API, exchanged once for a cookie and a key.
//!
//! Browsers send a cookie to every port of a host, where a job may listen. So each read also needs the key, which the script
//! keeps in the storage of its origin. A navigation cannot send it, and gets an empty page whose script fetches the view.
//!
//! The ticket is the fragment of the link, which no browser and no link previewer sends; the script posts it. Rejected: a
//! ticket in the query, which the first `GET` of a chat program would use up.

use std::sync::Arc;

use askama::Template;
use axum::Json;
use axum::extract::{Extension, State};
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use revoada_client::Failure;
use revoada_client::ui::PageTicket;
use revoada_core::error::ErrorKind;
use revoada_store::access::AuthenticatedCaller;

use crate::assets;
use crate::limits::{SESSION_LIFETIME, TICKET_LIFETIME};
use crate::parts::{CommandChip, PageProse};
use crate::query::PageQuery;
use crate::render::html;
use crate::state::WebPageState;

pub const LOGIN_PATH: &str = "/ui/login";
/// The header in which the script sends the session's key.
pub const KEY_HEADER: &str = "revoada-key";

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage {
    assets: &'static str,
    problem: Option<PageProse>,
    command: CommandChip,
}

/// Renders the page for visitors without a session. It tells nothing about the cluster.
pub fn ask_to_log_in(status: StatusCode, problem: Option<&str>) -> Response {
    let page = LoginPage {
        assets: assets::version(),
        problem: problem.map(PageProse::new),
        command: CommandChip::new("revoada ui"),
    };
    html(status, &page)
}

#[derive(Template)]
#[template(path = "opening.html")]
struct OpeningPage {
    assets: &'static str,
    /// The key for the script to store; empty unless the session has just begun.
    key: String,
}

fn opening_page(status: StatusCode, key: String) -> Response {
    let assets = assets::version();
    html(status, &OpeningPage { assets, key })
}

/// Answers a read that has a session's cookie and no key. It tells nothing about the cluster.
pub fn ask_for_key(headers: &HeaderMap) -> Response {
    let status = match headers.get("sec-fetch-dest").is_some_and(|dest| dest == "document") {
        true => StatusCode::OK,
        false => StatusCode::UNAUTHORIZED,
    };
    opening_page(status, String::new())
}

/// Issues a ticket to a caller of the API.
pub async fn issue_ticket(
    State(page): State<Arc<WebPageState>>,
    Extension(caller): Extension<AuthenticatedCaller>,
) -> Result<Json<PageTicket>, Failure> {
    let node = page.dependencies.node.clone();
    let Some(address) = page.dependencies.address else {
        let message = format!(
            "{node} has no HTTPS listener, which serves the page: add `http: {{ listen: IP:PORT }}` to its \
             configuration, and restart it"
        );
        return Err(Failure::new(ErrorKind::Unsupported, message));
    };
    let user = caller.user().to_string();
    let secret = page.tickets.open(caller, page.random()?)?.secret;
    Ok(Json(PageTicket {
        node,
        user,
        origin: format!("https://{address}"),
        path: format!("{LOGIN_PATH}#{secret}"),
        valid_ms: TICKET_LIFETIME.as_secs() * 1_000,
    }))
}

/// Exchanges the ticket of a form, or a whole link that was pasted into it, for a session.
pub fn log_in(page: &WebPageState, headers: &HeaderMap, form: &PageQuery) -> Response {
    let secret = form.get("ticket").trim().rsplit('#').next().unwrap_or_default();
    let Some(ticket) = page.tickets.take(secret) else {
        let problem = "This link was already used, has expired, or is for another node.";
        return ask_to_log_in(StatusCode::UNAUTHORIZED, Some(problem));
    };
    page.sessions.take(session_secret(page, headers));
    let opened = page
        .random()
        .and_then(|random| page.sessions.open(ticket.caller.clone(), random));
    match opened {
        Ok(secrets) => {
            let opening = opening_page(StatusCode::OK, secrets.origin_key);
            with_cookie(page, &secrets.secret, SESSION_LIFETIME.as_secs(), opening)
        }
        Err(failure) => ask_to_log_in(failure.status(), Some(&failure.message)),
    }
}

pub fn log_out(page: &WebPageState, headers: &HeaderMap) -> Response {
    page.sessions.take(session_secret(page, headers));
    with_cookie(page, "", 0, Redirect::to(LOGIN_PATH).into_response())
}

/// Returns the secret in the request's cookie; empty if it has none.
pub fn session_secret<'a>(page: &WebPageState, headers: &'a HeaderMap) -> &'a str {
    let lines = headers.get_all(COOKIE).iter().filter_map(|line| line.to_str().ok());
    let mut cookies = lines
        .flat_map(|line| line.split(';'))
        .filter_map(|cookie| cookie.trim().split_once('='));
    let own = cookies.find(|(name, _)| *name == page.cookie_name);
    own.map_or("", |(_, secret)| secret)
}

fn with_cookie(page: &WebPageState, secret: &str, lifetime_s: u64, response: Response) -> Response {
    let name = &page.cookie_name;
    let cookie = format!("{name}={secret}; Max-Age={lifetime_s}; Path=/; Secure; HttpOnly; SameSite=Strict");
    ([(SET_COOKIE, cookie)], response).into_response()
}
