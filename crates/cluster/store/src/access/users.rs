//! The operations behind `revoada user`, `token` and `can`, and the users in snapshots.
//!
//! Each operation is one [`AccessControl::change`] of the documents that `revoada apply` could write too, so it is atomic
//! and has the same guards. It first checks that the caller may make such a change at all, so that an error tells nobody
//! else which users and roles exist. Rejected: building the documents in the client, which would need to read all of them.

mod authorized_key;
mod explain;
mod local_token;
mod messages;
mod snapshot;
#[cfg(test)]
mod tests;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};

use revoada_core::access::{
    AccessKind, AccessObject, AccessRequest, AccessVerb, BindingSpec, GROUP, OPERATOR, ReadyRole, UserSpec,
    resource_of_kind,
};
use revoada_core::limits::NAME_BYTES_MAX;
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef};

pub use crate::snapshot_users::SnapshotUsers;
pub use authorized_key::{AuthorizedKey, AuthorizedKeyError};
pub use messages::*;
pub use tokens::{TOKEN_PREFIX, token_id};

use super::{AccessControl, AccessState, AccessWrite, AuthenticatedCaller, CallerStanding, PlannedAccessChange};
use crate::error::{NotFound, StoreError};
use crate::resources::{ApplyAction, ApplyResult};

/// Length of the digest that ends the name of a binding, in hex digits.
const BINDING_DIGEST_CHARS: usize = 8;
/// The most bytes of the user's name, and of the role's, in the name of a binding.
const BINDING_PART_BYTES_MAX: usize = (NAME_BYTES_MAX - BINDING_DIGEST_CHARS - 2) / 2;

impl AccessControl {
    /// Creates a user unless it exists, and adds the keys and roles that it lacks.
    ///
    /// # Errors
    /// As [`Self::change`].
    pub async fn add_user(
        &self,
        caller: &AuthenticatedCaller,
        addition: &UserAddition,
    ) -> Result<AddedUser, StoreError> {
        let user = reference_of_user(&addition.name)?;
        let wanted = NamedRoles::parse(&addition.roles, addition.namespace.as_deref())?;
        let keys = addition.keys.iter().map(|line| AuthorizedKey::parse(line));
        let keys: Vec<AuthorizedKey> = keys.collect::<Result<_, _>>().map_err(StoreError::invalid)?;
        let allowed = |standing: &CallerStanding| {
            if !keys.is_empty() || wanted.roles.is_empty() {
                require_either(standing, [AccessVerb::Create, AccessVerb::Update], &user)?;
            }
            wanted.require(standing, [AccessVerb::Create; 2])?;
            Ok(standing.clone())
        };
        let standing = caller.check(allowed).await?;
        let plan = |state: &AccessState| {
            let mut writes = Vec::from_iter(with_keys(state, &user, &keys)?);
            writes.extend(wanted.grant(state, &user.name)?);
            Ok(self.with_cleanup(state, &standing, writes))
        };
        let results = self.change(caller, &plan).await?;
        let is_created = |result: &ApplyResult| result.reference == user && result.action == ApplyAction::Created;
        let action = match (results.is_empty(), results.iter().any(is_created)) {
            (true, _) => ApplyAction::Unchanged,
            (false, true) => ApplyAction::Created,
            (false, false) => ApplyAction::Updated,
        };
        let user = self.describe_one(&standing, &user.name);
        Ok(AddedUser { action, user })
    }

    /// Deletes a user with its tokens, and takes it out of its bindings.
    ///
    /// # Errors
    /// `NotFound`, and those of [`Self::change`].
    pub async fn remove_user(&self, caller: &AuthenticatedCaller, name: &str) -> Result<(), StoreError> {
        let user = reference_of_user(name)?;
        let allowed = |standing: &CallerStanding| {
            standing.require_on(AccessVerb::Delete, &user)?;
            Ok(standing.clone())
        };
        let standing = caller.check(allowed).await?;
        let plan = |state: &AccessState| {
            spec_of(state, &user).ok_or_else(|| absent(&user))?;
            Ok(self.with_cleanup(state, &standing, vec![AccessWrite::Delete(user.clone())]))
        };
        self.change(caller, &plan).await.map(drop)
    }

