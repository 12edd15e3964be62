//! The documents of users, roles, bindings and tokens: reading, validating and writing them.

use std::collections::BTreeMap;

use revoada_attest::Digest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{
    ANY, API_VERSION, AccessVerb, GROUP, OPERATOR, ReadyRole, cluster_resource, is_local_user, resource_of_kind,
};
use crate::limits::{ACCESS_KEYS_MAX, ACCESS_ROLE_PERMISSIONS_MAX};
use crate::resource::ResourceRef;

/// All objects of a cluster.
pub type AccessDocuments = BTreeMap<ResourceRef, AccessObject>;

/// A kind of the group `revoada.dev` that decides about access.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AccessKind {
    /// A person or a program.
    User,
    /// The digest of a bearer token.
    Token,
    /// Rules for the bindings of one namespace.
    Role,
    /// Rules for any binding.
    ClusterRole,
    /// Grants a role in its own namespace.
    RoleBinding,
    /// Grants a role in the whole cluster.
    ClusterRoleBinding,
}

impl AccessKind {
    /// Every kind.
    pub const ALL: [Self; 6] = [
        Self::User,
        Self::Token,
        Self::Role,
        Self::ClusterRole,
        Self::RoleBinding,
        Self::ClusterRoleBinding,
    ];

    /// Returns the `kind` of its documents.
    pub const fn name(self) -> &'static str {
        match self {
            Self::User => "User",
            Self::Token => "Token",
            Self::Role => "Role",
            Self::ClusterRole => "ClusterRole",
            Self::RoleBinding => "RoleBinding",
            Self::ClusterRoleBinding => "ClusterRoleBinding",
        }
    }

    /// Returns the kind with this name.
    pub fn parse(kind: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == kind)
    }

    /// Returns the kind of a resource; none for any other resource, Kubernetes' own roles included.
    pub fn of(reference: &ResourceRef) -> Option<Self> {
        (reference.group == GROUP).then(|| Self::parse(&reference.kind))?
    }

    /// Returns the address of an object of this kind.
    pub fn reference(self, namespace: &str, name: &str) -> ResourceRef {
        ResourceRef {
            group: GROUP.to_owned(),
            kind: self.name().to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// The `spec` of a `User`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct UserSpec {
    /// Public keys, each a line of an `authorized_keys` file without options.
    #[serde(default)]
    pub ssh_keys: Vec<String>,
}

impl UserSpec {
    /// Returns the keys in base64, without types and comments.
    pub fn encoded_keys(&self) -> impl Iterator<Item = &str> {
        self.ssh_keys.iter().filter_map(|line| line.split_whitespace().nth(1))
    }
}

/// The `spec` of a `Token`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenSpec {
    /// The user whom it authenticates.
    pub user: String,
    /// The BLAKE3 digest of the token, which is stored nowhere.
    pub digest: Digest,
    /// The time of its creation, in milliseconds since 1970.
    #[serde(default)]
    pub created_ms: u64,
    /// The time at which it expires, in milliseconds since 1970; none if it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
}

/// A rule of a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PolicyRule {
    /// The groups: empty for the core group, `*` for all.
    pub api_groups: Vec<String>,
    /// Plurals in lower case, or `*`. A document may name a kind instead.
    pub resources: Vec<String>,
    /// The verbs, or `*`.
    pub verbs: Vec<AccessVerb>,
    /// The names; none for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
}

impl PolicyRule {
    /// Returns its verbs, with `*` spelled out.
    pub(super) fn each_verb(&self) -> &[AccessVerb] {
        match self.verbs.contains(&AccessVerb::Other) {
            true => &AccessVerb::ALL,
            false => &self.verbs,
        }
    }

    /// Returns every combination of group, resource and name; the name is empty for all.
    pub(super) fn targets(&self) -> impl Iterator<Item = [&str; 3]> {
        let names = || {
            let all = self.resource_names.is_empty().then_some("");
            self.resource_names.iter().map(String::as_str).chain(all)
        };
        self.api_groups.iter().flat_map(move |group| {
            let resources = self.resources.iter();
            resources.flat_map(move |resource| names().map(move |name| [group.as_str(), resource.as_str(), name]))
        })
    }

    /// Counts [`Self::targets`].
    pub(super) fn target_count(&self) -> usize {
        let pairs = self.api_groups.len().saturating_mul(self.resources.len());
        pairs.saturating_mul(self.resource_names.len().max(1))
    }
}

/// The content of a binding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BindingSpec {
    /// The names of the users.
    pub users: Vec<String>,
    /// The `Role` in the binding's namespace, or the `ClusterRole`.
    pub role: ResourceRef,
}

impl BindingSpec {
    /// Returns the built-in role that it names, if it names one.
    pub fn ready_role(&self) -> Option<ReadyRole> {
        self.role
            .namespace
            .is_empty()
            .then(|| ReadyRole::parse(&self.role.name))?
    }
}

