//! The leader's refusal of an operator's request that another node forwards to it.

use revoada_core::error::ErrorKind;
use revoada_core::machine::CommandRefused;
use revoada_mesh::consensus::ProposeError;
use revoada_store::admin::AdminError;
use revoada_store::{OutcomeUnknown, Unavailable};
use serde::{Deserialize, Serialize};

/// The leader's refusal, as it is sent between nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LeaderRefusal {
    /// The condition. A client repeats a request that was `Unavailable`.
    pub kind: ErrorKind,
    /// The reason, with the next step.
    pub why: String,
}

impl LeaderRefusal {
    /// Creates a refusal.
    pub fn new(kind: ErrorKind, why: impl Into<String>) -> Self {
        Self { kind, why: why.into() }
    }
}

impl From<CommandRefused> for LeaderRefusal {
    fn from(refused: CommandRefused) -> Self {
        Self::new(refused.kind, refused.reason)
    }
}

impl From<ProposeError> for LeaderRefusal {
    fn from(error: ProposeError) -> Self {
        let kind = match error {
            ProposeError::OutcomeUnknown(_) => ErrorKind::OutcomeUnknown,
            ProposeError::Unavailable(_) | ProposeError::TooLarge { .. } => ErrorKind::Unavailable,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<LeaderRefusal> for AdminError {
    fn from(LeaderRefusal { kind, why }: LeaderRefusal) -> Self {
        match kind {
            ErrorKind::Unavailable => Unavailable::new(why).into(),
            ErrorKind::OutcomeUnknown => OutcomeUnknown::new(why).into(),
            ErrorKind::Unsupported => Self::Unsupported { what: why },
            ErrorKind::Invalid => Self::Invalid {
                what: why,
                source: None,
            },
            kind => Self::ByLeader { kind, what: why },
        }
    }
}
