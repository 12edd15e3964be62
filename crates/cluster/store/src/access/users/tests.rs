//! Tests of the operations on users and tokens, on a keyspace in memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use revoada_core::access::{TokenSpec, token_digest};
use revoada_core::error::ErrorKind;

use super::*;
use crate::access::testing::{self, OPERATOR_TOKEN, TestNode, bearer};
use crate::limits::{EXPIRED_TOKEN_KEPT_MS, LOCAL_TOKEN_TTL_MS};
use crate::{MemoryBackend, MemoryKeyspace, StoreBackend, verify_snapshot};

const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKxvEa9Wc+sabtpLRzZxpzlPP1W9kDk8+3krgFZVF41G a@b";

fn cluster() -> (AccessControl, Arc<TestNode>) {
    let node = Arc::new(TestNode::default());
    (
        AccessControl::new(Arc::new(MemoryKeyspace::new()), node.clone(), None),
        node,
    )
}

fn root() -> AuthenticatedCaller {
    AuthenticatedCaller::local(0)
}

fn addition(name: &str, role: &str, namespace: Option<&str>) -> UserAddition {
    UserAddition {
        name: name.to_owned(),
        keys: Vec::new(),
        roles: vec![role.to_owned()],
        namespace: namespace.map(str::to_owned),
    }
}

fn creation(user: &str, role: &str, ttl_ms: Option<u64>) -> TokenCreation {
    TokenCreation {
        user: user.to_owned(),
        roles: vec![role.to_owned()],
        namespace: None,
        ttl_ms,
    }
}

