//! The resources as users see them: nothing leaks, and what is open ends with its permission.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{FutureExt as _, StreamExt as _};
use revoada_core::access::{
    AccessKind, AccessObject, AccessPolicy, AccessRequest, AccessSubject, AccessVerb, BindingSpec, PolicyRule, UserSpec,
};
use revoada_core::error::ErrorKind;
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef};
use revoada_store::access::{AccessWrite, AuthenticatedCaller, CallerBackends, PlannedAccessChange, testing};
use revoada_store::{
    ApplyRequest, KindFilter, ListRequest, MemoryBackend, ReadOptions, StoreBackend, StoreError, WatchRequest,
};
use serde_json::{Value, json};

const GROUPS: [&str; 2] = ["", "apps"];
const KINDS: [&str; 2] = ["Secret", "Thing"];
const NAMESPACES: [&str; 3] = ["", "a", "ab"];
const NAMES: [&str; 2] = ["x", "xy"];

fn document(reference: &ResourceRef) -> Resource {
    let version = if reference.group.is_empty() {
        "v1".to_owned()
    } else {
        format!("{}/v1", reference.group)
    };
    let mut metadata = json!({"name": reference.name});
    if !reference.namespace.is_empty() {
        metadata["namespace"] = json!(reference.namespace);
    }
    resource(json!({"apiVersion": version, "kind": reference.kind, "metadata": metadata}))
}

fn resource(content: Value) -> Resource {
    Resource::from_content(content, ResourceFormat::Json).unwrap()
}

fn thing(namespace: &str, name: &str) -> ResourceRef {
    ResourceRef {
        group: String::new(),
        kind: "Thing".to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    }
}

fn role(rules: &[PolicyRule]) -> ApplyRequest {
    let content = AccessObject::Role(rules.to_vec()).content(&AccessKind::ClusterRole.reference("", "own"));
    ApplyRequest::one(resource(content))
}

fn rule(group: &str, resource: &str, verbs: &[AccessVerb]) -> PolicyRule {
    PolicyRule {
        api_groups: vec![group.to_owned()],
        resources: vec![resource.to_owned()],
        verbs: verbs.to_vec(),
        resource_names: Vec::new(),
    }
}

/// A cluster with a resource for each combination of the words above, in the order of a list.
async fn cluster() -> (CallerBackends, Arc<dyn StoreBackend>, Vec<ResourceRef>) {
    let backends = testing::backends(Arc::new(MemoryBackend::new()));
    let root = Arc::clone(backends.of(&AuthenticatedCaller::local(0)).store());
    let reference = |index: usize| ResourceRef {
        group: GROUPS[index / 12].to_owned(),
        kind: KINDS[index / 6 % 2].to_owned(),
        ..thing(NAMESPACES[index / 2 % 3], NAMES[index % 2])
    };
    let all: Vec<_> = (0..24).map(reference).collect();
    root.apply(ApplyRequest::many(all.iter().map(document).collect()))
        .await
        .unwrap();
    (backends, root, all)
}

/// Seeded random choices.
struct Choices(blake3::OutputReader);

impl Choices {
    fn of<T: Clone>(&mut self, options: &[T]) -> T {
        let mut byte = [0];
        self.0.fill(&mut byte);
        options[usize::from(byte[0]) % options.len()].clone()
    }

    fn maybe(&mut self, options: &[&str]) -> Option<String> {
        self.of(&[true, true, false]).then(|| self.of(options).to_owned())
    }

    fn rule(&mut self) -> PolicyRule {
        use AccessVerb::{Get, List, Other, Update, Watch};
        let verbs = [0; 2].map(|_| self.of(&[Get, List, Watch, Update, Other]));
        PolicyRule {
            resource_names: self
                .of(&[&[][..], &[], &["x"]])
                .iter()
                .map(ToString::to_string)
                .collect(),
            ..rule(
                self.of(&["", "apps", "*"]),
                self.of(&["secrets", "things", "*"]),
                &verbs,
            )
        }
    }
}

/// Reads the rules one by one, as the manual of Kubernetes describes them.
fn is_granted(rules: &[PolicyRule], verb: AccessVerb, reference: &ResourceRef, name: Option<&String>) -> bool {
    let has = |list: &[String], word: &str| list.iter().any(|one| one == word || one == "*");
    rules.iter().any(|rule| {
        (rule.verbs.contains(&verb) || rule.verbs.contains(&AccessVerb::Other))
            && has(&rule.api_groups, &reference.group)
            && has(&rule.resources, &format!("{}s", reference.kind.to_lowercase()))
            && (rule.resource_names.is_empty() || name.is_some_and(|name| rule.resource_names.contains(name)))
    })
}

