//! The objects of a cluster, compiled for decisions.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use revoada_attest::Digest;

use super::document::{AccessDocuments, AccessKind, AccessObject, PolicyRule, TokenSpec};
use super::index::{FrozenTable, RuleTable, hash, mix};
use super::{ANY, AccessRequest, AccessSubject, AccessVerb, GROUP, ReadyRole, cluster_resource};
use crate::resource::ResourceRef;

/// A role that a user has through a binding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleGrant {
    /// The binding. The role applies in its namespace, or in the whole cluster if it has none.
    pub binding: ResourceRef,
    /// The role.
    pub role: ResourceRef,
}

/// The reason why a request is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessGrant<'a> {
    /// Root and `operator` may do everything.
    Administrator,
    /// A built-in role allows it.
    Ready(&'a RoleGrant, ReadyRole),
    /// The rule at this position of the role allows it, from 0.
    Rule(&'a RoleGrant, usize),
}

impl fmt::Display for AccessGrant<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Administrator => f.write_str("root and operator may do everything"),
            Self::Ready(RoleGrant { binding, .. }, role) => {
                write!(
                    f,
                    "{binding} grants the role {}, which may {}",
                    role.name(),
                    role.summary()
                )
            }
            Self::Rule(RoleGrant { binding, role }, rule) => write!(f, "{binding} grants rules[{rule}] of {role}"),
        }
    }
}

/// The answer to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessDecision<'a> {
    /// It is allowed.
    Allowed(AccessGrant<'a>),
    /// No rule allows it, or there is no such user.
    Denied,
}

impl AccessDecision<'_> {
    /// Returns true if the request is allowed.
    pub const fn is_allowed(&self) -> bool {
        matches!(self, Self::Allowed(_))
    }
}

/// The roles of one user in one namespace, or in the whole cluster.
#[derive(Debug, Clone)]
struct UserScope {
    user: String,
    namespace: String,
    /// The widest built-in role.
    ready: Option<(ReadyRole, RoleGrant)>,
    /// The other roles, in the order of `rules`.
    grants: Vec<RoleGrant>,
    /// Shared by the scopes with the same roles.
    rules: Arc<RuleTable>,
}

impl UserScope {
    fn decide(&self, request: &AccessRequest<'_>) -> Option<AccessGrant<'_>> {
        if let Some((role, grant)) = &self.ready
            && role.allows(request.verb, request.group, request.resource)
        {
            return Some(AccessGrant::Ready(grant, *role));
        }
        let entry = self.rules.find(request)?;
        Some(AccessGrant::Rule(&self.grants[entry.role], entry.rule))
    }
}

/// The users of a cluster, their credentials and their permissions.
#[derive(Debug, Clone)]
pub struct AccessPolicy {
    documents: AccessDocuments,
    /// The user of each SSH key, by the key in base64.
    keys: BTreeMap<String, String>,
    tokens: BTreeMap<Digest, TokenSpec>,
    scopes: FrozenTable<UserScope>,
    users: Vec<String>,
}

/// The bindings of each user and namespace, by role.
type BindingsByScope<'a> = BTreeMap<(&'a str, &'a str), BTreeMap<&'a ResourceRef, &'a ResourceRef>>;

/// Groups the bindings of existing users. A binding whose role was deleted is among them, and grants nothing.
fn bindings_by_scope(documents: &AccessDocuments) -> BindingsByScope<'_> {
    let mut scopes = BindingsByScope::new();
    for (reference, object) in documents {
        let AccessObject::Binding(binding) = object else {
            continue;
        };
        let exists = |user: &&String| documents.contains_key(&AccessKind::User.reference("", user));
        for user in binding.users.iter().filter(exists) {
            let scope = scopes.entry((user, &reference.namespace)).or_default();
            scope.entry(&binding.role).or_insert(reference);
        }
    }
    scopes
}

pub(super) fn rules_of<'a>(documents: &'a AccessDocuments, role: &ResourceRef) -> &'a [PolicyRule] {
    match documents.get(role) {
        Some(AccessObject::Role(rules)) => rules,
        _ => &[],
    }
}

/// Counts the entries that [`AccessPolicy::new`] would create at most.
pub(super) fn entry_count(documents: &AccessDocuments) -> usize {
    let scopes = bindings_by_scope(documents);
    let sets: std::collections::BTreeSet<Vec<_>> = scopes.values().map(|roles| roles.keys().collect()).collect();
    let rules = sets.into_iter().flatten().flat_map(|role| rules_of(documents, role));
    rules.map(PolicyRule::target_count).sum::<usize>() + scopes.values().map(BTreeMap::len).sum::<usize>()
}

