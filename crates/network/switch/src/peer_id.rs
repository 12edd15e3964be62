//! The name of a node between switches.

use serde::{Deserialize, Serialize};

/// A node: the first 16 bytes of its key, as in the records of allocations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PeerId(pub u128);

impl From<PeerId> for String {
    fn from(id: PeerId) -> Self {
        format!("{:032x}", id.0)
    }
}

impl TryFrom<String> for PeerId {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        u128::from_str_radix(&text, 16).map(Self)
    }
}
