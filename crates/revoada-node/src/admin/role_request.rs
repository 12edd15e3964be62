//! Requests to change the role of a node: they go to the leader, whichever node is asked.

use revoada_mesh::runtime::Runtime;
use revoada_store::admin::{AdminError, GrantedRoleRequest, RoleRequest};

use super::{ForwardedRoleRequest, NodeAdmin, forwarding, refused};
use crate::directory::NamedMember;
use crate::request_codes::ROLE_REQUEST;
use crate::role_grant::{RoleRequestAnswer, grant};

impl<R: Runtime> NodeAdmin<R> {
    /// Requests the change for `user`, whom its blocks then name.
    pub(super) async fn request_role(
        &self,
        user: Option<String>,
        node: &str,
        role_request: RoleRequest,
        wait: bool,
    ) -> Result<GrantedRoleRequest, AdminError> {
        let NamedMember { id, name } = match self.find(node) {
            Err(_) if self.may_have_untrusted() => return self.request_for_untrusted(user, node, role_request).await,
            found => found?,
        };
        let asked = ForwardedRoleRequest {
            node: id,
            role_request,
            user,
        };
        let answer = match self.ask_other_leader(ROLE_REQUEST, forwarding::encode(&asked)?).await? {
            Some(answer) => answer,
            None => grant(&self.driver, id, role_request, asked.user).await,
        };
        let (index, already) = match answer {
            RoleRequestAnswer::Granted(index) => (index, None),
            RoleRequestAnswer::Already(message) => (None, Some(message)),
            RoleRequestAnswer::Refused { kind, why } => {
                return Err(refused(kind, (node, name), role_request.participle(), why));
            }
        };
        let (done, why) = if wait {
            (true, self.wait_until_done(&id, &name, role_request).await?)
        } else {
            (self.is_done(&id, role_request).await, Vec::new())
        };
        Ok(GrantedRoleRequest {
            node: name,
            index,
            done,
            already,
            why,
        })
    }
}