impl Default for AccessPolicy {
    fn default() -> Self {
        Self::new(AccessDocuments::new())
    }
}

impl AccessPolicy {
    /// Compiles the objects.
    pub fn new(documents: AccessDocuments) -> Self {
        let (mut keys, mut tokens, mut users) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for (reference, object) in &documents {
            match object {
                AccessObject::User(spec) => {
                    keys.extend(spec.encoded_keys().map(|key| (key.to_owned(), reference.name.clone())));
                    users.push(reference.name.clone());
                }
                AccessObject::Token(spec) => drop(tokens.insert(spec.digest, spec.clone())),
                AccessObject::Role(_) | AccessObject::Binding(_) => {}
            }
        }
        let mut tables = BTreeMap::<Vec<ResourceRef>, Arc<RuleTable>>::new();
        let mut scopes = Vec::new();
        for ((user, namespace), bindings) in bindings_by_scope(&documents) {
            let (mut ready, mut grants) = (None, Vec::new());
            for (role, binding) in bindings {
                let grant = RoleGrant {
                    binding: binding.clone(),
                    role: role.clone(),
                };
                match ReadyRole::parse(&role.name).filter(|_| role.namespace.is_empty()) {
                    Some(role) if ready.as_ref().is_none_or(|(wider, _)| role > *wider) => ready = Some((role, grant)),
                    Some(_) => {}
                    None => grants.push(grant),
                }
            }
            let roles = grants.iter().map(|grant| grant.role.clone()).collect();
            let rules = tables.entry(roles).or_insert_with_key(|roles| {
                let rules: Vec<_> = roles.iter().map(|role| rules_of(&documents, role)).collect();
                Arc::new(RuleTable::new(&rules))
            });
            let scope = UserScope {
                user: user.to_owned(),
                namespace: namespace.to_owned(),
                ready,
                grants,
                rules: Arc::clone(rules),
            };
            scopes.push((mix(hash(user), hash(namespace)), scope));
        }
        let scopes = FrozenTable::new(scopes);
        Self {
            documents,
            keys,
            tokens,
            scopes,
            users,
        }
    }

