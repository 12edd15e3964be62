//! The leader's decision about an operator's request to change a member's role.

use std::time::Duration;

use revoada_attest::NodeId;
use revoada_core::FeatureLevel;
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_core::policy::{OperatorRequest, OperatorRequestKind, OperatorRequestRefused};
use revoada_mesh::consensus::ProposeError;
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime};
use revoada_store::admin::RoleRequest;
use serde::{Deserialize, Serialize};

use crate::driver::{GrantError, RoleDriver, StepError};
use crate::quorum::lacks_quorum;

/// The leader's answer to a request, as sent between nodes.
#[derive(Serialize, Deserialize)]
pub(crate) enum RoleRequestAnswer {
    Granted(Option<u64>),
    /// Nothing to do, because the node is in the requested state already. The text explains that.
    Already(String),
    Refused {
        kind: RefusalKind,
        why: String,
    },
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

pub(crate) async fn grant<R: Runtime>(
    driver: &RoleDriver<R>,
    node: NodeId,
    role_request: RoleRequest,
    user: Option<String>,
) -> RoleRequestAnswer {
    let kind = match role_request {
        RoleRequest::Promote => OperatorRequestKind::Promote,
        RoleRequest::Demote => OperatorRequestKind::Demote,
        RoleRequest::Drain | RoleRequest::MayDrain => OperatorRequestKind::Drain,
        RoleRequest::Quarantine => OperatorRequestKind::Quarantine,
        RoleRequest::Restore => OperatorRequestKind::Restore,
        RoleRequest::Remove => OperatorRequestKind::Remove,
    };
    if !driver.consensus.view().leads {
        return RoleRequestAnswer::Refused {
            kind: RefusalKind::Unavailable,
            why: "this node is no longer the leader".to_owned(),
        };
    }
    let refused = |kind, why| RoleRequestAnswer::Refused { kind, why };
    let level = driver.consensus.read(|state| state.feature_level());
    if role_request == RoleRequest::Remove && level < FeatureLevel::JOINS {
        let why = "older nodes do not support removing a node: run `revoada upgrade finish` first";
        return refused(RefusalKind::Refused, why.to_owned());
    }
    if role_request == RoleRequest::Remove
        && let Some(why) = lacks_quorum(driver).await
    {
        return refused(RefusalKind::Unavailable, why);
    }
    let deadline = InstantOf::<R>::now() + Duration::from_millis(limits::ROLE_REQUEST_SETTLE_MS_MAX);
    let granted = loop {
        let asked = OperatorRequest { node, kind };
        let granted = match role_request {
            RoleRequest::MayDrain => driver.judge(&asked),
            _ => driver.grant(asked, user.clone()).await,
        };
        match granted {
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
        Err(GrantError::Step(error)) => refused(RefusalKind::Unavailable, error.to_string()),
    }
}

/// Commits the removal of a member on the leader. The error is the reason why it is refused.
pub(crate) async fn remove_member<R: Runtime>(driver: &RoleDriver<R>, node: NodeId, user: &str) -> Result<(), String> {
    match Box::pin(grant(driver, node, RoleRequest::Remove, Some(user.to_owned()))).await {
        RoleRequestAnswer::Granted(_) | RoleRequestAnswer::Already(_) => Ok(()),
        RoleRequestAnswer::Refused { why, .. } => Err(why),
    }
}
