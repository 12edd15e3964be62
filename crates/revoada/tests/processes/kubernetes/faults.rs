//! What an operator sees of a Kubernetes that cannot do its work, and what `leave` leaves of it on a machine.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::PATIENCE;
use super::api::Api;
use super::machines::{DROP_IN, ready_nodes};
use crate::support::{Machines, not_run, program, until};

/// The machines have no systemd. This starts and stops their node as the unit would.
const SYSTEMCTL: &str = r#"#!/bin/sh
case $1 in
enable) setsid revoada node --config /etc/revoada/node.yaml >>/var/log/revoada.log 2>&1 </dev/null & ;;
disable)
  pid=$(cat /var/lib/revoada/node.pid) && kill "$pid"
  while grep -qs '^State:.[^Z]' "/proc/$pid/status"; do sleep 0.1; done ;;
esac
exit 0"#;
const DROP_INS: &str = "/etc/systemd/system/revoada.service.d";
/// Prints everything that Kubernetes adds to a machine.
const TRACES: &str =
    "ps -eo stat=,comm= | grep -v ^Z | grep -oE 'kubelet|kube-proxy|coredns|pause|httpd|containerd-shim' | sort -u
    { iptables-save; ip6tables-save; } | grep -oE 'KUBE-|10.244.0.0/16' | sort -u
    ip route | grep ^10.244; ip -o address | grep -oE '169.254.20.10|10.96.0.10'
    grep -o /var/lib/kubelet/pods /proc/mounts; ctr -n k8s.io containers list -q; ls /etc/cni/net.d";

fn shell(machines: &Machines, machine: usize, script: &str) -> String {
    machines.run(machine, &["sh", "-c", &format!("PATH=/opt/bin:$PATH\n{script}")])
}

fn install(machines: &Machines, machine: usize) {
    let script = format!(
        "set -e; mkdir -p /opt/bin /run/systemd/system {DROP_INS}; ln -s \"$0\" /opt/bin/revoada
        echo \"$1\" >/opt/bin/systemctl; chmod +x /opt/bin/systemctl; echo '# mine' >{DROP_INS}/override.conf"
    );
    let program = program();
    machines.run(machine, &["sh", "-c", &script, &program, SYSTEMCTL]);
}

/// Waits until `health` on the first machine passes, and has a warning of this name with this text, or none.
async fn warns(machines: &Machines, name: &str, text: Option<&str>) {
    until(&format!("the warning {name} is {text:?}"), PATIENCE, async || {
        let printed = shell(machines, 0, "revoada health -o json || echo fails");
        let report: Value = serde_json::from_str(&printed).map_err(|_| printed.clone())?;
        let found = report["checks"]
            .as_array()
            .unwrap()
            .iter()
            .find(|check| check["name"] == name);
        let is_so = match (found.and_then(|check| check["detail"].as_str()), text) {
            (Some(detail), Some(text)) => detail.starts_with("warning: ") && detail.contains(text),
            (detail, text) => detail == text,
        };
        is_so.then_some(()).ok_or(printed)
    })
    .await;
}

async fn shows(api: &Api, path: &str, text: &str) {
    until(&format!("{path} has {text}"), PATIENCE, async || {
        let found = api.get(path).await?.to_string();
        found.contains(text).then_some(()).ok_or(found)
    })
    .await;
}

async fn ignored_objects_get_an_answer(machines: &Machines, api: &Api) {
    let policies = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";
    api.create(
        policies,
        &json!({"metadata": {"name": "deny"}, "spec": {"podSelector": {}}}),
    )
    .await;
    let events = "/api/v1/namespaces/default/events?fieldSelector=involvedObject.name=deny";
    shows(api, events, "NotEnforced").await;
    warns(machines, "network-policy", Some("1 NetworkPolicy")).await;
    api.delete(&format!("{policies}/deny")).await.unwrap();
    warns(machines, "network-policy", None).await;

    let requests = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let key = rcgen::KeyPair::generate().unwrap();
    let pem = rcgen::CertificateParams::default()
        .serialize_request(&key)
        .unwrap()
        .pem()
        .unwrap();
    let spec = json!({
        "request": STANDARD.encode(pem), "signerName": "kubernetes.io/kube-apiserver-client", "usages": ["client auth"],
    });
    api.create(requests, &json!({"metadata": {"name": "alice"}, "spec": spec}))
        .await;
    let approval = json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}});
    api.change(&format!("{requests}/alice/approval"), &approval)
        .await
        .unwrap();
    shows(api, &format!("{requests}/alice"), "revoada kubeconfig").await;
}

