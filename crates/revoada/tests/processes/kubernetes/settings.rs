//! The settings of Kubernetes' components, changed in a running cluster of three machines.

use std::fs;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use revoada::core::declaration::FabricFace;
use serde_json::{Value, json};

use super::api::Api;
use super::face::declared;
use super::machines::{World, ready_nodes};
use super::{PATIENCE, controllers_serve, lease};
use crate::support::{Machines, TestCluster, not_run, program, steady, until};

const MACHINES: usize = 3;
const LEASE: Duration = Duration::from_secs(60);
const ISSUERS: [&str; 2] = ["https://one.example", "https://two.example"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn declared_settings_take_effect_in_a_running_cluster() {
    let peers = match Machines::peers() {
        Ok(peers) => peers,
        Err(missing) => return not_run("the settings of Kubernetes' components", &missing),
    };
    let machines = Machines::boot(&peers, MACHINES);
    let addresses: Vec<_> = (0..MACHINES).map(Machines::address).collect();
    let mut cluster = TestCluster::prepare_as_at("quorum-3m", &addresses, |draft| {
        steady(draft);
        draft.face = FabricFace::new(declared(&peers));
        let options = draft.face.spec.kubernetes_options_mut().unwrap();
        options.controller_lease = Some(LEASE);
        options.service_account_issuer = Some(ISSUERS[0].to_owned());
    });
    machines.house(&mut cluster);
    cluster.start_all();
    cluster.settled().await;
    let world = World {
        machines,
        cluster,
        kubeconfig: String::new(),
    };
    let world = world.with_new_kubeconfig().await;
    let api = world.api_at(0);
    until("all nodes are ready", PATIENCE, async || {
        let nodes = ready_nodes(&api).await?;
        (nodes.len() == MACHINES).then_some(()).ok_or(format!("{nodes:?}"))
    })
    .await;
    controllers_serve(&api, "default").await;
    only_the_exit_of_its_holder_releases_a_lease(&world, &api).await;

    let former = token(&api, ISSUERS[0]).await;
    let mut settings = json!({
        "controllerLease": "15s",
        "serviceAccountIssuer": ISSUERS[1],
        "metrics": {"controllerManager": "node", "scheduler": "all", "kubeProxy": "node", "coreDNS": "node"},
        "scheduler": {"profiles": [{"schedulerName": "default-scheduler"}, {"schedulerName": "second"}]},
        "kubelet": {"maxPods": 77},
        "kubeProxy": {"iptables": {"masqueradeAll": true}},
        "flags": {"kubelet": {"pods-per-core": "0"}},
        // A second CoreDNS is the server of the zone.
        "dns": {"forward": {"corp.example": ["127.0.0.1:5353"]}, "hosts": {"nas.lan": ["10.0.0.5"]}},
    });
    let applied = apply(&world, &settings);
    assert!(applied.ends_with("exit 0"), "{applied}");
    for token in [former, token(&api, ISSUERS[1]).await] {
        let review = json!({"spec": {"token": token}});
        let reviewed = created(&api, "/apis/authentication.k8s.io/v1/tokenreviews", &review).await;
        assert_eq!(reviewed["status"]["authenticated"], true, "{reviewed}");
    }
    the_components_have_their_settings(&world, &api).await;
    the_dns_has_the_declared_names(&world).await;

    // Only the kubelet itself can refuse this value.
    settings["kubelet"]["maxPods"] = json!(-1);
    let refused = apply(&world, &settings);
    assert!(
        refused.ends_with("exit 1") && refused.contains("kubelet is "),
        "{refused}"
    );
    for node in &world.cluster.nodes {
        let file = node.config.folder.join("kubernetes/machine/kubelet.json");
        until("the kubelet has its former settings", PATIENCE, async || {
            let text = fs::read_to_string(&file).unwrap();
            text.contains("\"maxPods\":77").then_some(()).ok_or(text)
        })
        .await;
    }
}

/// Applies the first declaration with these fields in its API. Returns the output, and `exit CODE`.
fn apply(world: &World, settings: &Value) -> String {
    let mut declaration = json!(world.cluster.cluster_file.declaration());
    let face = declaration["face"].as_object_mut().unwrap();
    face.extend(settings.as_object().unwrap().clone());
    let file = world.cluster.path().join("next.json");
    fs::write(&file, declaration.to_string()).unwrap();
    let script = r#""$0" --endpoint "$1" apply --yes -f "$2" 2>&1; echo "exit $?""#;
    let (folder, file) = (
        world.cluster.nodes[0].config.folder.to_str().unwrap(),
        file.to_str().unwrap(),
    );
    world.machines.run(0, &["sh", "-c", script, &program(), folder, file])
}

async fn created(api: &Api, path: &str, object: &Value) -> Value {
    until(path, PATIENCE, async || {
        let (status, text) = api.call("POST", path, Some(object)).await?;
        status
            .is_success()
            .then(|| serde_json::from_str(&text).unwrap())
            .ok_or(text)
    })
    .await
}

/// Returns a new token, which must have this issuer.
async fn token(api: &Api, issuer: &str) -> String {
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let answer = created(api, path, &json!({"spec": {}})).await;
    let token = answer["status"]["token"].as_str().unwrap();
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&claims).unwrap()["iss"], issuer);
    token.to_owned()
}

