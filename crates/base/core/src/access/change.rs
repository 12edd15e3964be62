//! Changes of users, roles, bindings and tokens, and the guards on them.
//!
//! Nobody may grant more than they have. A role or a binding grants its rules; a key or a token grants all that its user may
//! do. Rejected: the verbs `bind` and `escalate`, with which Kubernetes lets an administrator lift this guard.

use std::collections::{BTreeMap, BTreeSet};

use super::document::{AccessDocuments, AccessKind, AccessObject, InvalidAccessObject};
use super::policy::{AccessPolicy, GrantedRole, entry_count, grants_of};
use super::{AccessRequest, AccessSubject, AccessVerb, GROUP, resource_of_kind};
use crate::error::ErrorKind;
use crate::limits::{ACCESS_OBJECTS_MAX, ACCESS_PERMISSIONS_MAX};
use crate::resource::ResourceRef;

/// A change of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessEdit {
    /// The object's address.
    pub reference: ResourceRef,
    /// Its new content; none deletes it.
    pub object: Option<AccessObject>,
}

/// Edits that take effect together.
#[derive(Debug, Clone, Copy)]
pub struct AccessChange<'a> {
    /// The author.
    pub subject: AccessSubject<'a>,
    /// The edits, in order.
    pub edits: &'a [AccessEdit],
    /// The token of `operator` is valid after the change, so the cluster has an administrator without any user.
    pub has_operator: bool,
    /// The time, in milliseconds since 1970, by which tokens have expired.
    pub now_ms: u64,
}

/// The reason why a change is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessRefused {
    /// The author may not change the object.
    #[error("{user:?} may not {request}")]
    Denied {
        /// The author.
        user: String,
        /// The missing permission.
        request: String,
    },
    /// The change would grant more than its author has.
    #[error("{user:?} may not write {reference}: it grants the permission to {request}, which {user:?} does not have")]
    Escalation {
        /// The author.
        user: String,
        /// The object.
        reference: String,
        /// The missing permission.
        request: String,
    },
    /// An object does not fit the others.
    #[error(transparent)]
    Invalid(#[from] InvalidAccessObject),
    /// No administrator could log in afterwards.
    #[error(
        "this would remove the last administrator: give another user the role admin first, or run the command as root \
         on a node"
    )]
    LastAdministrator,
    /// A limit is reached.
    #[error("a cluster has at most {limit} {what}: delete some first")]
    TooMany {
        /// The things that are counted.
        what: &'static str,
        /// The limit.
        limit: usize,
    },
}

impl AccessRefused {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Denied { .. } | Self::Escalation { .. } | Self::LastAdministrator => ErrorKind::Denied,
            Self::Invalid(_) => ErrorKind::Invalid,
            Self::TooMany { .. } => ErrorKind::Exhausted,
        }
    }
}

impl AccessPolicy {
    /// Checks a change, and returns the edits that follow from it: a deleted user takes its tokens along, and leaves its
    /// bindings, so that a later user of the same name inherits nothing.
    pub fn check_change(&self, change: AccessChange<'_>) -> Result<Vec<AccessEdit>, AccessRefused> {
        let mut after = self.documents().clone();
        for edit in change.edits {
            self.check_verb(change.subject, edit)?;
            edit.apply_to(&mut after);
        }
        let further = edits_for_deleted_users(&after, change.edits);
        further.iter().for_each(|edit| edit.apply_to(&mut after));
        for edit in change.edits {
            // A later edit of the same change may have replaced it.
            let Some(object) = after.get(&edit.reference) else {
                continue;
            };
            self.check_grant(change.subject, &after, &edit.reference, object)?;
            // A token of a control socket's caller has no `User`, and may do everything: nobody else may write one.
            if change.subject != AccessSubject::Root || !object.is_local_token() {
                check_references(&after, &edit.reference, object)?;
            }
        }
        check_credentials(&after)?;
        for (count, what, limit) in [
            (after.len(), "users, roles, bindings and tokens", ACCESS_OBJECTS_MAX),
            (
                entry_count(&after),
                "permissions in its bound roles",
                ACCESS_PERMISSIONS_MAX,
            ),
        ] {
            if count > limit {
                return Err(AccessRefused::TooMany { what, limit });
            }
        }
        // Root can always repair the cluster, so it may remove anybody.
        let may_lock_out = change.subject == AccessSubject::Root || change.has_operator;
        let had_one = change.subject == AccessSubject::Operator || self.has_administrator(change.now_ms);
        if !may_lock_out {
            let after = Self::new(after);
            // It may have logged in by a client certificate.
            let resigns = self.is_administrator(change.subject) && !after.is_administrator(change.subject);
            if (had_one || resigns) && !after.has_administrator(change.now_ms) {
                return Err(AccessRefused::LastAdministrator);
            }
        }
        Ok(further)
    }

    /// Returns true if an administrator has a key or a valid token. Client certificates are not known here.
    pub fn has_administrator(&self, now_ms: u64) -> bool {
        self.documents().iter().any(|(reference, object)| {
            let user = match object {
                AccessObject::User(spec) if !spec.ssh_keys.is_empty() => &reference.name,
                AccessObject::Token(spec) if spec.expires_ms.is_none_or(|end| end > now_ms) => &spec.user,
                _ => return false,
            };
            self.is_administrator(AccessSubject::User(user))
        })
    }