/// The validated content of a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessObject {
    /// A `User`.
    User(UserSpec),
    /// A `Token`.
    Token(TokenSpec),
    /// A `Role` or a `ClusterRole`.
    Role(Vec<PolicyRule>),
    /// A `RoleBinding` or a `ClusterRoleBinding`.
    Binding(BindingSpec),
}

/// A document that is not a valid user, role, binding or token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reference} is not valid: {why}")]
pub struct InvalidAccessObject {
    /// Its address.
    pub reference: ResourceRef,
    /// The mistake, and the remedy.
    pub why: String,
}

/// A subject or a `roleRef` of a binding.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NamedObject {
    kind: String,
    name: String,
    api_group: Option<String>,
}

impl AccessObject {
    /// Reads the content of the document at `reference`.
    pub fn parse(reference: &ResourceRef, content: &Value) -> Result<Self, InvalidAccessObject> {
        Self::read(reference, content).map_err(|why| InvalidAccessObject {
            reference: reference.clone(),
            why,
        })
    }

    fn read(reference: &ResourceRef, content: &Value) -> Result<Self, String> {
        let kind = AccessKind::of(reference).ok_or("it is not a user, role, binding or token")?;
        if content["apiVersion"] != API_VERSION {
            return Err(format!("its apiVersion must be {API_VERSION}"));
        }
        let is_namespaced = matches!(kind, AccessKind::Role | AccessKind::RoleBinding);
        match (is_namespaced, reference.namespace.is_empty()) {
            (true, true) => {
                let kind = kind.name();
                return Err(format!(
                    "a {kind} needs a namespace; a Cluster{kind} is for the whole cluster"
                ));
            }
            (false, false) => return Err(format!("a {} must not have a namespace", kind.name())),
            _ => {}
        }
        match kind {
            AccessKind::User => {
                only_fields(content, &["spec"])?;
                let spec = field::<Option<UserSpec>>(content, "spec")?.unwrap_or_default();
                check_user(&reference.name, &spec).map(|()| Self::User(spec))
            }
            AccessKind::Token => {
                only_fields(content, &["spec"])?;
                field(content, "spec").map(Self::Token)
            }
            AccessKind::Role | AccessKind::ClusterRole => {
                if kind == AccessKind::ClusterRole && ReadyRole::parse(&reference.name).is_some() {
                    return Err("a built-in role has this name; choose another one".to_owned());
                }
                only_fields(content, &["rules"])?;
                read_rules(content).map(Self::Role)
            }
            AccessKind::RoleBinding | AccessKind::ClusterRoleBinding => {
                only_fields(content, &["subjects", "roleRef"])?;
                read_binding(reference, content).map(Self::Binding)
            }
        }
    }

    /// Returns true for a token of a control socket's caller.
    pub fn is_local_token(&self) -> bool {
        matches!(self, Self::Token(spec) if is_local_user(&spec.user))
    }

    /// Returns the content of its document at `reference`.
    pub fn content(&self, reference: &ResourceRef) -> Value {
        let mut content =
            json!({"apiVersion": API_VERSION, "kind": reference.kind, "metadata": {"name": reference.name}});
        if !reference.namespace.is_empty() {
            content["metadata"]["namespace"] = json!(reference.namespace);
        }
        match self {
            Self::User(spec) => content["spec"] = json!(spec),
            Self::Token(spec) => content["spec"] = json!(spec),
            Self::Role(rules) => content["rules"] = json!(rules),
            Self::Binding(BindingSpec { users, role }) => {
                content["subjects"] = users.iter().map(|name| json!({"kind": "User", "name": name})).collect();
                content["roleRef"] = json!({"kind": role.kind, "name": role.name});
            }
        }
        content
    }
}

fn only_fields(content: &Value, own: &[&str]) -> Result<(), String> {
    let is_known = |name: &&String| {
        ["apiVersion", "kind", "metadata"]
            .iter()
            .chain(own)
            .any(|known| known == name)
    };
    match content
        .as_object()
        .into_iter()
        .flat_map(Map::keys)
        .find(|name| !is_known(name))
    {
        Some(unknown) => Err(format!("it has no field {unknown:?}, only {}", own.join(" and "))),
        None => Ok(()),
    }
}

fn field<T: DeserializeOwned>(content: &Value, name: &str) -> Result<T, String> {
    T::deserialize(&content[name]).map_err(|error| match content.get(name) {
        Some(_) => format!("{name}: {}", error.to_string().escape_debug()),
        None => format!("it needs the field {name}"),
    })
}

