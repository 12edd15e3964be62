//! The cluster's users in its Kubernetes: the answers of the native API, until they lose a permission or a credential.

use std::process::Output;
use std::time::Duration;

use hyper::StatusCode;
use revoada::client::message::{ApplyDocuments, DeleteResource, Document, GetResource, ListResources, Target};
use revoada::client::{Client, ClientError, ClientOptions, Endpoint, FramedClient};
use revoada::core::error::ErrorKind;
use revoada::core::payloads::{KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER, ProgramState};
use revoada::core::resource::ResourceFormat;
use revoada::store::admin::kubernetes::UserKubeconfigWanted;
use serde_json::{Value, json};

use super::api::{Api, Watched};
use super::broken::pretend;
use super::face::{operator, prepare_as, version_of};
use super::{MAPS, PATIENCE, namespace};
use crate::support::{NodeProcess, not_run, patient, peer, program, until};

/// The longest time from a removal to its effect in Kubernetes.
const REVOKED: Duration = Duration::from_secs(10);
const VERBS: [&str; 5] = ["get", "list", "create", "update", "delete"];

/// A built-in role or `GROUP/RESOURCE/VERBS/NAMES`, the namespace of its binding, and the initials of the [`VERBS`] that it
/// allows on the ConfigMaps of `load`. `get` and `update` are about the name `held`, `delete` is about `absent`.
const ROLES: [(&str, &str, &str); 20] = [
    ("view", "", "gl---"),
    ("edit", "", "glcud"),
    ("admin", "", "glcud"),
    ("metrics", "", "-----"),
    ("view", "load", "gl---"),
    ("edit", "load", "glcud"),
    ("admin", "other", "-----"),
    ("/configmaps/get/", "", "g----"),
    ("/configmaps/list/", "load", "-l---"),
    ("/configmaps/create/", "load", "--c--"),
    ("/configmaps/update/", "", "---u-"),
    ("/configmaps/delete/", "load", "----d"),
    ("/ConfigMap/get,list,watch/", "load", "gl---"),
    ("/configmaps/*/held", "load", "g--u-"),
    ("/configmaps/get,delete/absent", "", "----d"),
    ("/secrets/*/", "", "-----"),
    ("apps/*/*/", "", "-----"),
    ("*/*/create,update/", "load", "--cu-"),
    ("*/configmaps/*/", "other", "-----"),
    ("/*/patch,deletecollection/", "", "-----"),
];

fn object(kind: &str, namespace: &str, name: &str, mut content: Value) -> Value {
    content["apiVersion"] = json!("revoada.dev/v1");
    content["kind"] = json!(kind);
    content["metadata"] = match namespace {
        "" => json!({"name": name}),
        _ => json!({"name": name, "namespace": namespace}),
    };
    content
}

fn token_of(user: &str) -> String {
    format!("the-token-of-{user}")
}

/// Returns the documents of a user with a token and one of the [`ROLES`].
fn user_with(user: &str, role: &str, namespace: &str) -> Vec<Value> {
    let digest = revoada::core::Digest::from_bytes(*blake3::hash(token_of(user).as_bytes()).as_bytes());
    let mut documents = vec![
        object("User", "", user, json!({})),
        object("Token", "", user, json!({"spec": {"user": user, "digest": digest}})),
    ];
    let mut role = role;
    if let [group, resource, verbs, name] = role.split('/').collect::<Vec<_>>()[..] {
        let (verbs, names): (Vec<_>, Vec<_>) = (verbs.split(',').collect(), name.split_terminator(',').collect());
        let rule = json!({"apiGroups": [group], "resources": [resource], "verbs": verbs, "resourceNames": names});
        documents.push(object("ClusterRole", "", user, json!({"rules": [rule]})));
        role = user;
    }
    let kind = if namespace.is_empty() {
        "ClusterRoleBinding"
    } else {
        "RoleBinding"
    };
    let binding =
        json!({"subjects": [{"kind": "User", "name": user}], "roleRef": {"kind": "ClusterRole", "name": role}});
    documents.push(object(kind, namespace, user, binding));
    documents
}

