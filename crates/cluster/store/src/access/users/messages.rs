//! The requests and answers of the routes for users and tokens, in JSON.

use revoada_core::access::{AccessVerb, PolicyRule};
use revoada_core::resource::ResourceRef;
use serde::{Deserialize, Serialize};

use crate::limits::TOKEN_TTL_MS_DEFAULT;
use crate::resources::ApplyAction;

/// A request to create a user, or to add to one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserAddition {
    /// The user's name.
    pub name: String,
    /// Public SSH keys, each the line of a `.pub` file.
    #[serde(default)]
    pub keys: Vec<String>,
    /// Roles, each `NAME`, `Role/NAME` or `ClusterRole/NAME`.
    #[serde(default)]
    pub roles: Vec<String>,
    /// The namespace in which the roles apply; none for the whole cluster.
    pub namespace: Option<String>,
}

/// The answer to a [`UserAddition`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddedUser {
    /// The effect on the user.
    pub action: ApplyAction,
    /// The user afterwards.
    pub user: ListedUser,
}

/// A request to take keys and roles from a user.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserPartsRemoval {
    /// The fingerprints of the keys.
    #[serde(default)]
    pub keys: Vec<String>,
    /// The roles, as in [`UserAddition`].
    #[serde(default)]
    pub roles: Vec<String>,
    /// The namespace in which the user has them; none for the whole cluster.
    pub namespace: Option<String>,
}

/// The users of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedUsers {
    /// The token of the built-in user `operator`.
    pub operator: OperatorTokenState,
    /// The other users, by name.
    pub items: Vec<ListedUser>,
}

/// The state of the cluster's own token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperatorTokenState {
    /// The nodes accept it.
    Valid,
    /// An administrator has revoked it.
    Revoked,
    /// The cluster never had one, or has removed a node that may have it.
    Absent,
}

impl OperatorTokenState {
    /// Returns the name used in every output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Revoked => "revoked",
            Self::Absent => "absent",
        }
    }
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListedUser {
    /// Its name.
    pub name: String,
    /// Its roles.
    pub roles: Vec<BoundRole>,
    /// Its SSH keys.
    pub keys: Vec<ListedUserKey>,
    /// Its tokens.
    pub tokens: Vec<ListedToken>,
}

/// A role that a binding gives a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundRole {
    /// The role's name.
    pub name: String,
    /// `Role` or `ClusterRole`.
    pub kind: String,
    /// The namespace in which it applies; empty for the whole cluster.
    pub namespace: String,
    /// The binding's name.
    pub binding: String,
}

impl BoundRole {
    pub(super) fn of(binding: &ResourceRef, role: &ResourceRef) -> Self {
        Self {
            name: role.name.clone(),
            kind: role.kind.clone(),
            namespace: binding.namespace.clone(),
            binding: binding.name.clone(),
        }
    }
}

/// An SSH key of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedUserKey {
    /// Its type, such as `ssh-ed25519`.
    pub algorithm: String,
    /// Its fingerprint, as `ssh-keygen -l` prints it.
    pub fingerprint: String,
    /// The comment of its line.
    pub comment: String,
}

/// A request for a new token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenCreation {
    /// The user, who is created if missing.
    pub user: String,
    /// The roles of a new user, as in [`UserAddition`]. An existing user must have them already.
    #[serde(default)]
    pub roles: Vec<String>,
    /// The namespace in which they apply; none for the whole cluster.
    pub namespace: Option<String>,
    /// The token's lifetime; `null` if it never expires. Without the field it is 90 days.
    #[serde(default = "default_ttl_ms")]
    pub ttl_ms: Option<u64>,
}

const fn default_ttl_ms() -> Option<u64> {
    Some(TOKEN_TTL_MS_DEFAULT)
}

/// A new token. It has no `Debug`, so that no log gets it.
#[derive(Clone, Serialize, Deserialize)]
pub struct CreatedToken {
    /// The secret, which is stored nowhere.
    pub token: String,
    /// Its record.
    #[serde(flatten)]
    pub listed: ListedToken,
    /// The roles of its user, which are those of the token.
    pub roles: Vec<BoundRole>,
}

/// The record of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedToken {
    /// The name of its document.
    pub id: String,
    /// Its user.
    pub user: String,
    /// The time of its creation, in milliseconds since 1970.
    pub created_ms: u64,
    /// The time at which it expires, in milliseconds since 1970; none if it never does.
    pub expires_ms: Option<u64>,
    /// It has expired by the clock of the node that answers.
    pub expired: bool,
}

/// The tokens of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedTokens {
    /// The token of the built-in user `operator`.
    pub operator: OperatorTokenState,
    /// The other tokens, by user and age.
    pub items: Vec<ListedToken>,
}

/// A request to revoke tokens, all or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenRevocation {
    /// Their ids; `operator` is the cluster's own token.
    pub ids: Vec<String>,
}

/// A question about one permission of a user. The fields are those of an
/// [`AccessRequest`](revoada_core::access::AccessRequest).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PermissionQuestion {
    /// The user; empty for the caller.
    pub user: String,
    /// The verb.
    pub verb: AccessVerb,
    /// The API group; empty for the core group.
    #[serde(default)]
    pub group: String,
    /// The plural in lower case, perhaps with a subresource.
    pub resource: String,
    /// The namespace; empty for a resource without one, and for all at once.
    #[serde(default)]
    pub namespace: String,
    /// The name; empty for all at once.
    #[serde(default)]
    pub name: String,
}

/// The answer to a [`PermissionQuestion`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermissionAnswer {
    /// The user may do it.
    pub allowed: bool,
    /// The question as it was decided, without the parts that do not count for its verb and resource.
    pub request: PermissionQuestion,
    /// The reason, for people.
    pub reason: String,
    /// The role and the binding that allow it; none for root and `operator`.
    pub role: Option<BoundRole>,
    /// The position of the deciding rule in that role, from 0; none for a built-in role.
    pub rule_index: Option<usize>,
    /// The deciding rule.
    pub rule: Option<PolicyRule>,
    /// The user's roles.
    pub roles: Vec<BoundRole>,
}