    /// Decides a request. It allocates nothing, and its time does not depend on the number of users or rules.
    pub fn authorize(&self, subject: AccessSubject<'_>, request: &AccessRequest<'_>) -> AccessDecision<'_> {
        let AccessSubject::User(user) = subject else {
            return AccessDecision::Allowed(AccessGrant::Administrator);
        };
        let grant = self
            .scopes_of(user, request.namespace)
            .find_map(|scope| scope.decide(request));
        grant.map_or(AccessDecision::Denied, AccessDecision::Allowed)
    }

    /// Returns the scopes that apply in a namespace: that of the whole cluster, then its own.
    fn scopes_of<'a>(&'a self, user: &str, namespace: &str) -> impl Iterator<Item = &'a UserScope> {
        let user_hash = hash(user);
        let namespaces = std::iter::once("").chain((!namespace.is_empty()).then_some(namespace));
        namespaces.filter_map(move |namespace| {
            let is_it = |scope: &UserScope| scope.user == user && scope.namespace == namespace;
            self.scopes.find(mix(user_hash, hash(namespace)), is_it)
        })
    }

    /// Returns true if the subject may do everything.
    pub fn is_administrator(&self, subject: AccessSubject<'_>) -> bool {
        self.authorize(subject, &AccessRequest::EVERYTHING).is_allowed()
    }

    /// Returns true if the request is allowed for at least one group and resource, where it has `*` for them. A list over
    /// several kinds is refused if this is false, and filtered otherwise. Its time grows with the user's rules.
    pub fn allows_some(&self, subject: AccessSubject<'_>, request: &AccessRequest<'_>) -> bool {
        let AccessSubject::User(user) = subject else {
            return true;
        };
        let meets = |asked: &str, granted: &str| asked == ANY || granted == ANY || asked == granted;
        self.scopes_of(user, request.namespace).any(|scope| {
            let is_ready = scope.ready.as_ref().is_some_and(|(role, _)| {
                let group = if request.group == ANY { "" } else { request.group };
                let resource = if request.resource == ANY {
                    "pods"
                } else {
                    request.resource
                };
                role.allows(request.verb, group, resource)
            });
            is_ready
                || scope.rules.entries().iter().any(|entry| {
                    let [group, resource, name] = &entry.target;
                    entry.verbs & request.verb.bit() != 0
                        && meets(request.group, group)
                        && meets(request.resource, resource)
                        && (name.is_empty() || **name == *request.name)
                })
        })
    }

    /// Returns a permission of `role` that the subject lacks in `namespace`; none if it has all of them.
    pub(super) fn lacks<'a>(
        &self,
        subject: AccessSubject<'_>,
        role: GrantedRole<'a>,
        namespace: &'a str,
    ) -> Option<AccessRequest<'a>> {
        let AccessSubject::User(user) = subject else {
            return None;
        };
        let missing = |verbs: &[AccessVerb], [group, resource, name]: [&'a str; 3]| {
            let mut requests = verbs.iter().map(|verb| AccessRequest {
                verb: *verb,
                group,
                resource,
                namespace,
                name,
            });
            requests.find(|request| !self.authorize(subject, request).is_allowed())
        };
        let ready = match role {
            GrantedRole::Rules(rules) => {
                let lacking =
                    |rule: &'a PolicyRule| rule.targets().find_map(|target| missing(rule.each_verb(), target));
                return rules.iter().find_map(lacking);
            }
            GrantedRole::Ready(ready) => ready,
        };
        let is_wider = |scope: &UserScope| scope.ready.as_ref().is_some_and(|(held, _)| *held >= ready);
        if self.scopes_of(user, namespace).any(is_wider) {
            return None;
        }
        // The verbs that read come first, and `*` last.
        match ready {
            ReadyRole::Metrics => missing(&AccessVerb::ALL[..3], [GROUP, cluster_resource::METRICS, ""]),
            ReadyRole::View => missing(&AccessVerb::ALL[..3], [ANY, ANY, ""]),
            ReadyRole::Edit => missing(&AccessVerb::ALL[..8], [ANY, ANY, ""]),
            ReadyRole::Admin => missing(&AccessVerb::ALL, [ANY, ANY, ""]),
        }
    }

    /// Returns all objects.
    pub fn documents(&self) -> &AccessDocuments {
        &self.documents
    }

    /// Returns the names of the users, in order. `operator` is not among them.
    pub fn users(&self) -> &[String] {
        &self.users
    }

    /// Returns true if a user has this name.
    pub fn has_user(&self, name: &str) -> bool {
        self.users.binary_search_by(|user| user.as_str().cmp(name)).is_ok()
    }

    /// Returns the user of an SSH key, given in base64 as in a `.pub` file.
    pub fn user_of_key(&self, encoded: &str) -> Option<&str> {
        self.keys.get(encoded).map(String::as_str)
    }

    /// Returns the token with this digest, expired or not.
    pub fn token(&self, digest: &Digest) -> Option<&TokenSpec> {
        self.tokens.get(digest)
    }

    /// Counts the tokens that have expired at this time, in milliseconds since 1970.
    pub fn expired_tokens(&self, now_ms: u64) -> usize {
        self.tokens
            .values()
            .filter(|token| token.expires_ms.is_some_and(|end| end <= now_ms))
            .count()
    }

    /// Returns the roles that bindings give a user, in the order of the bindings.
    pub fn grants_of(&self, user: &str) -> Vec<RoleGrant> {
        grants_of(&self.documents, user)
    }
}

pub(super) fn grants_of(documents: &AccessDocuments, user: &str) -> Vec<RoleGrant> {
    let grant = |(reference, object): (&ResourceRef, &AccessObject)| match object {
        AccessObject::Binding(binding) if binding.users.iter().any(|name| name == user) => Some(RoleGrant {
            binding: reference.clone(),
            role: binding.role.clone(),
        }),
        _ => None,
    };
    documents.iter().filter_map(grant).collect()
}

/// The permissions of a role.
#[derive(Clone, Copy)]
pub(super) enum GrantedRole<'a> {
    Ready(ReadyRole),
    Rules(&'a [PolicyRule]),
}

impl<'a> GrantedRole<'a> {
    pub(super) fn of(documents: &'a AccessDocuments, role: &ResourceRef) -> Self {
        match ReadyRole::parse(&role.name).filter(|_| role.namespace.is_empty()) {
            Some(ready) => Self::Ready(ready),
            None => Self::Rules(rules_of(documents, role)),
        }
    }
}
