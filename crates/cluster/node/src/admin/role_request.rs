//! Requests to change the role of a node: they go to the leader, whichever node is asked.

use std::time::Duration;

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime};
use revoada_store::admin::departure::{Departure, DepartureProgress};
use revoada_store::admin::{AdminError, GrantedRoleRequest, RoleRequest};
use serde::{Deserialize, Serialize};

use super::{ForwardedRoleRequest, NodeAdmin, forwarding, refused};
use crate::departure;
use crate::directory::NamedMember;
use crate::request_codes::{DEPART, ROLE_REQUEST};
use crate::role_grant::{RefusalKind, RoleRequestAnswer, grant};

/// The time for which a drain or a removal without `wait` waits for its blockers. Its clients expect an answer within 10 s.
const BLOCKED_MAX: Duration = Duration::from_secs(5);
/// The interval at which it asks the leader again.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time limit for the leader to ask its subsystems, which may evict Pods or ask nodes about every blob.
const DECISION_MAX: Duration = Duration::from_secs(60);

/// A drain or a removal, as sent to the leader.
#[derive(Serialize, Deserialize)]
struct ForwardedDeparture {
    node: NodeId,
    departure: Departure,
    user: Option<String>,
}

/// Returns the departure that a plain request stands for, if it is a drain or a removal.
const fn departure_of(role_request: RoleRequest) -> Option<Departure> {
    match role_request {
        RoleRequest::Drain => Some(Departure::DrainKeepingPods),
        RoleRequest::Remove => Some(Departure::Remove),
        _ => None,
    }
}

/// Repeats a request that has reached a former leader. Another request may just have made it hand over.
async fn follow_leader<R: Runtime, F: Future<Output = Result<RoleRequestAnswer, AdminError>>>(
    attempt: impl Fn() -> F,
) -> Result<RoleRequestAnswer, AdminError> {
    let deadline = InstantOf::<R>::now() + Duration::from_millis(limits::WRITE_TIMEOUT_MS);
    loop {
        let answer = attempt().await?;
        if !answer.is_from_former_leader() || InstantOf::<R>::now() >= deadline {
            return Ok(answer);
        }
        R::sleep(Duration::from_millis(limits::ROLE_REQUEST_POLL_MS)).await;
    }
}

impl<R: Runtime> NodeAdmin<R> {
    /// Requests the change for `user`, whom its blocks then name.
    pub(super) async fn request_role(
        &self,
        user: Option<String>,
        node: &str,
        role_request: RoleRequest,
        wait: bool,
    ) -> Result<GrantedRoleRequest, AdminError> {
        let member = match self.find(node) {
            Err(_) if self.may_have_untrusted() => return self.request_for_untrusted(user, node, role_request).await,
            found => found?,
        };
        let patience = if wait {
            Duration::from_millis(limits::ROLE_REQUEST_WAIT_MS_MAX)
        } else {
            BLOCKED_MAX
        };
        let deadline = InstantOf::<R>::now() + patience;
        loop {
            let answer = match departure_of(role_request) {
                Some(departure) => self.ask_to_depart(member.id, departure, user.clone()).await?,
                None => self.ask_for_role(member.id, role_request, user.clone()).await?,
            };
            let blockers = match self.conclude(node, &member, role_request, answer, wait).await? {
                DepartureProgress::Granted(granted) => return Ok(granted),
                DepartureProgress::Blocked(blockers) => blockers,
            };
            if InstantOf::<R>::now() >= deadline {
                let awaited: Vec<String> = blockers.into_iter().map(|blocker| blocker.what).collect();
                return Err(AdminError::Refused {
                    node: member.name,
                    wanted: role_request.participle(),
                    why: format!("it is waiting for {}; try again later", awaited.join(", and for ")),
                });
            }
            R::sleep(BLOCKED_POLL_INTERVAL).await;
        }
    }

