//! Messages of the introduction: JSON in HTTP/1.1 requests.

use revoada_attest::{Digest, NodeId};
use revoada_core::roster::RosterMember;
use serde::{Deserialize, Serialize};

/// Version of these messages; others are refused.
pub(super) const PROTOCOL: u32 = 1;

/// Path for initial members that exchange their keys.
pub(super) const FOUND: &str = "/revoada/introduction/found";
/// Path for a member that joins.
pub(super) const JOIN: &str = "/revoada/introduction/join";
/// Path for a member that asks if it still is one.
pub(super) const STANDING: &str = "/revoada/introduction/standing";

/// Identity of an initial member, both in the request and in the answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InitialMemberMessage {
    pub protocol: u32,
    /// Its member id, which follows from its URLs and its token.
    pub id: u64,
    /// Its key.
    pub node: NodeId,
    /// Digest of its token and all members.
    pub group: Digest,
    /// The highest feature level that it supports. Versions without feature levels leave it out.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub feature_level: u32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Request of a member that joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JoinRequest {
    pub protocol: u32,
    pub peer_urls: Vec<String>,
    pub node: NodeId,
}

/// Answer to a member that joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JoinResponse {
    pub id: u64,
    pub token: String,
    #[serde(rename = "genesis")]
    pub cluster_file: String,
    pub members: Vec<RosterMember>,
}

/// Request of a member that asks if it still is one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MembershipQuery {
    pub id: u64,
    pub node: NodeId,
}

/// Answer to a member that asks if it still is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MembershipStatus {
    /// It still is one.
    Member,
    /// It was removed.
    Removed,
    /// It is unknown here, at least for now.
    Unknown,
}

/// Refusal of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IntroductionRefusal {
    /// The reason, for programs.
    pub kind: IntroductionRefusalKind,
    /// The reason, for people.
    pub why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum IntroductionRefusalKind {
    /// This member cannot answer yet; try again.
    Later,
    /// It was started for another group, or with other members.
    OtherGroup,
    /// The member has already been bootstrapped, with another key.
    Bootstrapped,
    /// The member was not added.
    NotAdded,
}
