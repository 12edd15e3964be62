//! The leader's decision about an operator's request to change a member's role.

use std::future::ready;
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_core::policy::{OperatorRequest, OperatorRequestKind, OperatorRequestRefused};
use revoada_mesh::consensus::ProposeError;
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime};
use revoada_store::admin::RoleRequest;
use revoada_store::admin::departure::DepartureBlocker;
use serde::{Deserialize, Serialize};

use crate::driver::{GrantError, RoleDriver, StayingMembers, StepError};
use crate::quorum::lacks_quorum;
use crate::refusal::LeaderRefusal;

/// The leader's answer to a request, as sent between nodes.
#[derive(Serialize, Deserialize)]
pub(crate) enum RoleRequestAnswer {
    Granted(Option<u64>),
    /// Nothing to do, because the node is in the requested state already. The text explains that.
    Already(String),
    /// A drain or a removal has to wait.
    Blocked(Vec<DepartureBlocker>),
    Refused {
        kind: RefusalKind,
        why: String,
    },
}

impl RoleRequestAnswer {
    /// Returns true if the node that was asked had lost the lead, and has changed nothing.
    pub fn is_from_former_leader(&self) -> bool {
        matches!(self, Self::Refused { why, .. } if *why == StepError::Deposed.to_string())
    }
}

#[derive(Serialize, Deserialize, Clone, Copy)]
pub(crate) enum RefusalKind {
    Unknown,
    Refused,
    Unavailable,
    OutcomeUnknown,
}

impl From<&ProposeError> for RefusalKind {
    fn from(error: &ProposeError) -> Self {
        match error {
            ProposeError::OutcomeUnknown(_) => Self::OutcomeUnknown,
            ProposeError::Unavailable(_) | ProposeError::TooLarge { .. } => Self::Unavailable,
        }
    }
}

impl From<ErrorKind> for RefusalKind {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::Unavailable => Self::Unavailable,
            ErrorKind::OutcomeUnknown => Self::OutcomeUnknown,
            _ => Self::Refused,
        }
    }
}

impl From<LeaderRefusal> for RoleRequestAnswer {
    fn from(LeaderRefusal { kind, why }: LeaderRefusal) -> Self {
        Self::Refused { kind: kind.into(), why }
    }
}

/// Commits a request, without asking the subsystems.
pub(crate) async fn grant<R: Runtime>(
    driver: &RoleDriver<R>,
    node: NodeId,
    role_request: RoleRequest,
    user: Option<String>,
) -> RoleRequestAnswer {
    answer(driver, node, role_request, |asked| {
        driver.grant(asked, user.clone(), None)
    })
    .await
}

/// Returns the answer that a request would get now, and changes nothing.
pub(crate) async fn judge<R: Runtime>(
    driver: &RoleDriver<R>,
    node: NodeId,
    role_request: RoleRequest,
) -> RoleRequestAnswer {
    answer(driver, node, role_request, |asked| ready(driver.judge(&asked))).await
}

/// Commits a removal. Returns none instead if one of the members that it counts on has begun to leave.
pub(crate) async fn grant_if_staying<R: Runtime>(
    driver: &RoleDriver<R>,
    node: NodeId,
    user: Option<String>,
    staying: &StayingMembers,
) -> Option<RoleRequestAnswer> {
    let attempt = |asked| driver.grant(asked, user.clone(), Some(staying));
    let answer = answer(driver, node, RoleRequest::Remove, attempt).await;
    let is_refused = matches!(
        answer,
        RoleRequestAnswer::Refused {
            kind: RefusalKind::Unavailable,
            ..
        }
    );
    let is_outdated = is_refused && !driver.consensus.read(|state| staying.still_stay(state.roles()));
    (!is_outdated).then_some(answer)
}

/// Calls `attempt` until the roles have settled, and converts its result.
async fn answer<R: Runtime, F: Future<Output = Result<Option<u64>, GrantError>>>(
    driver: &RoleDriver<R>,
    node: NodeId,
    role_request: RoleRequest,
    attempt: impl Fn(OperatorRequest) -> F,
) -> RoleRequestAnswer {
    let kind = match role_request {
        RoleRequest::Promote => OperatorRequestKind::Promote,
        RoleRequest::Demote => OperatorRequestKind::Demote,
        RoleRequest::Drain => OperatorRequestKind::Drain,
        RoleRequest::Quarantine => OperatorRequestKind::Quarantine,
        RoleRequest::Restore => OperatorRequestKind::Restore,
        RoleRequest::Remove => OperatorRequestKind::Remove,
    };
    if !driver.consensus.view().leads {
        return RoleRequestAnswer::Refused {
            kind: RefusalKind::Unavailable,
            why: StepError::Deposed.to_string(),
        };
    }
    let refused = |kind, why| RoleRequestAnswer::Refused { kind, why };
    if role_request == RoleRequest::Remove
        && let Some(why) = lacks_quorum(driver).await
    {
        return refused(RefusalKind::Unavailable, why);
    }
    let deadline = InstantOf::<R>::now() + Duration::from_millis(limits::ROLE_REQUEST_SETTLE_MS_MAX);
    let granted = loop {
        match attempt(OperatorRequest { node, kind }).await {
            Err(GrantError::Refused(error)) if error.is_passing() && InstantOf::<R>::now() < deadline => {
                R::sleep(Duration::from_millis(limits::ROLE_REQUEST_POLL_MS)).await;
            }
            granted => break granted,
        }
    };
    match granted {
        Ok(block) => RoleRequestAnswer::Granted(block),
        Err(GrantError::Refused(error)) if error.kind() == ErrorKind::Unavailable => {
            refused(RefusalKind::Unavailable, error.to_string())
        }
        Err(GrantError::Refused(error @ OperatorRequestRefused::UnknownNode { .. })) => {
            refused(RefusalKind::Unknown, error.to_string())
        }
        // A repeated request succeeds, because the first answer may have been lost.
        Err(GrantError::Refused(
            error @ (OperatorRequestRefused::AlreadySo { .. } | OperatorRequestRefused::NothingToRestore { .. }),
        )) => RoleRequestAnswer::Already(error.to_string()),
        Err(GrantError::Refused(error)) => refused(RefusalKind::Refused, error.to_string()),
        Err(GrantError::Step(StepError::Propose(error))) => refused((&error).into(), error.to_string()),
        Err(error @ (GrantError::Step(_) | GrantError::OtherRemoval)) => {
            refused(RefusalKind::Unavailable, error.to_string())
        }
    }
}

/// Commits the removal of a member that may be stolen, so nothing blocks it. The error is the reason why it is refused.
pub(crate) async fn remove_member<R: Runtime>(driver: &RoleDriver<R>, node: NodeId, user: &str) -> Result<(), String> {
    match Box::pin(grant(driver, node, RoleRequest::Remove, Some(user.to_owned()))).await {
        RoleRequestAnswer::Refused { why, .. } => Err(why),
        _ => Ok(()),
    }
}
