//! Common clients: six versions of kubectl, Helm 3 and 4, and the Python client, with real Pods, on a machine outside
//! the control plane.

use std::fs;

use super::machines::World;
use crate::support::{Machines, not_run, peer};

const KUBECTLS: [&str; 6] = ["1.32", "1.33", "1.34", "1.35", "1.36", "1.37"];
const HELMS: [&str; 2] = ["helm-3", "helm-4"];
/// The labels, the container and its probe, in YAML that both the manifest and the chart have.
const POD: &str = "
  template:
    metadata: {labels: {app: NAME}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: localhost/bb:1
        imagePullPolicy: Never
        command: [sh, -c, 'mkdir -p /tmp/w && echo SAID | tee /tmp/w/index.html && exec httpd -f -p 8080 -h /tmp/w']
        readinessProbe: {httpGet: {path: /index.html, port: 8080}, periodSeconds: 1}
";

fn deployment(name: &str, replicas: &str, message: &str) -> String {
    let head = format!(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: {name}}}\nspec:\n  replicas: {replicas}\n  \
         selector: {{matchLabels: {{app: {name}}}}}"
    );
    head + &POD.replace("NAME", name).replace("SAID", message)
}

/// The steps that every version runs in the shell of a machine: `$K` is a kubectl.
const WITH_KUBECTL: &str = r#"
set -eu
$K apply -f web.yaml
$K rollout status deployment/web --timeout=90s
pod=$($K get pods -l app=web -o name | head -n 1)
test "$($K logs $pod)" = first
test "$($K exec $pod -- cat /tmp/w/index.html)" = first
$K port-forward $pod 18080:8080 > forward.log 2>&1 & forward=$!
for _ in $(seq 100); do busybox wget -qO said http://127.0.0.1:18080/index.html 2>/dev/null && break; sleep 0.1; done
kill $forward
test "$(cat said)" = first; rm said
sed 's/echo first/echo second/' web.yaml | $K apply -f -
$K rollout status deployment/web --timeout=90s
$K rollout undo deployment/web
$K rollout status deployment/web --timeout=90s
$K wait --for=condition=Available deployment/web --timeout=90s
$K delete -f web.yaml --wait
"#;

const WITH_HELM: &str = r#"
set -eu
said() { kubectl-1.36 get deployment chart -o jsonpath='{.spec.replicas}'; }
$H install chart ./chart --wait --timeout 90s
$H upgrade chart ./chart --set replicas=2 --wait --timeout 90s
test "$(said)" = 2
$H rollback chart 1 --wait --timeout 90s
test "$(said)" = 1
$H list | grep -q chart
$H uninstall chart --wait --timeout 90s
"#;

const WITH_PYTHON: &str = r#"
import time, yaml
from kubernetes import client, config, watch
from kubernetes.stream import portforward, stream

config.load_kube_config("kubeconfig")
apps, core = client.AppsV1Api(), client.CoreV1Api()
apps.create_namespaced_deployment("default", yaml.safe_load(open("web.yaml")))
for event in watch.Watch().stream(apps.list_namespaced_deployment, "default", timeout_seconds=90):
    if event["object"].status.ready_replicas:
        break
else:
    raise SystemExit("the Deployment never runs")
pod = core.list_namespaced_pod("default", label_selector="app=web").items[0].metadata.name
assert core.read_namespaced_pod_log(pod, "default") == "first\n"
said = stream(core.connect_get_namespaced_pod_exec, pod, "default", command=["cat", "/tmp/w/index.html"], stdout=True)
assert said == "first\n", said
forward = portforward(core.connect_get_namespaced_pod_portforward, pod, "default", ports="8080")
socket = forward.socket(8080)
socket.sendall(b"GET /index.html HTTP/1.0\r\n\r\n")
answer = b""
while part := socket.recv(4096):
    answer += part
assert answer.endswith(b"first\n"), answer
apps.delete_namespaced_deployment("web", "default")
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: cargo xtask test --long"]
async fn kubectl_helm_and_the_python_client_work_with_the_cluster() {
    let clients = KUBECTLS.map(|version| format!("kubectl-{version}"));
    let clients = clients
        .iter()
        .map(String::as_str)
        .chain(HELMS)
        .chain(["kubernetes-python"]);
    let missing = clients
        .map(|name| peer(name, "kubernetes-clients"))
        .find_map(Result::err);
    let peers = match (Machines::peers(), missing) {
        (Ok(peers), None) => peers,
        (Err(missing), _) | (_, Some(missing)) => return not_run("clients of Kubernetes", &missing),
    };
    let world = World::boot(&peers).await;
    let (_, workers) = world.cluster.followers_and_workers().await;
    let machine = workers[0];
    World::nodes(&world.api_at(machine)).await;

    let folder = tempfile::tempdir().unwrap();
    let put = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    fs::create_dir_all(folder.path().join("chart/templates")).unwrap();
    put("kubeconfig", &world.kubeconfig);
    put("web.yaml", &deployment("web", "1", "first"));
    put("chart/Chart.yaml", "{apiVersion: v2, name: chart, version: 1.0.0}");
    put("chart/values.yaml", "replicas: 1");
    put(
        "chart/templates/web.yaml",
        &deployment("chart", "{{ .Values.replicas }}", "chart"),
    );
    put("client.py", WITH_PYTHON);
    let run = |what: &str, script: &str| {
        let home = folder.path().display();
        let script = format!("cd {home}; export HOME={home} KUBECONFIG={home}/kubeconfig; {script}");
        world.machines.run(machine, &["sh", "-c", &script]);
        println!("{what} does all of it");
    };
    for version in KUBECTLS {
        run(
            &format!("kubectl {version}"),
            &format!("K=kubectl-{version}{WITH_KUBECTL}"),
        );
    }
    for helm in HELMS {
        run(helm, &format!("H={helm}{WITH_HELM}"));
    }
    run("the client for Python", "kubernetes-python client.py");
}
