//! Live updates: a stream of server-sent events that say only that something has changed.
//!
//! The script then fetches its own URL again, so each view has one renderer and one check of permissions. Nothing runs while
//! no page is open. Rejected: sending the changed HTML, which the node would render for every tab, visible or not.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, stream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use crate::limits::{DATA_INTERVAL, ECHO_AFTER, HEARTBEAT_INTERVAL, NODES_INTERVAL, PULSE_INTERVAL};
use crate::sessions::PageLogin;
use crate::state::{PagePulse, WebPageState};

/// The state of one stream.
struct LiveStream {
    page: Arc<WebPageState>,
    secret: String,
    announced: PagePulse,
    nodes_at: Instant,
    data_at: Instant,
    heartbeat_at: Instant,
    owes_echo: bool,
    _places: [OwnedSemaphorePermit; 2],
}

impl LiveStream {
    /// Waits for the next event; none if the session has ended, or the node stops.
    async fn next(&mut self) -> Option<&'static str> {
        loop {
            sleep(PULSE_INTERVAL).await;
            self.page.sessions.find(&self.secret)?;
            if *self.page.dependencies.stopping.borrow() {
                return None;
            }
            if let Some(event) = self.change() {
                return Some(event);
            }
            if self.heartbeat_at.elapsed() >= HEARTBEAT_INTERVAL {
                self.heartbeat_at = Instant::now();
                self.check_credential();
                return Some("data: tick\n\n");
            }
        }
    }

    /// Ends the session if its credential was revoked. During an election that takes a while, which no event waits for.
    fn check_credential(&self) {
        let (page, secret) = (self.page.clone(), self.secret.clone());
        tokio::spawn(async move { drop(page.admit(&secret).await) });
    }

    fn change(&mut self) -> Option<&'static str> {
        let (pulse, now) = (self.page.pulse(), Instant::now());
        let has_changed = pulse.nodes_digest != self.announced.nodes_digest;
        let pause = if has_changed { NODES_INTERVAL } else { ECHO_AFTER };
        if (has_changed || self.owes_echo) && now - self.nodes_at >= pause {
            (self.announced, self.nodes_at, self.owes_echo) = (pulse, now, has_changed);
            return Some("data: nodes\n\n");
        }
        if pulse.revision != self.announced.revision && now - self.data_at >= DATA_INTERVAL {
            (self.announced.revision, self.data_at) = (pulse.revision, now);
            return Some("data: data\n\n");
        }
        None
    }
}

/// Opens a stream for the session with this secret.
pub fn open(page: &Arc<WebPageState>, login: &PageLogin, secret: &str) -> Response {
    let places = [&page.streams, &login.streams].map(|places| places.clone().try_acquire_owned());
    let [Ok(of_node), Ok(of_session)] = places else {
        // The script then asks at intervals.
        return (StatusCode::TOO_MANY_REQUESTS, "too many pages are open").into_response();
    };
    let now = Instant::now();
    let live = LiveStream {
        page: page.clone(),
        secret: secret.to_owned(),
        announced: page.pulse(),
        nodes_at: now,
        data_at: now,
        heartbeat_at: now,
        owes_echo: false,
        _places: [of_node, of_session],
    };
    let events = stream::unfold(live, |mut live| async move { Some((live.next().await?, live)) });
    // The first event covers what has changed since the page was rendered.
    let events = stream::iter(["retry: 1000\ndata: nodes\n\n"]).chain(events);
    let body = Body::from_stream(events.map(Ok::<_, Infallible>));
    ([(CONTENT_TYPE, "text/event-stream")], body).into_response()
}
