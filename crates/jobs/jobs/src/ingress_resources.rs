//! Hands the Kubernetes Ingresses that users apply to the leader, which makes routes of them.
//!
//! The leader first tries each one, so an Ingress whose host belongs to somebody else is refused before it is stored.

use axum::http::StatusCode;
use revoada_store::{ApplyResult, StoreError};

use crate::ingress_submission::IngressSubmission;
use crate::message::{encode, path, post, read_body};
use crate::service::JobsService;

impl JobsService {
    async fn submit_ingress(&self, submission: &IngressSubmission) -> Result<(), StoreError> {
        let body = encode(submission);
        let answer = self.ask_leader(&mut || post(path::INGRESS, body.clone()), true).await;
        let (status, reason) = (answer.status(), read_body(answer.into_body()).await.unwrap_or_default());
        match status {
            StatusCode::OK => Ok(()),
            StatusCode::BAD_REQUEST => Err(StoreError::invalid(String::from_utf8_lossy(&reason))),
            _ => Err(StoreError::unavailable(String::from_utf8_lossy(&reason))),
        }
    }

    /// Returns an error unless the leader would accept these Ingresses, each of which has its position in its request.
    pub(crate) async fn try_ingresses(&self, all: &[(usize, IngressSubmission)]) -> Result<(), StoreError> {
        for (_, submission) in all {
            self.submit_ingress(submission).await?;
        }
        Ok(())
    }

    /// Hands them to the leader after they were stored.
    pub(crate) async fn record_ingresses(
        &self,
        mut all: Vec<(usize, IngressSubmission)>,
        results: &[ApplyResult],
    ) -> Result<(), StoreError> {
        // One that blocks a path comes first, so that no other one serves that path in between.
        all.sort_by_cached_key(|(_, submission)| {
            let routes = revoada_routes::routes_of(revoada_routes::RouteSource::Ingress(&submission.ingress.document));
            routes.http.iter().all(|route| route.blocked().is_none())
        });
        for (position, mut submission) in all {
            (submission.ingress.revision, submission.is_trial) = (results[position].revision, false);
            if let Err(reason) = self.submit_ingress(&submission).await {
                return Err(StoreError::outcome_unknown(format_args!(
                    "all resources are stored, but {} and later Ingresses may have no routes ({reason}): apply them again",
                    results[position].reference
                )));
            }
        }
        Ok(())
    }
}