fn check_user(name: &str, spec: &UserSpec) -> Result<(), String> {
    // The audit log uses the first two for callers that are not users, and Kubernetes reserves the last.
    if name == OPERATOR || is_local_user(name) || name.starts_with("system:") {
        return Err("this name is reserved; choose another one".to_owned());
    }
    if name.trim() != name {
        return Err("the name begins or ends with a space".to_owned());
    }
    if spec.ssh_keys.len() > ACCESS_KEYS_MAX {
        return Err(format!("a user has at most {ACCESS_KEYS_MAX} keys"));
    }
    let is_key = |line: &String| {
        let mut words = line.split_whitespace();
        let is_type = |word: &str| ["ssh-", "ecdsa-", "sk-"].iter().any(|start| word.starts_with(start));
        let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
        let is_encoded = |word: &str| word.starts_with("AAAA") && word.bytes().all(is_base64);
        words.next().is_some_and(is_type) && words.next().is_some_and(is_encoded) && !line.trim().contains('\n')
    };
    match spec.ssh_keys.iter().position(|line| !is_key(line)) {
        Some(index) => Err(format!(
            "spec.sshKeys[{index}] is not a public key: it is the line of a .pub file, such as `ssh-ed25519 AAAA…`"
        )),
        None => Ok(()),
    }
}

fn read_rules(content: &Value) -> Result<Vec<PolicyRule>, String> {
    let mut rules = field::<Option<Vec<PolicyRule>>>(content, "rules")?.unwrap_or_default();
    if rules.is_empty() {
        return Err("it has no rules; a rule has apiGroups, resources and verbs".to_owned());
    }
    for (index, rule) in rules.iter_mut().enumerate() {
        normalize(rule).map_err(|why| format!("rules[{index}] {why}"))?;
    }
    let permissions = rules
        .iter()
        .map(PolicyRule::target_count)
        .fold(0, usize::saturating_add);
    if permissions > ACCESS_ROLE_PERMISSIONS_MAX {
        return Err(format!(
            "its rules combine {permissions} groups, resources and names, and the limit is {ACCESS_ROLE_PERMISSIONS_MAX}"
        ));
    }
    Ok(rules)
}

/// Replaces kinds by their plurals, and refuses a rule that can match nothing.
fn normalize(rule: &mut PolicyRule) -> Result<(), String> {
    for (name, is_empty) in [
        ("apiGroups; \"\" is the core group", rule.api_groups.is_empty()),
        ("resources", rule.resources.is_empty()),
        ("verbs", rule.verbs.is_empty()),
    ] {
        if is_empty {
            return Err(format!("names no {name}"));
        }
    }
    for resource in &mut rule.resources {
        if resource.starts_with(|first: char| first.is_ascii_uppercase()) && !resource.contains('/') {
            *resource = resource_of_kind(resource);
        }
        let is_plural = !resource.is_empty()
            && !resource
                .chars()
                .any(|letter| letter == '*' || letter.is_ascii_uppercase());
        if resource != ANY && !is_plural {
            return Err(format!(
                "has the resource {resource:?}: write `configmaps`, `pods/log`, or `*` alone"
            ));
        }
    }
    if let Some(group) = rule
        .api_groups
        .iter()
        .find(|group| *group != ANY && group.contains(['*', '/']))
    {
        return Err(format!(
            "has the group {group:?}: write it without a version, as in `apps`, or `*` alone"
        ));
    }
    if rule.resource_names.iter().any(|name| name.is_empty() || name == ANY) {
        return Err("has an empty name or `*` in resourceNames; without that field it applies to all names".to_owned());
    }
    if rule.api_groups == [GROUP] {
        let kinds = AccessKind::ALL.iter().map(|kind| resource_of_kind(kind.name()));
        let known: Vec<String> = kinds
            .chain(
                cluster_resource::ALL
                    .into_iter()
                    .chain([super::HOST_ACCESS, super::IMAGES])
                    .map(str::to_owned),
            )
            .collect();
        if let Some(unknown) = rule.resources.iter().find(|name| *name != ANY && !known.contains(name)) {
            return Err(format!(
                "has the resource {unknown:?}, but {GROUP} has only {}",
                known.join(", ")
            ));
        }
    }
    Ok(())
}

fn read_binding(reference: &ResourceRef, content: &Value) -> Result<BindingSpec, String> {
    let subjects = field::<Option<Vec<NamedObject>>>(content, "subjects")?.unwrap_or_default();
    let role: NamedObject = field(content, "roleRef")?;
    if subjects.is_empty() {
        return Err("it has no subjects; a subject is {kind: User, name: NAME}".to_owned());
    }
    if let Some(other) = subjects.iter().find(|subject| subject.kind != "User") {
        return Err(format!(
            "a subject has the kind {:?}, and only User is supported",
            other.kind
        ));
    }
    if role.api_group.as_ref().is_some_and(|group| group != GROUP) {
        return Err(format!(
            "roleRef.apiGroup must be {GROUP}: Kubernetes' own roles grant nothing here"
        ));
    }
    let role = match AccessKind::parse(&role.kind) {
        Some(kind @ AccessKind::ClusterRole) => kind.reference("", &role.name),
        Some(kind @ AccessKind::Role) if !reference.namespace.is_empty() => {
            kind.reference(&reference.namespace, &role.name)
        }
        _ => return Err("roleRef.kind must be ClusterRole, or Role in a RoleBinding".to_owned()),
    };
    role.check().map_err(|refusal| format!("roleRef: {refusal}"))?;
    let users = subjects.into_iter().map(|subject| subject.name).collect();
    Ok(BindingSpec { users, role })
}
