//! Ingresses and LoadBalancer Services on three machines, and a client on their switch.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use revoada::core::declaration::{FabricFace, KubernetesServices};
use revoada::core::payloads::KUBE_APISERVER;
use serde_json::Value;

use super::PATIENCE;
use super::face::declared;
use super::machines::{World, ready_nodes};
use crate::pages::shown_commands;
use crate::support::{Machines, not_run, peer, program, steady, until};

const NODES: usize = 3;
/// Stands for the client where a machine is named.
const CLIENT: usize = NODES;
const FLOATING: &str = "10.99.0.100";
const PLAIN: &str = "curl -sS -m 10 -H 'Host: shop.internal' http://10.99.0.100";
const SECURE: &str =
    "curl -sS -m 10 --cacert chain.pem --resolve shop.example.org:443:10.99.0.100 https://shop.example.org";
const BALANCED: &str = "curl -sS -m 2 http://10.99.0.100:8000";
const PROGRAMS: [&str; 5] = [
    KUBE_APISERVER,
    "kube-controller-manager",
    "kube-scheduler",
    "kubelet",
    "kube-proxy",
];

/// A cluster, and the folder of a user with revoada, kubectl and a kubeconfig.
struct ServicesWorld {
    world: World,
    reader: PathBuf,
}

impl ServicesWorld {
    async fn boot(peers: &Path, programs: &Path, kubectl: &Path) -> Self {
        let world = World::boot_as(peers, "quorum-3m", NODES, |draft| {
            steady(draft);
            let mut spec = declared(programs);
            spec.kubernetes_options_mut().unwrap().services = KubernetesServices::ALL;
            draft.face = FabricFace::new(spec);
        })
        .await;
        for machine in 0..NODES {
            let tag = "ctr -n k8s.io images tag localhost/bb:1 docker.io/library/busybox:1.37";
            world.machines.run(machine, &["sh", "-c", tag]);
        }
        let reader = world.cluster.path().join("reader");
        fs::create_dir(&reader).unwrap();
        symlink(program(), reader.join("revoada")).unwrap();
        symlink(kubectl, reader.join("kubectl")).unwrap();
        fs::write(reader.join("kubeconfig"), &world.kubeconfig).unwrap();
        let api = world.api_at(0);
        until("three nodes are ready", PATIENCE, async || {
            let nodes = ready_nodes(&api).await?;
            (nodes.len() == NODES).then_some(()).ok_or(format!("{nodes:?}"))
        })
        .await;
        Self { world, reader }
    }

    /// Runs a script that has to succeed, and returns its output.
    fn shell(&self, machine: usize, script: &str) -> String {
        let folder = self.reader.display();
        let script = format!("cd '{folder}'\nexport PATH=$PWD:$PATH KUBECONFIG=$PWD/kubeconfig\n{script}");
        let (machines, words) = (&self.world.machines, ["timeout", "300", "sh", "-ec", &script]);
        if machine != CLIENT {
            return machines.run(machine, &words);
        }
        let mut client = machines.beside(words[0]);
        // The environment may name a proxy.
        let output = client.args(&words[1..]).env("no_proxy", "*").output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn data_folder(&self, node: usize) -> &str {
        self.world.cluster.nodes[node].config.folder.to_str().unwrap()
    }

    /// Repeats a command until its output has a text.
    async fn until_shown(&self, machine: usize, command: &str, text: &str) {
        until(&format!("`{command}` shows {text:?}"), PATIENCE, async || {
            let output = self.shell(machine, &format!("{command} 2>&1 || :"));
            output.contains(text).then_some(()).ok_or(output)
        })
        .await;
    }

    /// Waits for the state of the ingress, as a leader reports it.
    async fn until_listed(&self, node: usize, what: &str, is: impl Fn(&Value) -> bool) {
        let command = format!("revoada --endpoint {} ingress -o json || :", self.data_folder(node));
        until(what, PATIENCE, async || {
            let text = self.shell(node, &command);
            let status: Value = serde_json::from_str(&text).unwrap_or_default();
            (status["stale"] == false && is(&status)).then_some(()).ok_or(text)
        })
        .await;
    }

    fn type_the_page(&self) {
        let page = include_str!("../../../../../docs/kubernetes-services.md");
        for shown in shown_commands(page, "ingresses_and_load_balancers_reach_their_pods") {
            let command = shown.command.replace("192.168.1.50", FLOATING);
            let at_node = format!("revoada --endpoint {} ", self.data_folder(0));
            let output = self.shell(0, &command.replace("revoada ", &at_node));
            if shown.output == ["hello"] {
                assert_eq!(output, "hello", "{command}");
            }
        }
    }

    /// Checks routes that would publish what belongs to others, or what an annotation protects.
    async fn refuses_unsafe_routes(&self) {
        let script = r#"
            pod=$(kubectl get pods -o jsonpath='{.items[0].status.podIP}')
            kubectl create namespace other
            kubectl -n other apply -f - <<END
{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "borrowed"}, "spec": {"ports": [{"port": 80}]}}
{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
 "metadata": {"name": "borrowed", "labels": {"kubernetes.io/service-name": "borrowed"}},
 "ports": [{"name": "", "port": 8000}], "endpoints": [{"addresses": ["$pod"]}]}
END
            kubectl -n other create ingress borrowed --rule='borrowed.internal/*=borrowed:80'
            kubectl -n other create ingress copied --rule='shop.internal/*=borrowed:80'
            kubectl create ingress guarded --rule='guarded.internal/*=web:8000' \
                --annotation nginx.ingress.kubernetes.io/auth-type=basic
            kubectl expose deployment web --name=kubelet --port=10250 --target-port=8000 --type=LoadBalancer"#;
        self.shell(0, script);
        for text in [
            "no port of a running Pod in its namespace",
            "a host name belongs to one namespace",
            "auth-type is not known",
            "10250/TCP belongs to the nodes",
        ] {
            self.until_shown(0, "kubectl events -A --types Warning", text).await;
        }
        for host in ["borrowed", "guarded"] {
            let ask = format!("curl -sS -m 10 -o /dev/null -w '%{{http_code}}' -H 'Host: {host}.internal' {FLOATING}");
            assert_eq!(self.shell(CLIENT, &ask), "503", "{host}");
        }
    }

