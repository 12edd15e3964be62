//! Tests of documents, decisions, and the guards on changes.

use serde_json::{Value, json};

use super::*;
use crate::resource::ResourceRef;

/// Reads `KIND [NAMESPACE/]NAME` with these further fields.
fn parse(address: &str, mut content: Value) -> Result<AccessEdit, InvalidAccessObject> {
    let (kind, name) = address.split_once(' ').unwrap();
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    let reference = AccessKind::parse(kind).unwrap().reference(namespace, name);
    content["apiVersion"] = API_VERSION.into();
    let object = Some(AccessObject::parse(&reference, &content)?);
    Ok(AccessEdit { reference, object })
}

fn user(name: &str) -> AccessEdit {
    let key = format!("ssh-ed25519 AAAA{name} {name}@laptop");
    parse(&format!("User {name}"), json!({"spec": {"sshKeys": [key]}})).unwrap()
}

fn token(user: &str, expires_ms: u64) -> AccessEdit {
    let spec =
        json!({"user": user, "digest": blake3::hash(user.as_bytes()).to_hex().as_str(), "expiresMs": expires_ms});
    parse(&format!("Token {user}"), json!({ "spec": spec })).unwrap()
}

fn role(address: &str, groups: &[&str], resources: &[&str], verbs: &[&str]) -> AccessEdit {
    parse(
        address,
        json!({"rules": [{"apiGroups": groups, "resources": resources, "verbs": verbs}]}),
    )
    .unwrap()
}

fn binding(address: &str, role: &str, users: &[&str]) -> AccessEdit {
    let (kind, name) = role.split_once(' ').unwrap_or(("ClusterRole", role));
    let subjects: Value = users.iter().map(|name| json!({"kind": "User", "name": name})).collect();
    parse(
        address,
        json!({"subjects": subjects, "roleRef": {"kind": kind, "name": name}}),
    )
    .unwrap()
}

fn deleted(edit: AccessEdit) -> AccessEdit {
    AccessEdit { object: None, ..edit }
}

fn policy(edits: &[AccessEdit]) -> AccessPolicy {
    let document = |edit: &AccessEdit| (edit.reference.clone(), edit.object.clone().unwrap());
    AccessPolicy::new(edits.iter().map(document).collect())
}

/// Decides `USER VERB GROUP RESOURCE NAMESPACE NAME`, with `-` for an empty word.
fn decide(policy: &AccessPolicy, question: &str) -> String {
    let words: Vec<&str> = question
        .split(' ')
        .map(|word| if word == "-" { "" } else { word })
        .collect();
    let request = AccessRequest {
        verb: AccessVerb::parse(words[1]).unwrap(),
        group: words[2],
        resource: words[3],
        namespace: words[4],
        name: words[5],
    };
    match policy.authorize(AccessSubject::User(words[0]), &request) {
        AccessDecision::Allowed(grant) => grant.to_string(),
        AccessDecision::Denied => "no".to_owned(),
    }
}

fn check(policy: &AccessPolicy, author: &str, edits: &[AccessEdit]) -> Result<Vec<AccessEdit>, AccessRefused> {
    let subject = match author {
        "root" => AccessSubject::Root,
        OPERATOR => AccessSubject::Operator,
        user => AccessSubject::User(user),
    };
    policy.check_change(AccessChange {
        subject,
        edits,
        has_operator: false,
        now_ms: 100,
    })
}

#[test]
fn a_kind_has_the_plural_that_kubernetes_gives_it() {
    let kinds = [
        "ConfigMap",
        "NetworkPolicy",
        "Ingress",
        "Endpoints",
        "Gateway",
        "StorageClass",
        "Mesh",
    ];
    let plurals = "configmaps networkpolicies ingresses endpoints gateways storageclasses meshes";
    assert_eq!(kinds.map(resource_of_kind).join(" "), plurals);
}

#[test]
fn each_built_in_role_allows_only_the_requests_of_its_level() {
    let roles = ReadyRole::ALL.map(ReadyRole::name);
    let bound = roles.map(|name| {
        [
            user(name),
            binding(&format!("ClusterRoleBinding {name}"), name, &[name]),
        ]
    });
    let policy = policy(bound.as_flattened());
    for (question, least) in [
        ("get revoada.dev metrics - -", "metrics"),
        ("get revoada.dev nodes - -", "view"),
        ("watch apps deployments prod -", "view"),
        ("get - pods/log prod web", "view"),
        ("get - pods/exec prod web", "edit"),
        ("get - secrets prod db", "edit"),
        ("list - * prod -", "edit"),
        ("delete example.org things - one", "edit"),
        ("list * * - -", "admin"),
        ("* - users - -", "admin"),
        ("list revoada.dev tokens - -", "admin"),
        ("create revoada.dev rolebindings prod -", "admin"),
        ("update revoada.dev nodes - -", "admin"),
        ("get revoada.dev snapshots - -", "admin"),
    ] {
        let allowed: Vec<_> = roles
            .into_iter()
            .filter(|role| decide(&policy, &format!("{role} {question}")) != "no")
            .collect();
        let expected: Vec<_> = roles.into_iter().skip_while(|role| *role != least).collect();
        assert_eq!(allowed, expected, "{question}");
    }
}

