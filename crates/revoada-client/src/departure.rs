//! Drains and removals, which the leader grants once nothing blocks them.

use hyper::Method;
use revoada_store::admin::departure::{Departure, DepartureProgress};

use crate::{Client, ClientError, PathBuilder};

/// Returns the path of one attempt at a departure. There is none that keeps Pods: that is the plain request `drain`.
pub fn departure_path(node: &str, departure: Departure) -> Option<PathBuilder> {
    let path = PathBuilder::new("/v1/nodes").segment(node);
    match departure {
        Departure::Drain => Some(path.segment("try-drain")),
        Departure::DrainKeepingPods => None,
        Departure::Remove => Some(path.segment("try-remove")),
        Departure::ForcedRemove => Some(path.segment("try-remove").flag("force", true)),
    }
}

impl Client {
    /// Drains or removes a node, or returns what that has to wait for: call it again then. With `wait`, a request that is
    /// granted returns when it is done.
    pub async fn depart(&self, node: &str, departure: Departure, wait: bool) -> Result<DepartureProgress, ClientError> {
        let Some(path) = departure_path(node, departure) else {
            let granted = self.request_role(node, departure.role_request(), wait).await?;
            return Ok(DepartureProgress::Granted(granted));
        };
        let mut request = self.change(Method::POST, path.flag("wait", wait).build());
        request.timeout = self.options().long_answer_timeout;
        self.json(request).await
    }
}