fn map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "load"}})
}

fn applied(contents: &[Value]) -> ApplyDocuments {
    let document = |content: &Value| Document {
        format: Some(ResourceFormat::Json),
        document: content.to_string().into(),
        default_namespace: None,
    };
    ApplyDocuments {
        documents: contents.iter().map(document).collect(),
        ..ApplyDocuments::default()
    }
}

fn target(group: &str, kind: &str, namespace: &str, name: &str) -> Target {
    Target {
        group: Some(group.to_owned()),
        kind: kind.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    }
}

fn deleted(target: Target) -> DeleteResource {
    DeleteResource {
        target,
        if_revision: None,
    }
}

fn endpoint(node: &NodeProcess, user: &str) -> Endpoint {
    let url = format!("https://{}", node.config.http.as_ref().unwrap().listen);
    Endpoint::https(&url, token_of(user), node.config.folder.join("http.crt")).unwrap()
}

fn client(node: &NodeProcess, user: &str) -> Client {
    Client::new(endpoint(node, user), ClientOptions::default()).unwrap()
}

fn wanted(user: Option<&str>) -> UserKubeconfigWanted {
    UserKubeconfigWanted {
        user: user.map(str::to_owned),
        valid_s: 3_600,
        outside: false,
    }
}

async fn kubeconfig(node: &NodeProcess, user: &str) -> String {
    client(node, user).user_kubeconfig(&wanted(None)).await.unwrap()
}

