//! Takes an operator's request to the leader, and waits out an election as a write does.
//!
//! Only a request that was never sent is repeated. Rejected: an immediate refusal, which reports a lost quorum for an
//! election of a fraction of a second.

use std::time::Duration;

use bytes::Bytes;
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_mesh::consensus::ProposeError;
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime};
use revoada_store::admin::AdminError;
use revoada_store::{OutcomeUnknown, Unavailable};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::NodeAdmin;
use crate::refusal::LeaderRefusal;

/// Encodes a request for [`NodeAdmin::ask_other_leader`].
pub(super) fn encode(request: &impl Serialize) -> Result<Bytes, Unavailable> {
    let body = serde_json::to_vec(request).map_err(|error| Unavailable::because("cannot ask the leader", error))?;
    Ok(body.into())
}

/// Decodes a forwarded request on the leader, and encodes the result of `decide` for [`NodeAdmin::ask_other_leader`].
pub(super) async fn respond<Q, A, F>(body: &Bytes, decide: impl FnOnce(Q) -> F) -> Bytes
where
    Q: DeserializeOwned,
    A: Serialize,
    F: Future<Output = Result<A, LeaderRefusal>>,
{
    let answer = match serde_json::from_slice(body) {
        Ok(request) => decide(request).await,
        Err(error) => Err(LeaderRefusal::new(ErrorKind::Invalid, error.to_string())),
    };
    serde_json::to_vec(&answer)
        .expect("an answer has string keys only")
        .into()
}

impl<R: Runtime> NodeAdmin<R> {
    /// Returns the leader's answer, or none if this node leads and has to decide itself.
    pub(super) async fn ask_other_leader<A: DeserializeOwned>(
        &self,
        verb: u8,
        body: Bytes,
    ) -> Result<Option<A>, AdminError> {
        let limit = Duration::from_millis(limits::ROLE_REQUEST_MS_MAX);
        self.ask_other_leader_within(verb, body, limit).await
    }

    /// As [`Self::ask_other_leader`], with another time limit for the answer.
    pub(super) async fn ask_other_leader_within<A: DeserializeOwned>(
        &self,
        verb: u8,
        body: Bytes,
        limit: Duration,
    ) -> Result<Option<A>, AdminError> {
        let Some(answer) = self.forward(verb, body, limit).await? else {
            return Ok(None);
        };
        let unread = |error| OutcomeUnknown::because("the leader's response cannot be decoded", error);
        Ok(Some(serde_json::from_slice(&answer).map_err(unread)?))
    }

    async fn forward(&self, verb: u8, body: Bytes, limit: Duration) -> Result<Option<Bytes>, ProposeError> {
        let consensus = &self.driver.consensus;
        let deadline = InstantOf::<R>::now() + Duration::from_millis(limits::WRITE_TIMEOUT_MS);
        while !consensus.view().leads {
            match consensus.ask_leader(verb, body.clone(), limit).await {
                Err(ProposeError::Unavailable(_)) if InstantOf::<R>::now() < deadline => {
                    R::sleep(Duration::from_millis(limits::ROLE_REQUEST_POLL_MS)).await;
                }
                answer => return answer.map(Some),
            }
        }
        Ok(None)
    }
}