    /// Takes keys and roles from a user.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if the user lacks one of them; those of [`Self::change`].
    pub async fn remove_from_user(
        &self,
        caller: &AuthenticatedCaller,
        name: &str,
        removal: &UserPartsRemoval,
    ) -> Result<(), StoreError> {
        let user = reference_of_user(name)?;
        let unwanted = NamedRoles::parse(&removal.roles, removal.namespace.as_deref())?;
        if removal.keys.is_empty() && unwanted.roles.is_empty() {
            return Err(StoreError::invalid("the request specifies neither a key nor a role"));
        }
        let allowed = |standing: &CallerStanding| {
            if !removal.keys.is_empty() {
                standing.require_on(AccessVerb::Update, &user)?;
            }
            unwanted.require(standing, [AccessVerb::Delete, AccessVerb::Update])?;
            Ok(standing.clone())
        };
        let standing = caller.check(allowed).await?;
        let plan = |state: &AccessState| {
            let mut spec = spec_of(state, &user).ok_or_else(|| absent(&user))?.clone();
            let mut writes = unwanted.revoke(state, name)?;
            let held: BTreeSet<String> = spec.encoded_keys().map(authorized_key::fingerprint).collect();
            if let Some(other) = removal.keys.iter().find(|key| !held.contains(*key)) {
                return Err(StoreError::invalid(format_args!(
                    "{name:?} has no key {other:?}; `revoada user list` shows the fingerprints"
                )));
            }
            if !removal.keys.is_empty() {
                spec.ssh_keys
                    .retain(|line| !removal.keys.contains(&describe_key(line).fingerprint));
                writes.push(put(state, &user, &AccessObject::User(spec))?);
            }
            Ok(self.with_cleanup(state, &standing, writes))
        };
        self.change(caller, &plan).await.map(drop)
    }

    /// Lists the users, each with those of its roles and tokens that the caller may list.
    ///
    /// # Errors
    /// `Denied`, `Unavailable`.
    pub async fn list_users(&self, caller: &AuthenticatedCaller) -> Result<ListedUsers, StoreError> {
        let state = self.newest().await?;
        let standing = caller.standing_in(&state)?;
        standing.require(&on_all(AccessVerb::List, "users", ""))?;
        Ok(ListedUsers {
            operator: self.operator_token_state(&state),
            items: self.describe(&state, &standing, state.policy().users()),
        })
    }

    fn describe_one(&self, standing: &CallerStanding, name: &str) -> ListedUser {
        let mut described = self.describe(&self.at_hand(), standing, &[name.to_owned()]);
        described.pop().unwrap_or_default()
    }

    /// Describes users, as far as the caller may list their documents.
    fn describe(&self, state: &AccessState, standing: &CallerStanding, names: &[String]) -> Vec<ListedUser> {
        let named = |name: &String| ListedUser {
            name: name.clone(),
            ..ListedUser::default()
        };
        let mut users: BTreeMap<&String, ListedUser> = names.iter().map(|name| (name, named(name))).collect();
        let documents = state.policy().documents().iter();
        for (reference, object) in documents.filter(|(reference, _)| may_list(standing, reference)) {
            match object {
                AccessObject::User(spec) => {
                    if let Some(user) = users.get_mut(&reference.name) {
                        user.keys = spec.ssh_keys.iter().map(|line| describe_key(line)).collect();
                    }
                }
                AccessObject::Token(spec) => {
                    if let Some(user) = users.get_mut(&spec.user) {
                        user.tokens.push(self.describe_token(reference, spec));
                    }
                }
                AccessObject::Binding(binding) => {
                    for name in &binding.users {
                        if let Some(user) = users.get_mut(name) {
                            user.roles.push(BoundRole::of(reference, &binding.role));
                        }
                    }
                }
                AccessObject::Role(_) => {}
            }
        }
        users.into_values().collect()
    }
}

/// Roles as a request names them, and the scope of their bindings.
struct NamedRoles<'a> {
    /// The name of each, with its kind if the request has one.
    roles: Vec<(Option<AccessKind>, &'a str)>,
    /// Empty for the whole cluster.
    namespace: &'a str,
}