fn kind<T>(result: Result<T, StoreError>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

async fn names(access: &AccessControl) -> Vec<String> {
    access.newest().await.unwrap().policy().users().to_vec()
}

#[tokio::test]
async fn adding_a_user_is_idempotent_and_a_removal_deletes_only_the_named_parts() {
    let ((access, _), root) = (cluster(), root());
    let mut first = addition("alice", "view", None);
    first.keys = vec![KEY.to_owned(), format!("{KEY} again")];
    let second = addition("alice", "edit", Some("prod"));
    for (request, action) in [
        (&first, ApplyAction::Created),
        (&first, ApplyAction::Unchanged),
        (&second, ApplyAction::Updated),
    ] {
        assert_eq!(access.add_user(&root, request).await.unwrap().action, action);
    }
    let alice = access.list_users(&root).await.unwrap().items.remove(0);
    assert_eq!((alice.keys.len(), alice.roles.len()), (1, 2));
    let removal = UserPartsRemoval {
        keys: vec![alice.keys[0].fingerprint.clone()],
        roles: second.roles,
        namespace: second.namespace,
    };
    access.remove_from_user(&root, "alice", &removal).await.unwrap();
    let again = access.remove_from_user(&root, "alice", &removal).await;
    assert_eq!(kind(again), Some(ErrorKind::Invalid));
    let alice = access.list_users(&root).await.unwrap().items.remove(0);
    assert!(alice.keys.is_empty() && alice.roles.len() == 1 && alice.roles[0].name == "view");
    access.remove_user(&root, "alice").await.unwrap();
    assert!(access.at_hand().objects().is_empty());
    assert_eq!(
        kind(access.remove_user(&root, "alice").await),
        Some(ErrorKind::NotFound)
    );
}

#[tokio::test]
async fn invalid_user_names_and_roles_are_refused_and_change_nothing() {
    let (access, _) = cluster();
    for request in [
        addition("a\nb", "view", None),
        addition("a\x1b[2J", "view", None),
        addition("operator", "view", None),
        addition("root", "view", None),
        addition("alice", "viewer", None),
        addition("alice", "Role/view", Some("prod")),
        addition("alice", "metrics", Some("prod")),
        addition("alice", "admin", Some("")),
    ] {
        let error = access.add_user(&root(), &request).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{request:?}");
        assert!(!error.to_string().contains(char::is_control), "{error}");
    }
    assert!(access.at_hand().objects().is_empty());
}

#[test]
fn names_of_bindings_differ_and_fit_the_limit() {
    let name = |user: &str, role: &str| binding_name(user, &AccessKind::ClusterRole.reference("", role), 0);
    assert_ne!(name("a-b", "c"), name("a", "b-c"));
    let long = "é".repeat(126);
    assert_ne!(name(&format!("{long}a"), &long), name(&format!("{long}b"), &long));
    check_name("a binding", &name(&long, &long)).unwrap();
    check_name("a binding", &name(&"a".repeat(253), &"b".repeat(253))).unwrap();
}

#[tokio::test]
async fn a_caller_without_the_permission_learns_nothing_and_cannot_renew_its_token() {
    let (access, _) = cluster();
    let editor = testing::add_user(&access, "editor", "edit", "").await.unwrap();
    for name in ["editor", "nobody"] {
        let refusals = [
            kind(access.add_user(&editor, &addition(name, "nothing", None)).await),
            kind(access.create_token(&editor, &creation(name, "edit", None)).await),
            kind(access.remove_user(&editor, name).await),
            kind(access.revoke_tokens(&editor, &[name.to_owned()]).await),
            kind(access.revoke_tokens(&editor, &[OPERATOR.to_owned()]).await),
            kind(access.list_users(&editor).await),
            kind(access.list_tokens(&editor).await),
        ];
        assert_eq!(refusals, [Some(ErrorKind::Denied); 7], "{name}");
    }
}

#[tokio::test]
async fn a_token_never_adds_a_role_to_an_existing_user() {
    let ((access, _), root) = (cluster(), root());
    for _ in 0..2 {
        let created = access.create_token(&root, &creation("board", "view", None)).await;
        assert_eq!(created.unwrap().roles.len(), 1);
    }
    let before = access.list_users(&root).await.unwrap();
    let mut elsewhere = creation("board", "edit", None);
    elsewhere.namespace = Some("prod".to_owned());
    for (request, remedy) in [
        (
            creation("board", "admin", None),
            "`revoada user add board --role admin`",
        ),
        (elsewhere, "`revoada user add board --role edit -n prod`"),
    ] {
        let error = access.create_token(&root, &request).await.err().unwrap();
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert!(error.to_string().contains(remedy), "{error}");
    }
    assert_eq!(access.list_users(&root).await.unwrap(), before);
}

#[tokio::test]
async fn a_token_expires_and_a_much_later_change_deletes_it() {
    let ((access, node), root) = (cluster(), root());
    let zero = access.create_token(&root, &creation("job", "view", Some(0))).await;
    assert_eq!(kind(zero), Some(ErrorKind::Invalid));
    let request = creation("job", "view", Some(1_000));
    let created = access.create_token(&root, &request).await.unwrap();
    assert_eq!(&**bearer(&access, &created.token).await.unwrap().user(), "job");
    for (now_ms, user, left) in [(86_400_000, "a", 1), (1_001 + EXPIRED_TOKEN_KEPT_MS, "b", 0)] {
        node.now_ms.store(now_ms, Ordering::Relaxed);
        assert_eq!(
            kind(bearer(&access, &created.token).await),
            Some(ErrorKind::Unauthenticated)
        );
        access.add_user(&root, &addition(user, "view", None)).await.unwrap();
        assert_eq!(access.list_tokens(&root).await.unwrap().items.len(), left);
    }
}

#[tokio::test]
async fn an_author_is_an_administrator_only_while_it_has_the_role_in_the_whole_cluster() {
    let ((access, _), root) = (cluster(), root());
    for (name, role, namespace) in [("ada", "admin", ""), ("bob", "admin", "prod"), ("eve", "edit", "")] {
        testing::add_user(&access, name, role, namespace).await.unwrap();
    }
    let administrators = || {
        let mut names = vec!["root", "uid 1000", OPERATOR, "ada", "bob", "eve", "nobody"];
        names.retain(|name| access.at_hand().is_administrator(name));
        names
    };
    assert_eq!(administrators(), ["root", "uid 1000", OPERATOR, "ada"]);
    access.remove_user(&root, "ada").await.unwrap();
    access.revoke_tokens(&root, &[OPERATOR.to_owned()]).await.unwrap();
    assert_eq!(administrators(), ["root", "uid 1000"]);
}

#[tokio::test]
async fn a_local_token_lasts_a_day_adds_no_user_and_does_not_accumulate() {
    let ((access, node), root) = (cluster(), root());
    let first = access.local_token(&root).await.unwrap();
    assert_eq!(first.listed.expires_ms, Some(LOCAL_TOKEN_TTL_MS));
    assert_eq!(access.local_token(&root).await.unwrap().token, first.token);
    let holder = bearer(&access, &first.token).await.unwrap();
    assert_eq!(&**holder.user(), "root");
    holder.require(&AccessRequest::EVERYTHING).await.unwrap();
    assert_eq!(kind(access.local_token(&holder).await), Some(ErrorKind::Denied));
    for hour in 1..100 {
        let now_ms = hour * 3_600_000;
        node.now_ms.store(now_ms, Ordering::Relaxed);
        let token = access.local_token(&root).await.unwrap().token;
        bearer(&access, &token).await.unwrap();
        assert_eq!(bearer(&access, &first.token).await.is_ok(), now_ms < LOCAL_TOKEN_TTL_MS);
        assert!(access.at_hand().objects().len() <= 2);
    }
    assert!(names(&access).await.is_empty());

    let last = access.local_token(&root).await.unwrap();
    access.revoke_tokens(&root, &[last.listed.id]).await.unwrap();
    assert_ne!(access.local_token(&root).await.unwrap().token, last.token);
}

#[tokio::test]
async fn only_a_control_socket_writes_a_token_of_its_callers() {
    let (access, _) = cluster();
    let admin = testing::add_user(&access, "admin", "admin", "").await.unwrap();
    for user in ["root", "uid 1000"] {
        let token = AccessObject::Token(TokenSpec {
            user: user.to_owned(),
            digest: token_digest("chosen"),
            created_ms: 0,
            expires_ms: None,
        });
        let write = AccessWrite::of(&AccessKind::Token.reference("", "chosen"), &token).unwrap();
        let written = access.change(&admin, &|_| Ok(planned(vec![write.clone()]))).await;
        assert_eq!(kind(written), Some(ErrorKind::Invalid));
    }
}

#[tokio::test]
async fn the_last_administrator_cannot_revoke_or_remove_itself() {
    let (access, _) = cluster();
    let (operator, own) = (bearer(&access, OPERATOR_TOKEN).await.unwrap(), [OPERATOR.to_owned()]);
    assert_eq!(
        kind(access.revoke_tokens(&operator, &own).await),
        Some(ErrorKind::Denied)
    );
    let admin = testing::add_user(&access, "admin", "admin", "").await.unwrap();
    access.revoke_tokens(&operator, &own).await.unwrap();
    assert_eq!(
        kind(bearer(&access, OPERATOR_TOKEN).await),
        Some(ErrorKind::Unauthenticated)
    );
    let listed = access.list_tokens(&admin).await.unwrap();
    assert_eq!(listed.operator, OperatorTokenState::Revoked);
    let role = UserPartsRemoval {
        roles: vec!["admin".to_owned()],
        ..UserPartsRemoval::default()
    };
    let refusals = [
        kind(access.revoke_tokens(&admin, &["admin".to_owned()]).await),
        kind(access.remove_from_user(&admin, "admin", &role).await),
        kind(access.remove_user(&admin, "admin").await),
    ];
    assert_eq!(refusals, [Some(ErrorKind::Denied); 3]);
}

#[tokio::test]
async fn an_explanation_names_the_binding_and_ignores_a_namespace_that_cannot_apply() {
    let (access, _) = cluster();
    let alice = testing::add_user(&access, "alice", "admin", "prod").await.unwrap();
    let question = |user: &str, group: &str, resource: &str| PermissionQuestion {
        user: user.to_owned(),
        verb: AccessVerb::Delete,
        group: group.to_owned(),
        resource: resource.to_owned(),
        namespace: "prod".to_owned(),
        name: "db".to_owned(),
    };
    let answer = access.explain(&alice, question("alice", "", "secrets")).await.unwrap();
    assert!(answer.allowed && answer.role.unwrap().binding == "alice");
    let answer = access.explain(&alice, question("alice", GROUP, "users")).await.unwrap();
    assert!(!answer.allowed && answer.roles.len() == 1);
    for (caller, expected) in [(alice, ErrorKind::Denied), (root(), ErrorKind::NotFound)] {
        let answer = access.explain(&caller, question("nobody", "", "secrets")).await;
        assert_eq!(kind(answer), Some(expected));
    }
}

#[tokio::test]
async fn a_restore_replaces_the_users_only_on_request_and_never_the_last_administrator() {
    let (access, _) = cluster();
    let plain: Arc<dyn StoreBackend> = Arc::new(MemoryBackend::new());
    let backend = access.in_snapshots_of(plain.clone());
    let save = async |backend: &dyn StoreBackend| {
        let mut file = Vec::new();
        backend.snapshot(&mut file).await.unwrap();
        file
    };
    assert_eq!(save(&*backend).await, save(&*plain).await);
    testing::add_user(&access, "former", "view", "").await.unwrap();
    let file = save(&*backend).await;
    assert_eq!(verify_snapshot(&mut &file[..]).unwrap().users, Some(1));
    access.remove_user(&root(), "former").await.unwrap();
    let admin = testing::add_user(&access, "admin", "admin", "").await.unwrap();
    access.revoke_tokens(&admin, &[OPERATOR.to_owned()]).await.unwrap();

    backend.restore(&mut &file[..]).await.unwrap();
    assert_eq!(names(&access).await, ["admin"]);
    let users = SnapshotUsers::read(&mut &file[..]).unwrap().unwrap();
    let before = save(&*plain).await;
    let refused = access
        .restore_with_users(&admin, &*backend, &mut &file[..], &users)
        .await;
    assert_eq!((kind(refused), save(&*plain).await), (Some(ErrorKind::Denied), before));
    let restored = access
        .restore_with_users(&root(), &*backend, &mut &file[..], &users)
        .await;
    restored.unwrap();
    assert_eq!(names(&access).await, ["former"]);
    bearer(&access, "former").await.unwrap();
    assert_eq!(
        kind(bearer(&access, OPERATOR_TOKEN).await),
        Some(ErrorKind::Unauthenticated)
    );
}
