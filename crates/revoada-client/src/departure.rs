//! Drains and removals, which the leader grants once nothing blocks them.

use hyper::Method;
use revoada_core::FeatureLevel;
use revoada_core::error::ErrorKind;
use revoada_core::text::byte_size;
use revoada_store::admin::RoleRequest;
use revoada_store::admin::departure::{Departure, DepartureBlocker, DepartureProgress};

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
        // A new node below level 7 also checks the plain request, so only the new route can force a removal there.
        let is_forced = departure == Departure::ForcedRemove;
        if let Some(path) = departure_path(node, departure) {
            let has_route = self.has_departure_routes().await?;
            if has_route || is_forced {
                let mut request = self.change(Method::POST, path.flag("wait", wait).build());
                request.timeout = self.options().long_answer_timeout;
                match self.json(request).await {
                    // An older node refuses the parameter `force`, or any user but an administrator.
                    Err(error) if !has_route && matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Denied) => {}
                    answer => return answer,
                }
            }
        }
        let blockers = self.blockers_before_0_8(node, departure).await?;
        if !blockers.is_empty() {
            return Ok(DepartureProgress::Blocked(blockers));
        }
        let granted = self.request_role(node, departure.role_request(), wait).await?;
        Ok(DepartureProgress::Granted(granted))
    }

    /// Returns true if the feature level shows that every node has the routes. An untrusted node has neither them nor a status.
    async fn has_departure_routes(&self) -> Result<bool, ClientError> {
        match self.status().await {
            Ok(status) => Ok(status.cluster.feature_level >= Some(FeatureLevel::REMOVAL_BLOCKERS.number())),
            Err(error) if error.kind() == ErrorKind::Denied => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Makes the checks that a node of version 0.7.0 or older leaves to its clients.
    async fn blockers_before_0_8(
        &self,
        node: &str,
        departure: Departure,
    ) -> Result<Vec<DepartureBlocker>, ClientError> {
        let blocker = |subsystem: &str, what, remaining| DepartureBlocker {
            subsystem: subsystem.to_owned(),
            what,
            remaining,
        };
        let blockers = match departure {
            Departure::DrainKeepingPods | Departure::ForcedRemove => Ok(Vec::new()),
            Departure::Drain => {
                // A request that will be refused is refused before any Pod is evicted.
                self.request_role(node, RoleRequest::MayDrain, false).await?;
                let left = self.empty_of_pods(node).await;
                left.map(|left| left.pods.into_iter().map(|pod| blocker("kubernetes", pod, 1)).collect())
            }
            Departure::Remove => self.last_copies(&[node]).await.map(|last| {
                let what = format!(
                    "other nodes to copy {} of files and images whose last copies {node} has",
                    byte_size(last.size_bytes)
                );
                Vec::from_iter((last.blobs > 0).then(|| blocker("content", what, last.blobs)))
            }),
        };
        match blockers {
            // The node has no Kubernetes or no content. If it refuses the user, it also refuses the request that follows.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::Unsupported | ErrorKind::Denied
                ) =>
            {
                Ok(Vec::new())
            }
            blockers => blockers,
        }
    }
}