impl<'a> NamedRoles<'a> {
    fn parse(roles: &'a [String], namespace: Option<&'a str>) -> Result<Self, StoreError> {
        // An empty one is an unset variable of a shell, and must not mean the whole cluster.
        if let Some(namespace) = namespace {
            check_name("a namespace", namespace)?;
        }
        if namespace.is_some() && roles.is_empty() {
            return Err(StoreError::invalid("a namespace was specified without a role"));
        }
        let parse = |role: &'a String| {
            let (kind, name) = match role.split_once('/') {
                Some(("Role", name)) => (Some(AccessKind::Role), name),
                Some(("ClusterRole", name)) => (Some(AccessKind::ClusterRole), name),
                _ => (None, role.as_str()),
            };
            check_name("a role", name).map(|()| (kind, name))
        };
        Ok(Self {
            roles: roles.iter().map(parse).collect::<Result<_, _>>()?,
            namespace: namespace.unwrap_or_default(),
        })
    }

    fn binding(&self, name: &str) -> ResourceRef {
        match self.namespace {
            "" => AccessKind::ClusterRoleBinding.reference("", name),
            namespace => AccessKind::RoleBinding.reference(namespace, name),
        }
    }

    /// Returns an error unless the caller may use one of the verbs on the bindings, or no role is named.
    fn require(&self, standing: &CallerStanding, verbs: [AccessVerb; 2]) -> Result<(), StoreError> {
        match self.roles.is_empty() {
            true => Ok(()),
            false => require_either(standing, verbs, &self.binding("")),
        }
    }

    fn describe_scope(&self) -> String {
        match self.namespace {
            "" => "the whole cluster".to_owned(),
            namespace => format!("the namespace {namespace:?}"),
        }
    }

    /// Finds the role that a name means.
    fn resolve(&self, state: &AccessState, kind: Option<AccessKind>, name: &str) -> Result<ResourceRef, StoreError> {
        let (local, global) = (
            AccessKind::Role.reference(self.namespace, name),
            AccessKind::ClusterRole.reference("", name),
        );
        let ready = ReadyRole::parse(name);
        let is_local = kind != Some(AccessKind::ClusterRole) && state.objects().contains_key(&local);
        let is_global = kind != Some(AccessKind::Role) && (ready.is_some() || state.objects().contains_key(&global));
        match (is_local, is_global) {
            (true, false) => Ok(local),
            (false, true) if ready == Some(ReadyRole::Metrics) && !self.namespace.is_empty() => Err(
                StoreError::invalid("the role metrics grants nothing in a namespace; grant it without one"),
            ),
            (false, true) => Ok(global),
            (true, true) => Err(StoreError::invalid(format_args!(
                "both a Role and a ClusterRole are named {name:?}: write Role/ or ClusterRole/ before the name"
            ))),
            (false, false) => Err(StoreError::invalid(format_args!(
                "there is no role {name:?} for {}: the built-in roles are view, edit, admin and metrics, and a Role \
                 needs -n with its namespace",
                self.describe_scope()
            ))),
        }
    }

    /// Returns the bindings for the roles that the user does not have yet.
    fn grant(&self, state: &AccessState, user: &str) -> Result<Vec<AccessWrite>, StoreError> {
        let roles = self.roles.iter().map(|(kind, name)| self.resolve(state, *kind, name));
        let mut roles: BTreeSet<ResourceRef> = roles.collect::<Result<_, _>>()?;
        for grant in state.policy().grants_of(user) {
            if grant.binding.namespace == self.namespace {
                roles.remove(&grant.role);
            }
        }
        let bind = |role: ResourceRef| {
            let mut reference = self.binding(&binding_name(user, &role, 0));
            // Somebody may have edited a binding of this name, and it must stay as it is.
            for attempt in 1..=state.objects().len() {
                if !state.objects().contains_key(&reference) {
                    break;
                }
                reference.name = binding_name(user, &role, attempt);
            }
            let users = vec![user.to_owned()];
            AccessWrite::of(&reference, &AccessObject::Binding(BindingSpec { users, role }))
        };
        roles.into_iter().map(bind).collect()
    }

    /// Returns the writes that take the user out of every binding of these roles.
    fn revoke(&self, state: &AccessState, user: &str) -> Result<Vec<AccessWrite>, StoreError> {
        let mut grants = state.policy().grants_of(user);
        grants.retain(|grant| grant.binding.namespace == self.namespace);
        let mut bindings = BTreeSet::new();
        for (kind, name) in &self.roles {
            let is_it = |role: &ResourceRef| role.name == *name && kind.is_none_or(|kind| kind.name() == role.kind);
            let mut found = grants.iter().filter(|grant| is_it(&grant.role)).peekable();
            if found.peek().is_none() {
                return Err(StoreError::invalid(format_args!(
                    "{user:?} does not have the role {name:?} in {}; `revoada user list` shows its roles",
                    self.describe_scope()
                )));
            }
            bindings.extend(found.map(|grant| &grant.binding));
        }
        let mut writes = Vec::new();
        for reference in bindings {
            if let Some(AccessObject::Binding(binding)) = state.policy().documents().get(reference) {
                let mut binding = binding.clone();
                binding.users.retain(|other| other != user);
                writes.push(match binding.users.is_empty() {
                    true => AccessWrite::Delete(reference.clone()),
                    false => put(state, reference, &AccessObject::Binding(binding))?,
                });
            }
        }
        Ok(writes)
    }
}

