//! Users, roles, bindings and tokens, and the one function that decides what a user may do: [`AccessPolicy::authorize`].
//!
//! The objects are documents of the group `revoada.dev` in the words of Kubernetes' RBAC, and mean what they mean there:
//! rules only add permissions, and a `RoleBinding` grants them in its namespace alone. So the native API and the webhook of
//! an API server ask the same question. Rejected: a policy language, which operators would have to learn.

mod bearer;
mod change;
mod document;
mod index;
mod policy;
mod ready;
#[cfg(test)]
mod tests;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use bearer::{bearer_token, token_digest};
pub use change::{AccessChange, AccessEdit, AccessRefused};
pub use document::{
    AccessDocuments, AccessKind, AccessObject, BindingSpec, InvalidAccessObject, PolicyRule, TokenSpec, UserSpec,
};
pub use policy::{AccessDecision, AccessGrant, AccessPolicy, RoleGrant};
pub use ready::ReadyRole;

/// The group of users, roles, bindings and tokens, and of the resources that stand for the cluster itself.
pub const GROUP: &str = "revoada.dev";
/// The group of the jobs that the nodes run.
pub const JOBS_GROUP: &str = "nomad.revoada.dev";
/// The `apiVersion` of the documents.
pub const API_VERSION: &str = "revoada.dev/v1";
/// The user of the cluster's own token.
pub const OPERATOR: &str = "operator";
/// Stands for all groups, resources or verbs.
pub const ANY: &str = "*";

/// Resources of the group `revoada.dev` that stand for parts of the cluster, not for documents.
pub mod cluster_resource {
    /// `get` reads events, the history and the chain; `update` changes roles; `delete` removes or stops a node.
    pub const NODES: &str = "nodes";
    /// `get` reads the logs of Kubernetes' components.
    pub const NODE_LOGS: &str = "nodes/log";
    /// `get` reads the declaration.
    pub const CLUSTERS: &str = "clusters";
    /// `get` reads `/metrics`.
    pub const METRICS: &str = "metrics";
    /// `get` saves a snapshot, which holds all data.
    pub const SNAPSHOTS: &str = "snapshots";
    /// `get` reads the audit logs.
    pub const AUDIT_LOGS: &str = "auditlogs";
    /// `get` reads the state of the CAs.
    pub const CERTIFICATES: &str = "certificates";
    /// `list` names the shared files; `get` reads one; `create` adds, `update` pins and `delete` removes one.
    pub const CONTENT: &str = "content";
    /// All of them.
    pub const ALL: [&str; 8] = [
        NODES,
        NODE_LOGS,
        CLUSTERS,
        METRICS,
        SNAPSHOTS,
        AUDIT_LOGS,
        CERTIFICATES,
        CONTENT,
    ];
}

/// The resource of the group `revoada.dev` for work that reaches the machine that runs it, such as a privileged container.
/// `create` in a namespace allows such work there. Of the built-in roles only `admin` has it.
pub const HOST_ACCESS: &str = "hostaccess";

/// The resource of the group `revoada.dev` for the repositories of the registry. `create` pushes, and `delete` deletes. The
/// repository `team/shop` is in the namespace `team`, and `shop` is in `default`.
pub const IMAGES: &str = "images";

/// Returns true if this is the name of a control socket's caller: `root`, or `uid 1000`. No `User` has such a name.
pub fn is_local_user(name: &str) -> bool {
    name == "root" || name.starts_with("uid ")
}

/// The subject of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessSubject<'a> {
    /// Root or the node's own user, on the control socket. It may do everything.
    Root,
    /// The holder of the cluster's own token, or of a token of a control socket's caller. It may do everything.
    Operator,
    /// A user, by name.
    User(&'a str),
}

/// A verb of Kubernetes' RBAC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessVerb {
    /// Reads one resource.
    Get,
    /// Reads many.
    List,
    /// Follows changes.
    Watch,
    /// Applies a resource that does not exist.
    Create,
    /// Applies a resource that exists.
    Update,
    /// Changes a part of a resource, in Kubernetes.
    Patch,
    /// Deletes one resource.
    Delete,
    /// Deletes many, in Kubernetes.
    DeleteCollection,
    /// Any other verb, such as `impersonate`. Only `*` grants it.
    #[serde(rename = "*")]
    Other,
}