#[test]
fn a_decision_names_its_rule_and_a_binding_applies_only_in_its_namespace() {
    let rules = json!({"rules": [
        {"apiGroups": ["apps"], "resources": ["*"], "verbs": ["get"]},
        {"apiGroups": [""], "resources": ["Secret"], "verbs": ["*"], "resourceNames": ["db"]},
    ]});
    let policy = policy(&[
        user("ana"),
        parse("Role prod/keeper", rules).unwrap(),
        binding("RoleBinding prod/keepers", "Role keeper", &["ana", "nobody"]),
        binding("RoleBinding dev/keepers", "Role keeper", &["ana"]),
    ]);
    assert_eq!(
        decide(&policy, "ana delete - secrets prod db"),
        "RoleBinding.revoada.dev prod/keepers grants rules[1] of Role.revoada.dev prod/keeper"
    );
    assert!(decide(&policy, "ana get apps deployments prod web").contains("rules[0]"));
    for question in [
        "ana delete - secrets prod other",
        "ana list - secrets prod -",
        "ana delete - secrets dev db",
        "ana delete - secrets - db",
        "ana list apps deployments prod -",
        "ana get * deployments prod web",
        "nobody delete - secrets prod db",
    ] {
        assert_eq!(decide(&policy, question), "no", "{question}");
    }
}

#[test]
fn an_invalid_access_document_is_refused_with_a_remedy() {
    let rule = |groups: Value, resources: Value, verbs: Value| json!({"rules": [{"apiGroups": groups, "resources": resources, "verbs": verbs}]});
    let (core, pods, get) = (|| json!([""]), || json!(["pods"]), || json!(["get"]));
    let bound = |kind: &str, role: Value| json!({"subjects": [{"kind": kind, "name": "a"}], "roleRef": role});
    let view = || json!({"kind": "ClusterRole", "name": "view"});
    for (address, content, expected) in [
        ("ClusterRole a", json!({}), "has no rules"),
        ("ClusterRole a", json!({"rule": []}), "no field \"rule\""),
        (
            "ClusterRole a",
            rule(core(), json!([]), get()),
            "rules[0] names no resources",
        ),
        ("ClusterRole a", rule(json!([]), pods(), get()), "names no apiGroups"),
        (
            "ClusterRole a",
            rule(core(), pods(), json!(["read\u{1b}"])),
            "unknown variant `read\\u{1b}`",
        ),
        ("ClusterRole a", rule(core(), json!(["pod*"]), get()), "`*` alone"),
        (
            "ClusterRole a",
            rule(json!(["apps/v1"]), pods(), get()),
            "without a version",
        ),
        ("ClusterRole a", rule(json!([GROUP]), pods(), get()), "has only users"),
        ("ClusterRole view", rule(core(), pods(), get()), "built-in"),
        ("Role a", rule(core(), pods(), get()), "needs a namespace"),
        ("ClusterRoleBinding a", bound("Group", view()), "only User"),
        (
            "ClusterRoleBinding a",
            bound("User", json!({"kind": "Role", "name": "a"})),
            "roleRef.kind",
        ),
        ("ClusterRoleBinding a", json!({"roleRef": view()}), "no subjects"),
        ("User operator", json!({}), "reserved"),
        ("User prod/a", json!({}), "must not have a namespace"),
        (
            "User a",
            json!({"spec": {"sshKeys": ["-----BEGIN OPENSSH"]}}),
            "sshKeys[0] is not a public key",
        ),
        ("Token a", json!({}), "needs the field spec"),
    ] {
        let refused = parse(address, content).unwrap_err().to_string();
        assert!(refused.contains(expected), "{refused}");
    }
}

#[test]
fn a_role_may_allow_pushing_images_and_nothing_else() {
    let pusher = role("ClusterRole pusher", &[GROUP], &[IMAGES], &["create"]);
    let policy = policy(&[
        user("ci"),
        pusher,
        binding("ClusterRoleBinding ci", "ClusterRole pusher", &["ci"]),
    ]);
    let may = |resource| {
        let request = AccessRequest::of_cluster(AccessVerb::Create, resource);
        policy.authorize(AccessSubject::User("ci"), &request).is_allowed()
    };
    assert_eq!([IMAGES, HOST_ACCESS].map(may), [true, false]);
}

#[test]
fn a_written_document_is_read_as_the_same_object() {
    for edit in [
        user("ana"),
        token("ana", 7),
        role("Role prod/a", &["", "apps"], &["*"], &["get", "*"]),
        binding("RoleBinding prod/a", "Role a", &["ana"]),
    ] {
        let (reference, object) = (edit.reference, edit.object.unwrap());
        let content = object.content(&reference);
        assert_eq!(ResourceRef::of(&content).unwrap(), reference);
        assert_eq!(AccessObject::parse(&reference, &content).unwrap(), object);
    }
}