async fn only_the_exit_of_its_holder_releases_a_lease(world: &World, api: &Api) {
    let nodes = &world.cluster.nodes;
    let holds = |machine: &usize| {
        let log = nodes[*machine]
            .config
            .folder
            .join("kubernetes/kube-controller-manager.log");
        fs::read_to_string(log).is_ok_and(|log| log.contains("acquired lease"))
    };
    let kill = async |machine: usize| {
        let script = r#"kill -KILL "$(pgrep -P "$(cat "$0/node.pid")" kube-controller)""#;
        let folder = nodes[machine].config.folder.to_str().unwrap();
        world.machines.run(machine, &["sh", "-c", script, folder]);
        until("the exit is an event on another node", PATIENCE, async || {
            let events = nodes[(machine + 1) % MACHINES].client().events().await;
            let events = events.map_err(|error| error.to_string())?.items;
            let is_there = events.iter().any(|event| {
                event.node == nodes[machine].name() && event.detail.starts_with("kube-controller-manager: it exited")
            });
            is_there.then_some(()).ok_or(format!("{events:?}"))
        })
        .await;
    };
    let holding = (0..MACHINES).find(holds).unwrap();
    let (holder, _, renewed) = lease(api).await.unwrap();
    kill((holding + 1) % MACHINES).await;
    until("the holder renews its lease", PATIENCE, async || {
        let (still, _, now) = lease(api).await?;
        assert_eq!(still, holder, "the exit of a standby has released the lease");
        (now != renewed).then_some(()).ok_or(now)
    })
    .await;
    let killed = Instant::now();
    kill(holding).await;
    until("another controller manager has the lease", PATIENCE, async || {
        let (now, ..) = lease(api).await?;
        (now != holder && !now.is_empty()).then_some(()).ok_or(now)
    })
    .await;
    assert!(killed.elapsed() < LEASE * 2 / 3, "it took {:?}", killed.elapsed());
}

async fn the_components_have_their_settings(world: &World, api: &Api) {
    for (machine, node) in world.cluster.nodes.iter().enumerate() {
        until("the kubelet reports its new capacity", PATIENCE, async || {
            let node = api.get(&format!("/api/v1/nodes/{}", node.name())).await?;
            let pods = &node["status"]["capacity"]["pods"];
            (pods == "77").then_some(()).ok_or(pods.to_string())
        })
        .await;
        let script = r#"cat "/proc/$(cut -d' ' -f1 "$0/kubernetes/kubelet.pid")/cmdline" "$0/kubernetes/machine/kube-proxy.json""#;
        let folder = node.config.folder.to_str().unwrap();
        let given = world.machines.run(machine, &["sh", "-c", script, folder]);
        assert!(
            given.contains("--pods-per-core=0") && given.contains("masqueradeAll"),
            "{given}"
        );
        let neighbour = world.machines.network((machine + 1) % MACHINES);
        for port in [10_257, 10_259, 10_249, 9_153] {
            until(&format!("another machine reaches port {port}"), PATIENCE, async || {
                let connected = neighbour.connect((Machines::address(machine), port).into());
                connected.map_err(|error| error.to_string())
            })
            .await;
        }
    }
    let pods = "/api/v1/namespaces/default/pods";
    let pod = json!({
        "metadata": {"name": "second"},
        "spec": {
            "schedulerName": "second", "tolerations": [{"operator": "Exists"}],
            "containers": [{"name": "c", "image": "localhost/bb:1", "imagePullPolicy": "Never"}],
        },
    });
    api.create(pods, &pod).await;
    until("the second profile schedules a Pod", PATIENCE, async || {
        let pod = api.get(&format!("{pods}/second")).await?;
        pod["spec"]["nodeName"].is_string().then_some(()).ok_or(pod.to_string())
    })
    .await;
}

async fn the_dns_has_the_declared_names(world: &World) {
    let corefile = world.cluster.path().join("Corefile");
    let zone = "corp.example:5353 {\n bind 127.0.0.1\n hosts /dev/null {\n  10.0.0.6 wiki.corp.example\n }\n}\n";
    fs::write(&corefile, zone).unwrap();
    // It ends with its machine.
    let script = r#"setsid coredns -conf "$0" >/dev/null 2>&1 &"#;
    world.machines.run(0, &["sh", "-c", script, corefile.to_str().unwrap()]);
    for (name, address) in [
        ("nas.lan", "10.0.0.5"),
        ("wiki.corp.example", "10.0.0.6"),
        ("kubernetes.default.svc.cluster.local", "10.96.0.1"),
    ] {
        until(name, PATIENCE, async || {
            let script = r#"busybox nslookup -type=a "$0" 169.254.20.10 2>&1 || true"#;
            let answer = world.machines.run(0, &["sh", "-c", script, name]);
            answer.contains(address).then_some(()).ok_or(answer)
        })
        .await;
    }
}