impl AccessVerb {
    /// Every verb.
    pub const ALL: [Self; 9] = [
        Self::Get,
        Self::List,
        Self::Watch,
        Self::Create,
        Self::Update,
        Self::Patch,
        Self::Delete,
        Self::DeleteCollection,
        Self::Other,
    ];

    /// Returns its name in a rule.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::List => "list",
            Self::Watch => "watch",
            Self::Create => "create",
            Self::Update => "update",
            Self::Patch => "patch",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
            Self::Other => ANY,
        }
    }

    /// Returns the verb with this name; `*` is [`Self::Other`].
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|verb| verb.name() == name)
    }

    /// Returns true if the verb changes nothing.
    pub const fn reads(self) -> bool {
        matches!(self, Self::Get | Self::List | Self::Watch)
    }

    const fn bit(self) -> u16 {
        1 << self as u16
    }
}

/// A request for a decision. A `*` as group or resource asks for all of them at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccessRequest<'a> {
    /// The verb.
    pub verb: AccessVerb,
    /// The API group; empty for the core group.
    pub group: &'a str,
    /// The plural in lower case ([`resource_of_kind`]), with a subresource as in `pods/exec`.
    pub resource: &'a str,
    /// The namespace; empty for a resource without one, and for all namespaces at once.
    pub namespace: &'a str,
    /// The name; empty for all names at once, and for a creation, as in Kubernetes.
    pub name: &'a str,
}

impl AccessRequest<'static> {
    /// Asks for everything at once: only administrators get it.
    pub const EVERYTHING: Self = Self {
        verb: AccessVerb::Other,
        group: ANY,
        resource: ANY,
        namespace: "",
        name: "",
    };

    /// Asks for a verb on one of [`cluster_resource`].
    pub const fn of_cluster(verb: AccessVerb, resource: &'static str) -> Self {
        Self {
            verb,
            group: GROUP,
            resource,
            namespace: "",
            name: "",
        }
    }
}

/// Completes "may not …": `delete secrets "db" in the namespace "prod"`.
impl fmt::Display for AccessRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.verb {
            AccessVerb::Other => f.write_str("do everything with ")?,
            verb => write!(f, "{} ", verb.name())?,
        }
        let (group, resource) = (self.group.escape_debug(), self.resource.escape_debug());
        match (self.resource, self.group) {
            (ANY, ANY) => f.write_str("all resources")?,
            (ANY, "") => f.write_str("all resources of the core group")?,
            (ANY, _) => write!(f, "all resources of {group}")?,
            (_, "") => write!(f, "{resource}")?,
            (_, ANY) => write!(f, "{resource} of all groups")?,
            _ => write!(f, "{resource}.{group}")?,
        }
        if !self.name.is_empty() {
            write!(f, " {:?}", self.name)?;
        }
        match self.namespace {
            "" => f.write_str(" in the whole cluster"),
            namespace => write!(f, " in the namespace {namespace:?}"),
        }
    }
}

/// Returns the name of a kind in rules: `ConfigMap` is `configmaps`, `NetworkPolicy` is `networkpolicies`.
///
/// It is the plural of every kind that Kubernetes has itself. A custom resource may declare another one.
pub fn resource_of_kind(kind: &str) -> String {
    let mut name = String::with_capacity(kind.len() + 3);
    name.push_str(kind);
    name.make_ascii_lowercase();
    let follows_consonant = |stem: &str| !stem.ends_with(['a', 'e', 'i', 'o', 'u']);
    if name.strip_suffix('y').is_some_and(follows_consonant) {
        name.pop();
        name.push_str("ies");
    } else if name != "endpoints" {
        let hisses = ["s", "x", "z", "ch", "sh"].iter().any(|end| name.ends_with(end));
        name.push_str(if hisses { "es" } else { "s" });
    }
    name
}