    /// Checks that the port of a Service passes to the next one, unless another controller has that.
    async fn hands_a_port_over(&self) {
        let address =
            |name: &str| format!("kubectl get service {name} -o jsonpath='{{.status.loadBalancer.ingress[*].ip}}'");
        let script = r#"
            kubectl patch service second --subresource=status -p '{"status":{"loadBalancer":{"ingress":[{"ip":"192.0.2.1"}]}}}'
            kubectl expose deployment web --name=third --port=8000 --type=LoadBalancer
            kubectl patch service web -p '{"spec":{"type":"ClusterIP"}}'"#;
        self.shell(0, script);
        self.until_shown(0, &address("third"), FLOATING).await;
        assert_eq!(self.shell(0, &address("second")), "192.0.2.1");
        self.until_shown(CLIENT, BALANCED, "hello").await;
    }

    /// Checks that the floating address follows the only Pod of a Service that is answered on its node alone.
    async fn follows_a_local_service(&self) {
        for (port, node) in (9_000..).zip(&self.world.cluster.nodes[1..]) {
            let script = format!(
                r#"kubectl run local --image=busybox:1.37 --overrides='{{"spec":{{"nodeName":"{}"}}}}' -- \
                       sh -c 'echo local > /tmp/index.html; exec httpd -f -p 8000 -h /tmp'
                   kubectl expose pod local --port={port} --target-port=8000 --type=LoadBalancer \
                       --overrides='{{"spec":{{"externalTrafficPolicy":"Local"}}}}'"#,
                node.name()
            );
            self.shell(0, &script);
            let ask = format!("curl -sS -m 2 http://{FLOATING}:{port}");
            self.until_shown(CLIENT, &ask, "local").await;
            self.shell(0, "kubectl delete --now service/local pod/local");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS, curl, openssl"]
async fn ingresses_and_load_balancers_reach_their_pods() {
    let kubectl = || peer("kubectl-1.36", "kubernetes-clients").or_else(|_| peer("kubectl-1.34", "kubernetes-clients"));
    let (peers, kubectl) = match Machines::peers().and_then(|peers| Ok((peers, kubectl()?))) {
        Ok(found) => found,
        Err(missing) => return not_run("Ingresses and LoadBalancer Services", &missing),
    };
    let programs = tempfile::tempdir().unwrap();
    let provide = |name: &str| symlink(peers.join(name), programs.path().join(name)).unwrap();
    PROGRAMS.into_iter().for_each(provide);
    let mut services = ServicesWorld::boot(&peers, programs.path(), &kubectl).await;
    services.type_the_page();
    for ask in [PLAIN, SECURE, BALANCED] {
        services.until_shown(CLIENT, ask, "hello").await;
    }
    services.refuses_unsafe_routes().await;
    services.hands_a_port_over().await;
    services.follows_a_local_service().await;

    // No API server can run, and the leader's machine loses power.
    fs::remove_file(programs.path().join(KUBE_APISERVER)).unwrap();
    for node in 0..NODES {
        let listener = r"ss -Hltnp 'sport = :6444' | sed 's/.*pid=\([0-9]*\).*/\1/'";
        services.shell(node, &format!("kill -9 $({listener})"));
    }
    let leader = services.world.cluster.leader().await;
    let World { machines, cluster, .. } = &mut services.world;
    machines.power_off(leader, &mut cluster.nodes[leader]);
    let (other, dead) = ((leader + 1) % NODES, cluster.nodes[leader].name().to_owned());
    services
        .until_listed(other, "the next leader has the routes, and a holder", |status| {
            let floating = &status["floating"];
            let mut routes = status["routes"].as_array().into_iter().flatten();
            floating["isHeld"] == true && floating["node"] != *dead && routes.any(|one| one["host"] == "shop.internal")
        })
        .await;
    services.until_shown(CLIENT, BALANCED, "hello").await;
    for ask in [PLAIN, SECURE].repeat(10) {
        assert_eq!(services.shell(CLIENT, ask), "hello");
    }
    let readyz = "kubectl get --raw /readyz --request-timeout 2s 2>&1 || :";
    assert_ne!(services.shell(other, readyz), "ok");

    // The next leader follows the API when that is back.
    provide(KUBE_APISERVER);
    services
        .until_shown(
            other,
            "kubectl delete ingress web --request-timeout 5s --ignore-not-found && echo done",
            "done",
        )
        .await;
    let code = format!("{PLAIN} -o /dev/null -w '%{{http_code}}'");
    // The host passes to the Ingress of the other namespace, which leads to no Pod.
    services.until_shown(CLIENT, &code, "503").await;
    assert_eq!(services.shell(CLIENT, SECURE), "hello");
    let disable = format!(
        "revoada --endpoint {} ingress disable --yes",
        services.data_folder(other)
    );
    services.shell(other, &disable);
    services
        .until_shown(other, "kubectl get service third", "<pending>")
        .await;
}