async fn a_node_that_cannot_run_pods_is_named(machines: &Machines, api: &Api) {
    shell(machines, 1, "mount --bind /dev/null /usr/lib/cni/ptp");
    let missing = "node-2 has a problem with cni-plugins: Pods cannot start, \
                   because containerd finds no CNI plugin ptp in /usr/lib/cni";
    warns(machines, "cni-plugins", Some(missing)).await;
    shell(machines, 1, "umount /usr/lib/cni/ptp");
    warns(machines, "cni-plugins", None).await;

    api.delete("/api/v1/nodes/node-2").await.unwrap();
    warns(machines, "node-object", Some("node-2 has a problem")).await;
    shows(api, "/api/v1/nodes/node-2", "KubeletReady").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn faults_are_reported_and_a_machine_that_leaves_keeps_nothing_of_kubernetes() {
    let peers = match Machines::peers() {
        Ok(peers) => peers,
        Err(missing) => return not_run("faults of a Kubernetes on machines of their own", &missing),
    };
    let machines = Machines::boot(&peers, 2);
    (0..2).for_each(|machine| install(&machines, machine));
    shell(&machines, 0, "revoada init lab --api kubernetes");
    let token = shell(&machines, 0, "revoada join-token create");
    shell(&machines, 1, &format!("echo '{token}' | revoada join"));
    for machine in 0..2 {
        let own = shell(
            &machines,
            machine,
            &format!("cat {DROP_INS}/10-revoada-kubernetes.conf"),
        );
        assert!(own.contains("KillMode=process"), "{own}");
        let folder = "/var/lib/revoada/kubernetes/kubelet.conf.d";
        shell(
            &machines,
            machine,
            &format!("mkdir -p {folder}; echo '{DROP_IN}' >{folder}/test.conf"),
        );
    }
    let kubeconfig = until("a kubeconfig is given", PATIENCE, async || {
        let printed = shell(&machines, 0, "revoada kubeconfig || :");
        (!printed.is_empty()).then_some(printed).ok_or(String::new())
    })
    .await;
    let network = machines.network(0);
    let api = Api::of_kubeconfig(&kubeconfig).from(Arc::new(move |address| network.connect(address)));
    until("both nodes are ready", PATIENCE, async || {
        let nodes = ready_nodes(&api).await?;
        (nodes.len() == 2).then_some(()).ok_or(format!("{nodes:?}"))
    })
    .await;
    ignored_objects_get_an_answer(&machines, &api).await;
    a_node_that_cannot_run_pods_is_named(&machines, &api).await;

    let container = json!({
        "name": "web", "image": "localhost/bb:1", "imagePullPolicy": "Never", "command": ["httpd", "-f", "-p", "8080"],
    });
    let spec = json!({"nodeName": "node-2", "terminationGracePeriodSeconds": 1, "containers": [container]});
    let pods = "/api/v1/namespaces/default/pods";
    api.create(pods, &json!({"metadata": {"name": "web"}, "spec": spec}))
        .await;
    shows(&api, &format!("{pods}/web"), "\"Running\"").await;
    shell(&machines, 1, "iptables -A FORWARD -s 192.0.2.0/24 -j DROP");
    let traces = shell(&machines, 1, TRACES);
    for trace in [
        "kubelet",
        "kube-proxy",
        "httpd",
        "KUBE-",
        "via",
        "/var/lib/kubelet/pods",
        "conflist",
    ] {
        assert!(traces.contains(trace), "{trace} is not in {traces}");
    }
    let printed = shell(&machines, 1, "revoada leave --yes 2>&1");
    assert!(
        printed.contains("has left") && !printed.contains("warning"),
        "{printed}"
    );
    until("nothing is left", PATIENCE, async || {
        let traces = shell(&machines, 1, TRACES);
        traces.is_empty().then_some(()).ok_or(traces)
    })
    .await;
    shell(&machines, 1, "iptables -C FORWARD -s 192.0.2.0/24 -j DROP");
    assert_eq!(shell(&machines, 1, &format!("ls {DROP_INS}")), "override.conf");

    // The machine can have the next cluster.
    shell(&machines, 1, "revoada init other --api kubernetes");
    until("the next cluster is healthy", PATIENCE, async || {
        let printed = shell(&machines, 1, "revoada status; revoada health || echo fails");
        let runs = |line: &str| line.contains(" kubelet ") && line.contains(" ready");
        let is_healthy = printed.lines().any(runs) && !printed.ends_with("fails");
        is_healthy.then_some(()).ok_or(printed)
    })
    .await;
}