fn initials(allowed: [bool; 5]) -> String {
    let initial = |(verb, allowed): (&'static str, bool)| if allowed { &verb[..1] } else { "-" };
    VERBS.into_iter().zip(allowed).map(initial).collect()
}

fn is_allowed(error: Option<ClientError>) -> bool {
    error.is_none_or(|error| match error.kind() {
        ErrorKind::NotFound => true,
        ErrorKind::Denied => false,
        _ => panic!("{error}"),
    })
}

/// Returns the answers to a user of HTTPS and of frames on `node`, and of Kubernetes through `proxy`.
async fn answers(node: &NodeProcess, proxy: &NodeProcess, user: &str) -> [String; 3] {
    let get = GetResource {
        target: target("", "ConfigMap", "load", "held"),
        ..GetResource::default()
    };
    let list = ListResources {
        group: Some(String::new()),
        kind: "ConfigMap".to_owned(),
        namespace: Some("load".to_owned()),
        ..ListResources::default()
    };
    let create = |api: &str| applied(&[map(&format!("{user}-{api}"))]);
    let (update, delete) = (
        applied(&[map("held")]),
        deleted(target("", "ConfigMap", "load", "absent")),
    );
    let https = client(node, user);
    let over_https = [
        https.get(&get).await.err(),
        https.list(&list).await.err(),
        https.apply(&create("https")).await.err(),
        https.apply(&update).await.err(),
        https.delete(&delete).await.err(),
    ];
    let frames = FramedClient::connect(endpoint(node, user), ClientOptions::default())
        .await
        .unwrap();
    let over_frames = [
        frames.get(get).await.err(),
        frames.list(list).await.err(),
        frames.apply(create("frames")).await.err(),
        frames.apply(update).await.err(),
        frames.delete(delete).await.err(),
    ];
    let api = Api::of_kubeconfig(&kubeconfig(proxy, user).await);
    api.get("/apis").await.expect("every user may use discovery");
    let (held, absent) = (format!("{MAPS}/held"), format!("{MAPS}/absent"));
    let in_kubernetes = [
        api.call("GET", &held, None).await,
        api.call("GET", MAPS, None).await,
        api.call("POST", MAPS, Some(&map(user))).await,
        api.call("PUT", &held, Some(&map("held"))).await,
        api.call("DELETE", &absent, None).await,
    ];
    let in_kubernetes = in_kubernetes.map(|answer| match answer.unwrap() {
        (StatusCode::FORBIDDEN, _) => false,
        (StatusCode::OK | StatusCode::CREATED | StatusCode::NOT_FOUND, _) => true,
        (status, text) => panic!("{user}: {status}: {text}"),
    });
    [over_https.map(is_allowed), over_frames.map(is_allowed), in_kubernetes].map(initials)
}

/// Waits until a watch has ended and its client is refused.
async fn is_locked_out(api: &Api, watch: &Watched) {
    until("the watch ends and the client is refused", REVOKED, async || {
        watch.end().ok_or("it is open")?;
        match api.get(MAPS).await {
            Err(message) if message.contains("403") || message.contains("AccessDenied") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// Checks that the editor of `load` gets neither a node nor an address, and that an administrator can allow both.
async fn is_confined(editor: &Api, admin: &Api) {
    const PODS: &str = "/api/v1/namespaces/load/pods?dryRun=All";
    const SERVICES: &str = "/api/v1/namespaces/load/services?dryRun=All";
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    admin.create("/api/v1/namespaces/load/serviceaccounts", &account).await;
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"},
        "spec": {"hostPID": true, "containers": [{"name": "a", "image": "a"}]},
    });
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"},
        "spec": {"externalIPs": ["192.0.2.1"], "ports": [{"port": 80}]},
    });
    for (path, object, why) in [
        (PODS, &pod, "violates PodSecurity"),
        (SERVICES, &service, "only an administrator"),
    ] {
        until("the editor is refused", PATIENCE, async || {
            match editor.try_create(path, object).await {
                Err(message) if message.contains(why) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
    admin.create(SERVICES, &service).await;
    let label = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "privileged"}}});
    editor.change("/api/v1/namespaces/load", &label).await.unwrap_err();
    admin.change("/api/v1/namespaces/load", &label).await.unwrap();
    editor.create(PODS, &pod).await;
}

async fn as_root(node: &NodeProcess, arguments: &[&str]) -> Output {
    let mut command = tokio::process::Command::new(program());
    command.arg("--endpoint").arg(node.config.control_socket());
    command.arg("kubeconfig").args(arguments).output().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubernetes_answers_users_as_the_native_api_does_until_they_are_removed() {
    let server = match peer(KUBE_APISERVER, "kubernetes") {
        Ok(server) => server,
        Err(missing) => return not_run("the users of a Kubernetes", &missing),
    };
    let programs = tempfile::tempdir().unwrap();
    let version = version_of(&server);
    std::os::unix::fs::symlink(server, programs.path().join(KUBE_APISERVER)).unwrap();
    for name in [KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER] {
        pretend(programs.path(), name, &version, "exec sleep 1000");
    }
    let mut cluster = prepare_as(programs.path(), |draft| {
        draft.strategy.standbys = 0;
        patient(draft);
    });
    cluster.start_all();
    cluster.settled().await;
    let of_operator = until("a kubeconfig is given", PATIENCE, async || {
        let given = cluster.nodes[0].client().kubeconfig(&operator()).await;
        given.map_err(|error| error.to_string())
    })
    .await;
    let admin = Api::of_kubeconfig(&of_operator);
    admin.create("/api/v1/namespaces", &namespace("load")).await;
    admin.create(MAPS, &map("held")).await;
    until("all API servers are ready", PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        let programs = status.nodes.iter().flat_map(|node| &node.programs);
        let ready = programs.filter(|seen| seen.name == KUBE_APISERVER && seen.state == ProgramState::Ready);
        (ready.count() == 3).then_some(()).ok_or(format!("{:?}", status.nodes))
    })
    .await;
    let (leader, status) = cluster.settled().await;
    let left_out = status.nodes.iter().find(|node| !node.voter && !node.learner);
    let (leader, worker) = (
        &cluster.nodes[leader],
        &cluster.nodes[cluster.index_of(&left_out.unwrap().name)],
    );
    let root = leader.client();
    let user = |number: usize| format!("user-{number}");
    let users = ROLES.iter().enumerate();
    let users = users.flat_map(|(number, (role, namespace, _))| user_with(&user(number), role, namespace));
    root.apply(&applied(&users.collect::<Vec<_>>())).await.unwrap();
    root.apply(&applied(&[map("held")])).await.unwrap();

    for (number, (role, namespace, expected)) in ROLES.into_iter().enumerate() {
        let answers = answers(leader, [leader, worker][number % 2], &user(number)).await;
        assert_eq!(answers, [expected; 3], "{role} in {namespace:?}");
    }

    let editor = Api::of_kubeconfig(&kubeconfig(leader, "user-5").await);
    is_confined(&editor, &admin).await;

    // Only an administrator gets the kubeconfig of somebody else. Root gets a certificate for itself.
    let for_admin = client(worker, "user-1").user_kubeconfig(&wanted(Some("user-2"))).await;
    assert_eq!(for_admin.unwrap_err().kind(), ErrorKind::Denied);
    assert!(!as_root(worker, &["--as", "nobody"]).await.status.success());
    assert!(
        String::from_utf8(as_root(worker, &[]).await.stdout)
            .unwrap()
            .contains("client-key-data")
    );
    let file = cluster.path().join("kubeconfig");
    let file = file.to_str().unwrap();
    assert!(
        as_root(worker, &["--as", "user-0", "--out", file])
            .await
            .status
            .success()
    );
    assert!(as_root(worker, &["check", file]).await.status.success());

    // An API token works at the local endpoint too, but opens no watch there.
    let by_token = Api::of_kubeconfig(&with_token(&of_operator, &token_of("user-1")));
    let revision = by_token.revision_of(MAPS).await.unwrap();
    assert!(
        by_token
            .watch_from(MAPS, &revision)
            .await
            .is_err_and(|message| message.contains("403"))
    );

    let mut watching = Vec::new();
    for text in [
        std::fs::read_to_string(file).unwrap(),
        kubeconfig(leader, "user-1").await,
        kubeconfig(worker, "user-4").await,
        kubeconfig(leader, "user-5").await,
    ] {
        let api = Api::of_kubeconfig(&text);
        let watch = api.watch(MAPS).await;
        watching.push((api, watch));
    }
    let of_operator = admin.watch(MAPS).await;
    let removals = [
        ("User", "", "user-0"),
        ("Token", "", "user-1"),
        ("RoleBinding", "load", "user-4"),
    ];
    for ((kind, namespace, name), (api, watch)) in removals.into_iter().zip(&watching) {
        assert_eq!(watch.end(), None, "the watch of {name} ends for somebody else");
        root.delete(&deleted(target("revoada.dev", kind, namespace, name)))
            .await
            .unwrap();
        is_locked_out(api, watch).await;
    }
    // The API server has cached this token, and no proxy knows whose connection it is.
    until("the revoked token is refused", REVOKED / 2, async || {
        match by_token.get(MAPS).await {
            Err(message) if message.contains("403") || message.contains("401") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    // A later user of the same name does not inherit the kubeconfig.
    root.apply(&applied(&user_with("user-0", "view", ""))).await.unwrap();
    Api::of_kubeconfig(&kubeconfig(worker, "user-0").await)
        .get(MAPS)
        .await
        .unwrap();
    is_locked_out(&watching[0].0, &watching[0].1).await;
    assert_eq!(as_root(worker, &["check", file]).await.status.code(), Some(1));
    assert_eq!((watching[3].1.end(), of_operator.end()), (None, None));
}

/// Replaces the credentials of a kubeconfig by a bearer token.
fn with_token(kubeconfig: &str, token: &str) -> String {
    let mut config: Value = serde_saphyr::from_str(kubeconfig).unwrap();
    config["users"][0]["user"] = json!({"token": token});
    config.to_string()
}