/// Returns what a list, in pages of three, or the start of a watch shows.
async fn shown(
    store: &dyn StoreBackend,
    verb: AccessVerb,
    mut request: ListRequest,
) -> Result<Vec<ResourceRef>, StoreError> {
    let mut shown = Vec::new();
    if verb == AccessVerb::Watch {
        let watch = WatchRequest {
            namespace: request.namespace,
            name: request.name,
            ..WatchRequest::of(request.kind)
        };
        let mut events = store.watch(watch).await?;
        while let Some(got) = events.next().await.unwrap()?.object() {
            shown.push(got.resource.reference.clone());
        }
        return Ok(shown);
    }
    request.limit = Some(3);
    loop {
        let page = store.list(request.clone()).await?;
        shown.extend(page.items.into_iter().map(|item| item.resource.reference));
        request.continue_token = page.continue_token;
        if request.continue_token.is_none() {
            return Ok(shown);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_hundred_thousand_random_ranges_and_watches_show_exactly_what_random_rules_grant() {
    let (backends, root, all) = cluster().await;
    let mut choices = Choices(blake3::Hasher::new().finalize_xof());
    let (mut refused, mut filtered) = (0, 0);
    root.apply(role(&[choices.rule()])).await.unwrap();
    let mut users = Vec::new();
    for (name, namespace) in [("everywhere", ""), ("somewhere", "a")] {
        let caller = testing::add_user(&backends.access, name, "own", namespace)
            .await
            .unwrap();
        users.push((Arc::clone(backends.of(&caller).store()), namespace));
    }
    for _ in 0..1_000 {
        let rules: Vec<_> = (0..choices.of(&[1, 2, 4])).map(|_| choices.rule()).collect();
        root.apply(role(&rules)).await.unwrap();
        for _ in 0..100 {
            let ((store, bound_in), verb) = (choices.of(&users), choices.of(&[AccessVerb::List, AccessVerb::Watch]));
            let request = ListRequest {
                kind: KindFilter {
                    group: choices.maybe(&GROUPS),
                    kind: choices.maybe(&KINDS),
                },
                namespace: choices.maybe(&NAMESPACES),
                name: choices.maybe(&NAMES).filter(|_| choices.of(&[true, false])),
                ..ListRequest::default()
            };
            let is_bound = bound_in.is_empty() || request.namespace.as_deref() == Some(bound_in);
            let is_asked = |one: &&ResourceRef| {
                request.kind.matches(one)
                    && request
                        .namespace
                        .as_ref()
                        .is_none_or(|namespace| *namespace == one.namespace)
                    && request.name.as_ref().is_none_or(|name| *name == one.name)
            };
            let asked = all.iter().filter(is_asked);
            let granted = asked
                .clone()
                .filter(|one| is_bound && is_granted(&rules, verb, one, request.name.as_ref()));
            let expected: Vec<_> = granted.cloned().collect();
            filtered += usize::from(!expected.is_empty() && expected.len() < asked.count());
            match shown(&*store, verb, request.clone()).await {
                Ok(shown) => assert!(
                    shown == expected && !shown.is_empty(),
                    "{shown:?} for {verb:?} {request:?} by {rules:?}"
                ),
                Err(error) => {
                    assert!(
                        error.kind() == ErrorKind::Denied && expected.is_empty(),
                        "{error} for {request:?} by {rules:?}"
                    );
                    refused += 1;
                }
            }
        }
    }
    assert!(
        (20_000..80_000).contains(&refused) && filtered > 5_000,
        "{refused} refused, {filtered} filtered"
    );
}

#[tokio::test(start_paused = true)]
async fn a_watch_ends_with_its_permission_and_shows_nothing_after_that() {
    let (backends, root, _) = cluster().await;
    tokio::spawn(backends.access.clone().keep());
    root.apply(role(&[rule("", "things", &[AccessVerb::Watch])]))
        .await
        .unwrap();
    let caller = testing::add_user(&backends.access, "ana", "own", "").await.unwrap();
    let (store, request) = (
        backends.of(&caller),
        WatchRequest::of(KindFilter::named("Thing")).after(25),
    );
    let open = async || store.store().watch(request.clone()).await.unwrap();
    let (mut busy, mut idle) = (open().await, open().await);
    root.apply(ApplyRequest::one(document(&thing("a", "seen"))))
        .await
        .unwrap();
    for watch in [&mut busy, &mut idle] {
        while watch.next().await.unwrap().unwrap().object().is_none() {}
        while watch.next().now_or_never().is_some() {}
    }

    root.apply(role(&[rule("", "things", &[AccessVerb::Get])]))
        .await
        .unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(1), idle.next()).await.unwrap();
    assert_eq!(ended.unwrap().unwrap_err().kind(), ErrorKind::Denied);
    root.apply(ApplyRequest::one(document(&thing("a", "unseen"))))
        .await
        .unwrap();
    assert_eq!(busy.next().await.unwrap().unwrap_err().kind(), ErrorKind::Denied);
    assert!(busy.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn an_apply_needs_create_or_update_whichever_happens() {
    let (backends, root, _) = cluster().await;
    root.apply(role(&[rule("", "things", &[AccessVerb::Get])]))
        .await
        .unwrap();
    let caller = testing::add_user(&backends.access, "ana", "own", "a").await.unwrap();
    let store = Arc::clone(backends.of(&caller).store());
    for (verb, allowed, refused) in [(AccessVerb::Create, "new", "x"), (AccessVerb::Update, "x", "newer")] {
        root.apply(role(&[rule("", "things", &[verb])])).await.unwrap();
        let apply = async |namespace, name| store.apply(ApplyRequest::one(document(&thing(namespace, name)))).await;
        apply("a", allowed).await.unwrap();
        assert_eq!(apply("a", refused).await.unwrap_err().kind(), ErrorKind::Denied);
        let elsewhere = apply("ab", allowed).await.unwrap_err();
        assert_eq!(elsewhere.kind(), ErrorKind::Denied, "{elsewhere}");
    }
    let both = ApplyRequest::many(vec![document(&thing("a", "y")), document(&thing("ab", "y"))]);
    root.apply(role(&[rule("", "things", &[AccessVerb::Other])]))
        .await
        .unwrap();
    let refused = store.apply(both).await.unwrap_err().to_string();
    assert_eq!(
        refused,
        r#""ana" may not create things in the namespace "ab", only in "a""#
    );
    root.get(&thing("a", "y"), ReadOptions::LINEARIZABLE).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn an_apply_refuses_a_damaged_key_unless_the_user_has_it_already() {
    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKxvEa9Wc+sabtpLRzZxpzlPP1W9kDk8+3krgFZVF41G";
    let (backends, root, _) = cluster().await;
    let user = |keys: &[&str]| {
        let ssh_keys = keys.iter().map(|key| (*key).to_owned()).collect();
        resource(AccessObject::User(UserSpec { ssh_keys }).content(&AccessKind::User.reference("", "ana")))
    };
    let both = user(&[KEY, &KEY[..60]]);
    let refused = root.apply(ApplyRequest::one(both.clone())).await.unwrap_err();
    assert!(
        refused.to_string().contains("sshKeys[1]: the key is damaged"),
        "{refused}"
    );

    // Earlier versions stored such keys.
    let unchecked = PlannedAccessChange {
        writes: vec![AccessWrite::Put(user(&[&KEY[..60]]))],
        ..PlannedAccessChange::default()
    };
    let caller = AuthenticatedCaller::local(0);
    backends
        .access
        .change(&caller, &|_| Ok(unchecked.clone()))
        .await
        .unwrap();
    root.apply(ApplyRequest::one(both)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn two_administrators_cannot_remove_each_other_at_once() {
    let (backends, root, _) = cluster().await;
    let mut stores = Vec::new();
    for name in ["ana", "bo"] {
        let caller = testing::add_user(&backends.access, name, "admin", "").await.unwrap();
        stores.push(Arc::clone(backends.of(&caller).store()));
    }
    let [ana, bo] = ["ana", "bo"].map(|name| AccessKind::User.reference("", name));
    let (first, second) = tokio::join!(stores[0].delete(&bo, None), stores[1].delete(&ana, None));
    assert!(first.is_ok() != second.is_ok(), "{first:?} {second:?}");
    let users = root.list(ListRequest::of(KindFilter::named("User"))).await.unwrap();
    assert_eq!(users.items.len(), 1);
    assert_eq!(
        root.list(ListRequest::default()).await.unwrap().items.len(),
        24,
        "they are not in the backend"
    );
}

#[test]
#[ignore = "measures: cargo test --release -p revoada-store --test access decision -- --ignored --nocapture"]
fn a_decision_with_a_thousand_rules_takes_a_fifth_of_a_microsecond() {
    let (user, role) = (
        AccessKind::User.reference("", "ana"),
        AccessKind::ClusterRole.reference("", "own"),
    );
    let words: Vec<_> = (0..2_000)
        .map(|number| [format!("group-{}.example.org", number % 20), format!("things{number}")])
        .collect();
    let mut rules: Vec<_> = words[..1_000]
        .iter()
        .map(|[group, resource]| rule(group, resource, &[AccessVerb::Get]))
        .collect();
    rules
        .iter_mut()
        .step_by(3)
        .for_each(|rule| rule.resource_names.push("web".to_owned()));
    rules
        .iter_mut()
        .step_by(7)
        .for_each(|rule| rule.api_groups = vec!["*".to_owned()]);
    let binding = BindingSpec {
        users: vec!["ana".to_owned()],
        role: role.clone(),
    };
    let policy = AccessPolicy::new(
        [
            (user, AccessObject::User(UserSpec::default())),
            (role, AccessObject::Role(rules)),
            (
                AccessKind::RoleBinding.reference("prod", "own"),
                AccessObject::Binding(binding),
            ),
        ]
        .into(),
    );
    let round = |_| {
        let began = Instant::now();
        let allowed = words.iter().cycle().take(200_000).filter(|[group, resource]| {
            let request = AccessRequest {
                verb: AccessVerb::Get,
                group,
                resource,
                namespace: "prod",
                name: "web",
            };
            policy
                .authorize(black_box(AccessSubject::User("ana")), black_box(&request))
                .is_allowed()
        });
        assert_eq!(allowed.count(), 100_000);
        began.elapsed() / 200_000
    };
    let mut rounds: Vec<Duration> = (0..11).map(round).collect();
    rounds.sort();
    println!(
        "one decision, half of them refusals: median {:?}, at most {:?}",
        rounds[5], rounds[10]
    );
    assert!(rounds[5] <= Duration::from_nanos(200));
}