/// `boss` is the administrator, `lead` that of the namespace `prod`, and `clerk` manages all objects and has `view`.
fn company() -> AccessPolicy {
    let objects = [
        "users",
        "tokens",
        "roles",
        "clusterroles",
        "rolebindings",
        "clusterrolebindings",
    ];
    policy(&[
        user("boss"),
        user("lead"),
        user("clerk"),
        user("ana"),
        token("ana", 1_000),
        role("ClusterRole clerks", &[GROUP], &objects, &["*"]),
        binding("ClusterRoleBinding bosses", "admin", &["boss"]),
        binding("RoleBinding prod/leads", "admin", &["lead"]),
        binding("ClusterRoleBinding clerks", "clerks", &["clerk"]),
        binding("ClusterRoleBinding viewers", "view", &["clerk", "ana"]),
    ])
}

#[test]
fn a_user_cannot_grant_permissions_that_they_lack() {
    let policy = company();
    let to_ana = |address, role| binding(address, role, &["ana"]);
    for (author, edit) in [
        ("lead", to_ana("RoleBinding prod/a", "edit")),
        ("lead", role("Role prod/a", &["*"], &["*"], &["*"])),
        ("clerk", to_ana("ClusterRoleBinding a", "metrics")),
        ("clerk", role("ClusterRole a", &[""], &["pods"], &["get"])),
        ("clerk", token("ana", 2_000)),
        ("boss", to_ana("ClusterRoleBinding a", "admin")),
    ] {
        check(&policy, author, &[edit]).unwrap();
    }
    for edit in [
        to_ana("ClusterRoleBinding a", "edit"),
        binding("ClusterRoleBinding clerks", "admin", &["clerk"]),
        role("ClusterRole a", &[""], &["secrets"], &["get"]),
        role("ClusterRole clerks", &["*"], &["pods"], &["get"]),
        role("Role prod/a", &[""], &["*"], &["get"]),
        token("boss", 2_000),
        user("lead"),
    ] {
        let refused = check(&policy, "clerk", &[edit]).unwrap_err();
        assert!(matches!(refused, AccessRefused::Escalation { .. }), "{refused}");
    }
    for (author, edit) in [
        ("lead", to_ana("RoleBinding dev/a", "view")),
        ("lead", user("new")),
        ("ana", deleted(user("lead"))),
    ] {
        let refused = check(&policy, author, &[edit]).unwrap_err();
        assert!(matches!(refused, AccessRefused::Denied { .. }), "{refused}");
    }
}

#[test]
fn the_last_administrator_is_removed_by_root_alone() {
    let policy = company();
    let bosses = || binding("ClusterRoleBinding bosses", "admin", &["boss"]);
    let keyless = || parse("User boss", json!({})).unwrap();
    for edits in [
        vec![deleted(user("boss"))],
        vec![deleted(bosses())],
        vec![keyless()],
        vec![keyless(), token("boss", 100)],
    ] {
        assert_eq!(check(&policy, "boss", &edits), Err(AccessRefused::LastAdministrator));
        check(&policy, "root", &edits).unwrap();
    }
    let heir = binding("ClusterRoleBinding heirs", "admin", &["ana"]);
    check(&policy, "boss", &[heir, deleted(user("boss"))]).unwrap();
    // The operator revokes its own token.
    check(&policy, OPERATOR, &[]).unwrap();
    assert_eq!(
        check(&AccessPolicy::default(), OPERATOR, &[]),
        Err(AccessRefused::LastAdministrator)
    );
}

#[test]
fn deleting_a_user_deletes_its_tokens_and_removes_it_from_bindings() {
    let further = check(&company(), "boss", &[deleted(user("ana"))]).unwrap();
    let viewers = binding("ClusterRoleBinding viewers", "view", &["clerk"]);
    assert_eq!(further, [viewers, deleted(token("ana", 0))]);
}

#[test]
fn an_object_with_a_dangling_reference_or_a_duplicate_key_is_refused() {
    let twin = parse("User twin", json!({"spec": {"sshKeys": ["ssh-ed25519 AAAAana"]}})).unwrap();
    for (edit, expected) in [
        (
            binding("ClusterRoleBinding a", "veiw", &["ana"]),
            "there is no ClusterRole.revoada.dev veiw",
        ),
        (
            binding("ClusterRoleBinding a", "view", &["a\nb"]),
            "there is no user \"a\\nb\"",
        ),
        (token("nobody", 1), "there is no user"),
        (twin, "has the same key"),
    ] {
        let refused = check(&company(), "root", &[edit]).unwrap_err().to_string();
        assert!(refused.contains(expected), "{refused}");
    }
}
