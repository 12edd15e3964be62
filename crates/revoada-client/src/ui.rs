//! The call for a link to a node's web page.

use hyper::Method;
use serde::{Deserialize, Serialize};

use super::error::ClientError;
use super::http::Client;

/// The route that issues tickets.
pub const UI_TICKETS_PATH: &str = "/v1/ui/tickets";

/// A ticket that logs its caller in once, at the web page of the node that issued it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageTicket {
    /// The name of the node.
    pub node: String,
    /// The user that it logs in.
    pub user: String,
    /// The URL of the node's HTTPS listener.
    pub origin: String,
    /// The rest of the link, with the secret.
    pub path: String,
    /// Time after which it expires.
    pub valid_ms: u64,
}

impl Client {
    /// Asks this node for a ticket. It needs no quorum.
    pub async fn page_ticket(&self) -> Result<PageTicket, ClientError> {
        self.json(self.change(Method::POST, UI_TICKETS_PATH)).await
    }
}