/// Names a binding `USER-ROLE-DIGEST`. The digest distinguishes `a-b` with role `c` from `a` with role `b-c`.
fn binding_name(user: &str, role: &ResourceRef, attempt: usize) -> String {
    let digest = blake3::hash(format!("{user}/{}/{}/{attempt}", role.kind, role.name).as_bytes()).to_hex();
    let cut = |name: &str| {
        let fitting = name
            .char_indices()
            .take_while(|(at, letter)| at + letter.len_utf8() <= BINDING_PART_BYTES_MAX);
        fitting.map(|(_, letter)| letter).collect::<String>()
    };
    format!("{}-{}-{}", cut(user), cut(&role.name), &digest[..BINDING_DIGEST_CHARS])
}

/// Returns the write that creates the user or adds keys to it; none if it has all of them.
fn with_keys(
    state: &AccessState,
    user: &ResourceRef,
    keys: &[AuthorizedKey],
) -> Result<Option<AccessWrite>, StoreError> {
    let former = spec_of(state, user);
    let mut spec = former.cloned().unwrap_or_default();
    for key in keys {
        if !spec.encoded_keys().any(|held| held == key.encoded()) {
            spec.ssh_keys.push(key.line());
        }
    }
    (former != Some(&spec))
        .then(|| put(state, user, &AccessObject::User(spec)))
        .transpose()
}

/// Returns the write of an object, which keeps the labels and annotations of its document.
fn put(state: &AccessState, reference: &ResourceRef, object: &AccessObject) -> Result<AccessWrite, StoreError> {
    let Some(former) = state.objects().get(reference) else {
        return AccessWrite::of(reference, object);
    };
    let mut content = object.content(reference);
    content["metadata"] = former.resource.content["metadata"].clone();
    if !reference.namespace.is_empty() {
        content["metadata"]["namespace"] = reference.namespace.as_str().into();
    }
    Resource::from_content(content, ResourceFormat::Json)
        .map(AccessWrite::Put)
        .map_err(|error| StoreError::invalid_because(format_args!("cannot change {reference}"), error))
}

fn spec_of<'a>(state: &'a AccessState, user: &ResourceRef) -> Option<&'a UserSpec> {
    match state.policy().documents().get(user) {
        Some(AccessObject::User(spec)) => Some(spec),
        _ => None,
    }
}

fn describe_key(line: &str) -> ListedUserKey {
    let mut words = line.split_whitespace();
    ListedUserKey {
        algorithm: words.next().unwrap_or_default().to_owned(),
        fingerprint: authorized_key::fingerprint(words.next().unwrap_or_default()),
        comment: words.collect::<Vec<_>>().join(" "),
    }
}

fn reference_of_user(name: &str) -> Result<ResourceRef, StoreError> {
    if name == OPERATOR {
        return Err(StoreError::invalid(
            "operator is built in, and has only the cluster's own token: `revoada token rotate operator` replaces that, \
             and `revoada token revoke operator` revokes it",
        ));
    }
    check_name("a user", name).map(|()| AccessKind::User.reference("", name))
}

fn check_name(what: &str, name: &str) -> Result<(), StoreError> {
    AccessKind::User.reference("", name).check().map_err(|_| {
        let shown: String = name.chars().take(NAME_BYTES_MAX).collect();
        StoreError::invalid(format_args!(
            "{shown:?} is not a valid name for {what}: a name has 1 to {NAME_BYTES_MAX} bytes, and no '/', '..' or \
             control character"
        ))
    })
}

fn absent(reference: &ResourceRef) -> StoreError {
    let reference = reference.clone();
    NotFound { reference }.into()
}

/// Asks for a verb on all objects of one kind in a namespace.
fn on_all<'a>(verb: AccessVerb, resource: &'a str, namespace: &'a str) -> AccessRequest<'a> {
    AccessRequest {
        verb,
        group: GROUP,
        resource,
        namespace,
        name: "",
    }
}

fn may_list(standing: &CallerStanding, reference: &ResourceRef) -> bool {
    let resource = resource_of_kind(&reference.kind);
    standing.allows(&on_all(AccessVerb::List, &resource, &reference.namespace))
}

fn require_either(
    standing: &CallerStanding,
    [first, second]: [AccessVerb; 2],
    reference: &ResourceRef,
) -> Result<(), StoreError> {
    standing
        .require_on(second, reference)
        .or_else(|_| standing.require_on(first, reference))
}

fn planned(writes: Vec<AccessWrite>) -> PlannedAccessChange {
    PlannedAccessChange {
        writes,
        ..PlannedAccessChange::default()
    }
}