    fn check_verb(&self, subject: AccessSubject<'_>, edit: &AccessEdit) -> Result<(), AccessRefused> {
        let (verb, name) = match (&edit.object, self.documents().contains_key(&edit.reference)) {
            (None, _) => (AccessVerb::Delete, edit.reference.name.as_str()),
            (Some(_), true) => (AccessVerb::Update, edit.reference.name.as_str()),
            (Some(_), false) => (AccessVerb::Create, ""),
        };
        let request = AccessRequest {
            verb,
            group: GROUP,
            resource: &resource_of_kind(&edit.reference.kind),
            namespace: &edit.reference.namespace,
            name,
        };
        match subject {
            AccessSubject::User(user) if !self.authorize(subject, &request).is_allowed() => {
                Err(AccessRefused::Denied {
                    user: user.to_owned(),
                    request: request.to_string(),
                })
            }
            _ => Ok(()),
        }
    }

    fn check_grant(
        &self,
        subject: AccessSubject<'_>,
        after: &AccessDocuments,
        reference: &ResourceRef,
        object: &AccessObject,
    ) -> Result<(), AccessRefused> {
        let AccessSubject::User(author) = subject else {
            return Ok(());
        };
        let lacks = |role, namespace: &str| self.lacks(subject, role, namespace).map(|request| request.to_string());
        let lacks_of_user = |user: &str| {
            let grants = grants_of(after, user);
            grants
                .iter()
                .find_map(|grant| lacks(GrantedRole::of(after, &grant.role), &grant.binding.namespace))
        };
        let lacking = match object {
            AccessObject::Role(rules) => lacks(GrantedRole::Rules(rules), &reference.namespace),
            AccessObject::Binding(binding) => lacks(GrantedRole::of(after, &binding.role), &reference.namespace),
            AccessObject::User(_) => lacks_of_user(&reference.name),
            AccessObject::Token(token) => lacks_of_user(&token.user),
        };
        lacking.map_or(Ok(()), |request| {
            Err(AccessRefused::Escalation {
                user: author.to_owned(),
                reference: reference.to_string(),
                request,
            })
        })
    }
}

impl AccessEdit {
    fn apply_to(&self, documents: &mut AccessDocuments) {
        match &self.object {
            Some(object) => documents.insert(self.reference.clone(), object.clone()),
            None => documents.remove(&self.reference),
        };
    }
}

fn edits_for_deleted_users(after: &AccessDocuments, edits: &[AccessEdit]) -> Vec<AccessEdit> {
    let is_deleted = |user: &&ResourceRef| AccessKind::of(user) == Some(AccessKind::User) && !after.contains_key(user);
    let users = edits.iter().map(|edit| &edit.reference).filter(is_deleted);
    let deleted: BTreeSet<&String> = users.map(|user| &user.name).collect();
    let edit = |(reference, object): (&ResourceRef, &AccessObject)| {
        let object = match object {
            AccessObject::Token(token) if deleted.contains(&token.user) => None,
            AccessObject::Binding(binding) if binding.users.iter().any(|user| deleted.contains(user)) => {
                let mut binding = binding.clone();
                binding.users.retain(|user| !deleted.contains(user));
                (!binding.users.is_empty()).then_some(AccessObject::Binding(binding))
            }
            _ => return None,
        };
        let reference = reference.clone();
        Some(AccessEdit { reference, object })
    };
    after.iter().filter_map(edit).collect()
}

/// Refuses an object that names a user or a role that does not exist: it is a typing error more often than a plan.
fn check_references(
    after: &AccessDocuments,
    reference: &ResourceRef,
    object: &AccessObject,
) -> Result<(), InvalidAccessObject> {
    let invalid = |why| {
        let reference = reference.clone();
        Err(InvalidAccessObject { reference, why })
    };
    let users = match object {
        AccessObject::Binding(binding) if binding.ready_role().is_none() && !after.contains_key(&binding.role) => {
            return invalid(format!(
                "there is no {}; the built-in ClusterRoles are view, edit, admin and metrics",
                binding.role
            ));
        }
        AccessObject::Binding(binding) => binding.users.as_slice(),
        AccessObject::Token(token) => std::slice::from_ref(&token.user),
        AccessObject::User(_) | AccessObject::Role(_) => &[],
    };
    match users
        .iter()
        .find(|user| !after.contains_key(&AccessKind::User.reference("", user)))
    {
        Some(user) => invalid(format!("there is no user {user:?}; `revoada user add` creates one")),
        None => Ok(()),
    }
}

/// Refuses a key or a token that would authenticate two users.
fn check_credentials(after: &AccessDocuments) -> Result<(), InvalidAccessObject> {
    let mut owners = BTreeMap::new();
    for (reference, object) in after {
        let credentials: Vec<&[u8]> = match object {
            AccessObject::User(spec) => spec.encoded_keys().map(str::as_bytes).collect(),
            AccessObject::Token(spec) => vec![spec.digest.as_bytes()],
            AccessObject::Role(_) | AccessObject::Binding(_) => continue,
        };
        for credential in credentials {
            if let Some(other) = owners.insert(credential, reference).filter(|other| *other != reference) {
                return Err(InvalidAccessObject {
                    reference: reference.clone(),
                    why: format!("{other} has the same key or token, and each belongs to one user"),
                });
            }
        }
    }
    Ok(())
}
