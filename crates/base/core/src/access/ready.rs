//! The built-in roles.
//!
//! They are code, not documents: the native API stores any kind, so `edit` has to mean "everything but …", which rules that
//! only add cannot express.

use super::{ANY, AccessVerb, GROUP, IMAGES, cluster_resource};

/// A role that every cluster has. A binding names it as a `ClusterRole`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReadyRole {
    /// Reads `/metrics`.
    Metrics,
    /// Reads the cluster and all resources except Secrets, users, roles, bindings and tokens.
    View,
    /// Reads the cluster, and reads and changes all resources except users, roles, bindings and tokens.
    Edit,
    /// Does everything.
    Admin,
}

impl ReadyRole {
    /// Every role. Each includes those before it.
    pub const ALL: [Self; 4] = [Self::Metrics, Self::View, Self::Edit, Self::Admin];

    /// Returns its name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Metrics => "metrics",
            Self::View => "view",
            Self::Edit => "edit",
            Self::Admin => "admin",
        }
    }

    /// Returns the role with this name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }

    /// Describes its permissions, after "may".
    pub const fn summary(self) -> &'static str {
        match self {
            Self::Metrics => "read /metrics",
            Self::View => "read everything but Secrets, users, roles, bindings and tokens",
            Self::Edit => "read and change every resource but users, roles, bindings and tokens",
            Self::Admin => "do everything",
        }
    }

    pub(super) fn allows(self, verb: AccessVerb, group: &str, resource: &str) -> bool {
        use cluster_resource::{CERTIFICATES, CLUSTERS, CONTENT, METRICS, NODES};
        match (self, group) {
            (Self::Admin, _) => true,
            (Self::Metrics, _) => verb.reads() && group == GROUP && resource == METRICS,
            (_, ANY) => false,
            (Self::Edit, GROUP) if [CONTENT, IMAGES].contains(&resource) => verb != AccessVerb::Other,
            // A file may be a backup, with Secrets in it.
            (Self::View, GROUP) if resource == CONTENT => verb == AccessVerb::List,
            (_, GROUP) => verb.reads() && [NODES, CLUSTERS, METRICS, CERTIFICATES, IMAGES].contains(&resource),
            (Self::Edit, _) => verb != AccessVerb::Other,
            (Self::View, _) => verb.reads() && is_visible(group, resource),
        }
    }
}

fn is_visible(group: &str, resource: &str) -> bool {
    match resource.split_once('/') {
        // Kubernetes opens `exec`, `attach`, `portforward` and `proxy` with the verb `get`, too.
        Some((_, subresource)) => ["status", "log", "scale"].contains(&subresource),
        None => resource != ANY && !(group.is_empty() && resource == "secrets"),
    }
}
