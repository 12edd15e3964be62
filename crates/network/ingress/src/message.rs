//! The requests between the nodes and the leader, in JSON.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, Uri};
use bytes::Bytes;
use revoada_net::http_body::read_within;
use revoada_scheduler::WorkId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::failure::IngressFailure;
use crate::limits::{ANSWER_WAIT_MAX, MESSAGE_BYTES_MAX};
use crate::view::IngressView;

/// The prefix of all requests.
pub(crate) const PREFIX: &str = "/ingress/";
/// The operation with which a node sends its [`NodeReport`]. The answer is a [`VersionedView`], or empty if the node has that.
pub(crate) const FOLLOW: &str = "follow";
/// The operation that returns the state.
pub(crate) const STATUS: &str = "status";

/// Identifies a view.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ViewVersion {
    /// A random number for each term of a leader.
    pub term: u64,
    /// The number of the view in that term, from 1.
    pub number: u64,
}

/// A view on its way to a node.
#[derive(Serialize, Deserialize)]
pub(crate) struct VersionedView<V = IngressView> {
    pub version: ViewVersion,
    pub view: V,
}

/// The requests and errors of a route.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteTraffic {
    pub requests: u64,
    pub errors: u64,
}

/// The state of the ingress on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeReport {
    /// The last view that the node has received.
    pub received: ViewVersion,
    /// Its proxy has applied that view, or does not run.
    pub is_applied: bool,
    /// The withdrawn allocations of that view that its proxy still uses.
    pub in_use: BTreeSet<WorkId>,
    pub is_running: bool,
    /// The ports that it cannot open, each as a sentence.
    pub unbound: Vec<String>,
    /// Its other problems.
    pub problems: Vec<String>,
    /// The traffic of each route that had any, by id.
    pub traffic: BTreeMap<String, RouteTraffic>,
}

pub(crate) fn encode(message: &impl Serialize) -> Bytes {
    let encoded = serde_json::to_vec(message);
    encoded
        .unwrap_or_else(|_| unreachable!("all keys of maps are strings"))
        .into()
}

/// Makes the request of an operation, whose name is a constant.
pub(crate) fn request(operation: &str, body: Bytes) -> Request {
    let mut request = Request::new(Body::from(body));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::try_from(format!("{PREFIX}{operation}")).unwrap_or_default();
    request
}

pub(crate) async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T, IngressFailure> {
    let bytes = read_within(body, MESSAGE_BYTES_MAX, ANSWER_WAIT_MAX).await;
    serde_json::from_slice(&bytes.map_err(|error| IngressFailure::invalid(&error))?).map_err(|error| {
        // The parser's own message could quote a key.
        let message = format!(
            "the message is not valid at line {}, column {}",
            error.line(),
            error.column()
        );
        IngressFailure::new(revoada_core::error::ErrorKind::Invalid, message)
    })
}