    /// Makes one attempt at a drain or a removal. Nothing blocks that of an untrusted node.
    pub(super) async fn request_departure(
        &self,
        user: &str,
        node: &str,
        departure: Departure,
        wait: bool,
    ) -> Result<DepartureProgress, AdminError> {
        let (user, role_request) = (Some(user.to_owned()), departure.role_request());
        let member = match self.find(node) {
            Err(_) if self.may_have_untrusted() => {
                let granted = self.request_for_untrusted(user, node, role_request).await?;
                return Ok(DepartureProgress::Granted(granted));
            }
            found => found?,
        };
        let answer = self.ask_to_depart(member.id, departure, user).await?;
        self.conclude(node, &member, role_request, answer, wait).await
    }

    async fn ask_for_role(
        &self,
        node: NodeId,
        role_request: RoleRequest,
        user: Option<String>,
    ) -> Result<RoleRequestAnswer, AdminError> {
        let attempt = || async {
            let asked = ForwardedRoleRequest {
                node,
                role_request,
                user: user.clone(),
            };
            match self.ask_other_leader(ROLE_REQUEST, forwarding::encode(&asked)?).await? {
                Some(answer) => Ok(answer),
                None => Ok(self.decide_role(asked).await),
            }
        };
        follow_leader::<R, _>(attempt).await
    }

    async fn ask_to_depart(
        &self,
        node: NodeId,
        departure: Departure,
        user: Option<String>,
    ) -> Result<RoleRequestAnswer, AdminError> {
        let asked = ForwardedDeparture { node, departure, user };
        let body = forwarding::encode(&asked)?;
        let attempt = || async {
            match self.ask_other_leader_within(DEPART, body.clone(), DECISION_MAX).await? {
                Some(answer) => Ok(answer),
                None => {
                    Ok(departure::decide(&self.driver, &self.subsystems, node, departure, asked.user.clone()).await)
                }
            }
        };
        follow_leader::<R, _>(attempt).await
    }

    /// Decides about a plain request.
    async fn decide_role(&self, asked: ForwardedRoleRequest) -> RoleRequestAnswer {
        match departure_of(asked.role_request) {
            Some(departure) => {
                departure::decide(&self.driver, &self.subsystems, asked.node, departure, asked.user).await
            }
            None => grant(&self.driver, asked.node, asked.role_request, asked.user).await,
        }
    }

    /// Answers the request that another node has forwarded to this one as its leader, or refuses an unknown one.
    pub(super) async fn answer_role_request(&self, verb: u8, body: &Bytes) -> Bytes {
        let answer = if verb == ROLE_REQUEST
            && let Ok(asked) = serde_json::from_slice(body)
        {
            self.decide_role(asked).await
        } else if verb == DEPART
            && let Ok(ForwardedDeparture { node, departure, user }) = serde_json::from_slice(body)
        {
            departure::decide(&self.driver, &self.subsystems, node, departure, user).await
        } else {
            RoleRequestAnswer::Refused {
                kind: RefusalKind::Refused,
                why: "the leader does not support this request".into(),
            }
        };
        serde_json::to_vec(&answer)
            .expect("an answer has string keys only")
            .into()
    }

    /// Converts the leader's answer about the member that the caller has named `node`.
    async fn conclude(
        &self,
        node: &str,
        NamedMember { id, name }: &NamedMember,
        role_request: RoleRequest,
        answer: RoleRequestAnswer,
        wait: bool,
    ) -> Result<DepartureProgress, AdminError> {
        let (index, already) = match answer {
            RoleRequestAnswer::Granted(index) => (index, None),
            RoleRequestAnswer::Already(message) => (None, Some(message)),
            RoleRequestAnswer::Blocked(blockers) => return Ok(DepartureProgress::Blocked(blockers)),
            RoleRequestAnswer::Refused { kind, why } => {
                return Err(refused(kind, (node, name.clone()), role_request.participle(), why));
            }
        };
        let (done, why) = if wait {
            (true, self.wait_until_done(id, name, role_request).await?)
        } else {
            (self.is_done(id, role_request).await, Vec::new())
        };
        Ok(DepartureProgress::Granted(GrantedRoleRequest {
            node: name.clone(),
            index,
            done,
            already,
            why,
        }))
    }
}
