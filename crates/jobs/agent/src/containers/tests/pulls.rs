//! Pulls from the cluster's registry and its mirror, and images that came with credentials.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use revoada_core::declaration::UpstreamRegistry;
use revoada_system::socket_table::ListeningSocket;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinHandle;

use super::*;
use crate::LoopbackRegistry;
use crate::containers::sources::is_held_by;
use crate::fingerprint::go_architecture;

/// podman's signature policy, in the home of the machine.
const POLICY: &str = ".config/containers/policy.json";

/// Returns a machine whose cluster mirrors `docker.io`, the port of its registry, and the task that answers there.
async fn with_registry() -> (TestMachine, u16, JoinHandle<()>) {
    with_server("ours").await
}

/// Returns the same with the registry of this cluster at the port. That of the machine is `ours`.
async fn with_server(cluster: &str) -> (TestMachine, u16, JoinHandle<()>) {
    let headers = format!("WWW-Authenticate: Bearer realm=\"x\",service=\"revoada\"\r\nX-Revoada-Cluster: {cluster}");
    let answer = format!("HTTP/1.1 401 Unauthorized\r\n{headers}\r\nContent-Length: 0\r\n\r\n");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            assert!(stream.read(&mut [0; 512]).await.unwrap() > 0);
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    let upstreams = Arc::new(|| vec![UpstreamRegistry::parse("docker.io").unwrap()]);
    let mut machine = TestMachine::scripted();
    machine.write(POLICY, r#"{"default": [{"type": "insecureAcceptAnything"}]}"#);
    let settings = AgentSettings {
        registry: Some(LoopbackRegistry {
            port,
            cluster: "ours".to_owned(),
            upstreams,
        }),
        ..AgentSettings::clone(&machine.drivers.settings)
    };
    let env = machine.drivers.env.clone();
    machine.drivers = ContainerDrivers::with_environment(Arc::new(settings), env);
    (machine, port, server)
}

async fn start(machine: &TestMachine, config: Value) -> Result<TaskLaunch, TaskSetupError> {
    machine.prepare(&machine.task(json!({"Config": config}), 0)).await
}

/// Returns the number of pulls for a task, and for two with the options `later` that start while it pulls.
async fn pulls_of_three_tasks(machine: &TestMachine, first: &Value, later: &Value) -> usize {
    let until = async |condition: &dyn Fn() -> bool| {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    std::fs::remove_file(machine.home.path().join("present")).unwrap();
    machine.write("held", "");
    let (engine, waiting) = (machine.drivers.engine().await.unwrap(), AtomicUsize::new(0));
    let note = |_| _ = waiting.fetch_add(1, Ordering::Relaxed);
    let start = async |config: &Value| {
        let task = machine.task(json!({"Config": config}), 0);
        machine
            .drivers
            .pulls
            .ensure(&engine, &task, &|| (), &note)
            .await
            .unwrap()
            .id
    };
    let start_later = async || {
        until(&|| !machine.calls("pull").is_empty()).await;
        start(later).await
    };
    let end_pull = async {
        until(&|| waiting.load(Ordering::Relaxed) >= 3).await;
        std::fs::remove_file(machine.home.path().join("held")).unwrap();
    };
    let all = async { tokio::join!(start(first), start_later(), start_later(), end_pull) };
    let (first, second, third, ()) = tokio::time::timeout(Duration::from_secs(30), Box::pin(all))
        .await
        .unwrap();
    assert_eq!([first, second, third], ["IMAGE"; 3]);
    machine.calls("pull").len()
}

#[tokio::test]
async fn tasks_that_start_during_a_pull_use_its_image_if_the_platform_is_the_same() {
    let (usual, arm) = (json!({}), json!({"arch": "arm64"}));
    assert_eq!(pulls_of_three_tasks(&TestMachine::scripted(), &usual, &usual).await, 1);
    assert_eq!(pulls_of_three_tasks(&TestMachine::scripted(), &arm, &usual).await, 2);
}

#[tokio::test]
async fn an_image_that_is_present_for_another_architecture_is_pulled_again() {
    let machine = TestMachine::scripted();
    let pulls = async |present: &str, config: Value| {
        machine.write("architecture", present);
        let before = machine.calls("pull").len();
        let started = start(&machine, config).await;
        started.map(|_| machine.calls("pull").len() - before).ok()
    };
    let own = go_architecture(std::env::consts::ARCH);
    assert_eq!(pulls(own, json!({})).await, Some(0));
    assert_eq!(pulls("arm64", json!({"arch": "aarch64"})).await, Some(0));
    assert_eq!(pulls("s390x", json!({"image": "localhost/built"})).await, Some(0));
    assert_eq!(pulls(own, json!({"arch": "s390x"})).await, Some(1));
    assert_eq!(pulls("s390x", json!({})).await, Some(1));

    machine.write("refusal", "Error: connection refused");
    assert_eq!(pulls(own, json!({"arch": "s390x"})).await, None);
    assert_eq!(pulls("s390x", json!({})).await, Some(1));
    machine.write("held", "");
    let task = machine.task(json!({"Config": {"image_pull_timeout": "1ms"}}), 0);
    let events = Mutex::new(Vec::new());
    let prepared = machine
        .drivers
        .prepare(
            &task,
            &AllocationResources::default(),
            &machine.drivers.starts.place(drop),
            &|event| events.lock().push(event),
        )
        .await;
    std::fs::remove_file(machine.home.path().join("held")).unwrap();
    assert!(prepared.is_ok());
    let events = events.into_inner();
    let is_told = |event: &String| event.contains("is for s390x: the pull took over 1ms");
    assert!(events.iter().any(is_told), "{events:?}");
}

#[tokio::test]
async fn tasks_that_need_the_newest_image_share_the_next_pull() {
    let forced = json!({"force_pull": true});
    assert_eq!(
        pulls_of_three_tasks(&TestMachine::scripted(), &forced, &forced).await,
        2
    );
    let (machine, _, _server) = with_registry().await;
    let of_cluster = json!({"image": "localhost:5555/shop:1"});
    assert_eq!(pulls_of_three_tasks(&machine, &of_cluster, &of_cluster).await, 2);
}

#[tokio::test]
async fn a_tag_of_the_cluster_is_pulled_at_each_start_without_the_login_of_the_node() {
    let (machine, port, server) = with_registry().await;
    let logins = json!({"auths": {format!("localhost:{port}"): {"auth": "cm9vdA=="}}});
    machine.write(".docker/config.json", &logins.to_string());
    let shop = json!({"image": "localhost:5555/shop:1"});
    start(&machine, shop.clone()).await.unwrap();
    let pull = machine.calls("pull").remove(0);
    assert!(
        pull.ends_with(&format!("--tls-verify=false docker://localhost:{port}/shop:1")),
        "{pull}"
    );
    let nobody = json!({"auths": {format!("localhost:{port}"): {"auth": "cmV2b2FkYTo="}}});
    assert_eq!(machine.read("credentials"), nobody.to_string());
    start(&machine, json!({"image": "localhost:5555/shop@sha256:12"}))
        .await
        .unwrap();
    machine.write(
        "refusal",
        "Error: received unexpected HTTP status: 503 Service Unavailable",
    );
    start(&machine, shop.clone()).await.unwrap();
    server.abort();
    server.await.unwrap_err();
    start(&machine, shop).await.unwrap();
    assert_eq!(machine.calls("pull").len(), 2);
}

#[tokio::test]
async fn an_image_of_a_declared_upstream_comes_through_the_mirror_or_else_directly() {
    let (machine, port, _server) = with_registry().await;
    let config = json!({"force_pull": true, "auth": [{"username": "me", "password": "hidden"}]});
    start(&machine, config.clone()).await.unwrap();
    let login = json!({"auths": {format!("localhost:{port}"): {"auth": "bWU6aGlkZGVu"}}});
    assert_eq!(machine.read("credentials"), login.to_string());
    assert_eq!(machine.calls("tag")[1], "tag IMAGE docker.io/library/nginx:1");
    machine.write("refusal", "Error: 502 Bad Gateway");
    start(&machine, config).await.unwrap();
    let calls = machine.calls("pull");
    let pulled: Vec<_> = calls
        .iter()
        .filter_map(|call| call.rsplit("docker://").next())
        .collect();
    let mirrored = format!("localhost:{port}/docker.io/library/nginx:1");
    assert_eq!(
        pulled,
        [mirrored.as_str(), mirrored.as_str(), "docker.io/library/nginx:1"]
    );
}

#[tokio::test]
async fn an_image_with_a_signature_policy_is_pulled_by_its_own_name_and_no_copy_replaces_a_rejected_one() {
    let (machine, _, _server) = with_registry().await;
    machine.write(POLICY, r#"{"default": [{"type": "reject"}]}"#);
    machine.write(
        "refusal",
        "Error: Source image rejected: Running image is rejected by policy.",
    );
    let error = start(&machine, json!({})).await.unwrap_err();
    assert!(error.message.contains("signature policy"), "{error}");
    assert_eq!(machine.calls("pull"), ["pull docker://docker.io/library/nginx:1"]);
}

#[tokio::test]
async fn latest_is_pulled_as_in_the_system_of_the_job_and_a_failed_pull_uses_the_copy() {
    let pod = json!([{}]);
    for (config, is_compose, pulls) in [
        (json!({"image": "r.test/app"}), false, 2),
        (json!({"image": "r.test/app:latest", "force_pull": false}), false, 2),
        (json!({"image": "r.test/app:1"}), false, 0),
        (json!({"image": "localhost/app"}), false, 0),
        (json!({"image": "r.test/app", "pod": pod}), false, 2),
        (
            json!({"image": "r.test/app", "pod": pod, "force_pull": false}),
            false,
            0,
        ),
        (json!({"image": "r.test/app", "network_mode": "none"}), true, 0),
        (
            json!({"image": "r.test/app", "network_mode": "none", "force_pull": true}),
            true,
            1,
        ),
    ] {
        let machine = TestMachine::scripted();
        machine.write("refusal", "Error: toomanyrequests");
        let groups = json!([{"Name": "g", "Tasks": [{"Name": "t", "Config": config}]}]);
        let job = json!({"Meta": {"revoada.group-names": is_compose.to_string()}, "TaskGroups": groups});
        let task = machine.place(&job, "g", WorkId(0), Vec::new()).remove(0);
        for _start_and_restart in 0..2 {
            machine.prepare(&task).await.unwrap();
        }
        assert_eq!(machine.calls("pull").len(), pulls, "{config}");
    }
}

#[tokio::test]
async fn a_recorded_digest_is_pulled_once_in_the_place_of_its_tag() {
    let (machine, port, _server) = with_registry().await;
    std::fs::remove_file(machine.home.path().join("present")).unwrap();
    let meta = json!({"revoada.image": "localhost:5555/shop:1@sha256:12"});
    let task = machine.task(json!({"Config": {"image": "localhost:5555/shop:1"}, "Meta": meta}), 0);
    for _start_and_restart in 0..2 {
        machine.prepare(&task).await.unwrap();
    }
    let pulls = machine.calls("pull");
    assert!(
        pulls.len() == 1 && pulls[0].ends_with(&format!("docker://localhost:{port}/shop@sha256:12")),
        "{pulls:?}"
    );
}

#[tokio::test]
async fn another_server_at_the_port_of_the_registry_gets_no_pull() {
    let (machine, _, _server) = with_server("another").await;
    let config = json!({"force_pull": true, "auth": [{"username": "me", "password": "hidden"}]});
    start(&machine, config).await.unwrap();
    std::fs::remove_file(machine.home.path().join("present")).unwrap();
    let own = json!({"image": "localhost:5555/shop:1"});
    let error = start(&machine, own).await.unwrap_err();
    assert!(
        error.is_recoverable && error.message.contains("is not responding"),
        "{error}"
    );
    let pulls = machine.calls("pull");
    assert_eq!(pulls.len(), 1);
    assert!(pulls[0].ends_with("docker://docker.io/library/nginx:1"), "{pulls:?}");
}

#[test]
fn the_port_of_the_registry_counts_only_if_no_other_user_listens_there_on_either_address() {
    let socket = |address: &str, user: u32| ListeningSocket {
        address: address.parse().unwrap(),
        user,
        inode: 1,
    };
    let ours = socket("127.0.0.1:5555", 1000);
    for (other, is_ours) in [
        (socket("[::1]:5555", 1000), true),
        (socket("[::1]:5555", 0), true),
        (socket("[::1]:5555", 1001), false),
        (socket("[::]:5555", 1001), false),
        (socket("127.0.0.1:5556", 1001), true),
        (socket("192.0.2.1:5555", 1001), true),
    ] {
        assert_eq!(is_held_by(&[ours, other], 5555, 1000), is_ours, "{other:?}");
    }
    assert!(!is_held_by(&[ours], 5555, 1001) && !is_held_by(&[], 5555, 1000));
}

#[tokio::test]
async fn an_image_that_came_with_credentials_is_refused_to_tasks_without_them_by_any_name() {
    let (machine, _, _server) = with_registry().await;
    let with = |password: &str| json!({"image": "team/app:1", "auth": [{"username": "me", "password": password}]});
    start(&machine, with("right")).await.unwrap();
    let mark = machine.calls("tag")[0].replace("tag IMAGE ", "");
    assert!(!mark.contains("right"));
    machine.write("tags", &json!([mark]).to_string());
    machine.write("refusal", "Error: connection refused");
    start(&machine, with("right")).await.unwrap();
    start(&machine, with("wrong")).await.unwrap_err();
    let id = "a".repeat(64);
    let names = [
        "team/app:1",
        "localhost:5555/docker.io/team/app:1",
        "localhost/any@sha256:12",
        &id,
        &mark,
    ];
    for image in names.into_iter().chain(mark.strip_prefix("localhost/")) {
        assert!(start(&machine, json!({"image": image})).await.is_err(), "{image}");
    }
    machine.write("refusal", "Error: unauthorized");
    start(&machine, with("right")).await.unwrap_err();

    // The image turns out to be public.
    std::fs::remove_file(machine.home.path().join("refusal")).unwrap();
    start(&machine, json!({"image": "team/app:1"})).await.unwrap();
    assert!(machine.calls("tag").iter().any(|call| call.ends_with("/all:IMAGE")));
}

#[tokio::test]
async fn an_image_whose_pull_ended_before_its_mark_is_refused_to_other_tasks_also_after_a_restart() {
    let mut machine = TestMachine::scripted();
    let auth = json!([{"username": "me", "password": "right"}]);
    let private = json!({"image": "team/app:1", "force_pull": true, "auth": auth});
    let anonymous = json!({"image": "team/app:1"});
    // A pull that brings nothing takes nothing from others.
    machine.write("refusal", "Error: connection refused");
    start(&machine, private.clone()).await.unwrap();
    start(&machine, anonymous.clone()).await.unwrap();

    std::fs::remove_file(machine.home.path().join("refusal")).unwrap();
    machine.write("untaggable", "");
    start(&machine, private.clone()).await.unwrap_err();
    let (settings, env) = (Arc::clone(&machine.drivers.settings), machine.drivers.env.clone());
    machine.drivers = ContainerDrivers::with_environment(settings, env);
    machine.write("refusal", "Error: unauthorized");
    start(&machine, private).await.unwrap_err();
    start(&machine, anonymous.clone()).await.unwrap_err();
    start(&machine, json!({"image": "a".repeat(64)})).await.unwrap_err();
    start(&machine, json!({"image": "team/other:1"})).await.unwrap();

    // The image turns out to be public.
    for file in ["refusal", "untaggable"] {
        std::fs::remove_file(machine.home.path().join(file)).unwrap();
    }
    start(&machine, anonymous).await.unwrap();
    assert!(machine.calls("tag").iter().any(|call| call.ends_with("/all:IMAGE")));
}

#[tokio::test]
async fn a_required_pull_has_no_fallback_until_the_task_has_started() {
    let machine = TestMachine::scripted();
    machine.write("refusal", "Error: connection refused");
    let usual = machine.task(json!({"Config": {"force_pull": true}}), 0);
    let mut required = usual.clone();
    required.of = Arc::new(AllocationContext {
        settings: Arc::clone(&usual.of.settings),
        allocation: Arc::new(Allocation {
            requires_pull: true,
            ..Allocation::clone(&usual.of.allocation)
        }),
        version: Arc::clone(&usual.of.version),
        group: usual.of.group.clone(),
        folder: usual.of.folder.clone(),
        runtime: usual.of.runtime.clone(),
    });
    assert!(machine.prepare(&required).await.is_err());
    assert!(machine.prepare(&usual).await.is_ok());
    assert!(machine.prepare(&required).await.is_ok());
}
