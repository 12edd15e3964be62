//! Permits to join: requests go to the leader, whichever node is asked.

use bytes::Bytes;
use revoada_mesh::runtime::Runtime;
use revoada_store::OutcomeUnknown;
use revoada_store::admin::AdminError;
use revoada_store::admin::joining::{JoinPermitRequest, PermittedJoin};
use serde::{Deserialize, Serialize};

use super::{NodeAdmin, forwarding};
use crate::driver::RoleDriver;
use crate::joining::admit;
use crate::refusal::LeaderRefusal;
use crate::request_codes::PERMIT;

/// A request about permits, as sent to the leader.
#[derive(Serialize, Deserialize)]
pub(super) enum PermitQuery {
    Create(JoinPermitRequest),
    Revoke(String),
    /// As `Create`, for a user.
    CreateAs {
        request: JoinPermitRequest,
        user: String,
    },
}

/// The leader's answer; nothing was created if a permit was revoked.
type PermitAnswer = Result<Option<PermittedJoin>, LeaderRefusal>;

async fn decide<R: Runtime>(driver: &RoleDriver<R>, query: PermitQuery) -> PermitAnswer {
    match query {
        PermitQuery::Create(request) => admit::permit(driver, request, None).await.map(Some),
        PermitQuery::CreateAs { request, user } => admit::permit(driver, request, Some(user)).await.map(Some),
        PermitQuery::Revoke(id) => admit::revoke(driver, &id).await.map(|()| None),
    }
}

/// The leader's answer to another node.
pub(super) async fn answer<R: Runtime>(driver: &RoleDriver<R>, body: &Bytes) -> Bytes {
    forwarding::respond(body, |query| decide(driver, query)).await
}

impl<R: Runtime> NodeAdmin<R> {
    pub(super) async fn create_permit(
        &self,
        request: JoinPermitRequest,
        user: Option<&str>,
    ) -> Result<PermittedJoin, AdminError> {
        let query = match user.map(str::to_owned) {
            Some(user) => PermitQuery::CreateAs { request, user },
            None => PermitQuery::Create(request),
        };
        let permitted = self.ask_for_permit(query).await?;
        permitted.ok_or_else(|| OutcomeUnknown::new("the leader did not confirm the join token or admitted key").into())
    }

    pub(super) async fn ask_for_permit(&self, query: PermitQuery) -> Result<Option<PermittedJoin>, AdminError> {
        // That is known without a leader.
        if let Some(refusal) = admit::closed(&self.driver) {
            return Err(refusal.into());
        }
        let answer: PermitAnswer = match self.ask_other_leader(PERMIT, forwarding::encode(&query)?).await? {
            Some(answer) => answer,
            None => decide(&self.driver, query).await,
        };
        answer.map_err(Into::into)
    }
}
