//! Requests about untrusted nodes: they go to the leader, whichever node is asked.

use revoada_core::declaration::FaceKind;
use revoada_mesh::runtime::Runtime;
use revoada_store::OutcomeUnknown;
use revoada_store::admin::untrusted::{RevokedWithNodes, TrustedNode};
use revoada_store::admin::{AdminError, GrantedRoleRequest, RoleRequest};

use super::{NodeAdmin, forwarding};
use crate::refusal::LeaderRefusal;
use crate::request_codes::UNTRUSTED;
use crate::untrusted::leader::{UntrustedAnswer, UntrustedQuery, ask_leader};

fn other_answer() -> AdminError {
    OutcomeUnknown::new("the leader sent an unexpected response").into()
}

impl<R: Runtime> NodeAdmin<R> {
    /// Returns true if the cluster may have untrusted nodes. A member that does not replicate the log has no records.
    pub(super) fn may_have_untrusted(&self) -> bool {
        self.driver.consensus.read(|state| state.untrusted().changes() > 0)
            || self.driver.declaration().face().kind() == FaceKind::Nomad
    }

    async fn ask_about_untrusted(&self, query: UntrustedQuery) -> Result<UntrustedAnswer, AdminError> {
        let answer: Result<_, LeaderRefusal> =
            match self.ask_other_leader(UNTRUSTED, forwarding::encode(&query)?).await? {
                Some(answer) => answer,
                None => ask_leader(&self.driver, query).await,
            };
        Ok(answer?)
    }

    pub(super) async fn ask_to_trust(&self, user: &str, node: &str) -> Result<TrustedNode, AdminError> {
        let (node, user) = (node.to_owned(), user.to_owned());
        match self.ask_about_untrusted(UntrustedQuery::Trust { node, user }).await? {
            UntrustedAnswer::Trusted(trusted) => Ok(trusted),
            _ => Err(other_answer()),
        }
    }

    pub(super) async fn ask_to_revoke_with_nodes(&self, user: &str, id: &str) -> Result<RevokedWithNodes, AdminError> {
        let (id, user) = (id.to_owned(), user.to_owned());
        match self
            .ask_about_untrusted(UntrustedQuery::RevokeWithNodes { id, user })
            .await?
        {
            UntrustedAnswer::Revoked(revoked) => Ok(revoked),
            _ => Err(other_answer()),
        }
    }

    pub(super) async fn request_for_untrusted(
        &self,
        user: Option<String>,
        node: &str,
        role_request: RoleRequest,
    ) -> Result<GrantedRoleRequest, AdminError> {
        let node = node.to_owned();
        match self
            .ask_about_untrusted(UntrustedQuery::Role {
                node,
                role_request,
                user,
            })
            .await?
        {
            UntrustedAnswer::Granted(granted) => Ok(granted),
            _ => Err(other_answer()),
        }
    }
}
