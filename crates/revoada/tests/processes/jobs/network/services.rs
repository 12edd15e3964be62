//! Kubernetes' Services, and the range of the addresses.

use super::*;

fn resource(api_version: &str, kind: &str, name: &str, spec: &Value) -> String {
    let metadata = json!({"name": name, "labels": {"app": name}});
    json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec}).to_string() + "\n---\n"
}

fn pod(name: &str, script: &str, mut container: Value) -> String {
    container["name"] = name.into();
    container["image"] = "localhost/bb:1".into();
    container["command"] = json!(["sh", "-c", script]);
    let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container]});
    resource("v1", "Pod", name, &spec)
}

/// Runs `revoada`, which has to fail, and returns both its outputs.
fn refusal(rig: &JobsRig, arguments: &[&str]) -> String {
    let output = rig.command(0, arguments).output().unwrap();
    assert!(!output.status.success(), "{}", printed(&output));
    printed(&output)
}

#[tokio::test]
async fn a_service_leads_to_its_pods_and_only_a_node_port_opens_on_the_machine() {
    if let Some(why) = lacking(&[]) {
        return not_run("jobs::network::services", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on_as(&hosts, "solo", declare_steady);
    with_podman(&mut rig);
    rig.start().await;
    rig.revoada(0, &["network", "range", "172.30.0.0/24"]);
    let ports = json!([
        {"name": "web", "port": 8000, "targetPort": "http", "nodePort": 30080},
        {"name": "dns", "port": 53, "protocol": "UDP", "nodePort": 53},
    ]);
    let exposed = json!({"type": "NodePort", "selector": {"app": "db"}, "ports": ports});
    let server = json!({
        "ports": [{"name": "http", "containerPort": 80}],
        "readinessProbe": {"httpGet": {"port": 81, "path": "/cgi-bin/client"}, "periodSeconds": 1, "timeoutSeconds": 30},
    });
    let policy = resource("networking.k8s.io/v1", "NetworkPolicy", "closed", &json!({}));
    let resources = [
        resource("v1", "Service", "db", &exposed),
        pod("db", SERVERS, server),
        pod("client", "exec sleep 600", json!({})),
        policy.replace(
            "\"labels\"",
            "\"annotations\":{\"revoada.dev/unenforced\":\"true\"},\"labels\"",
        ),
    ];
    rig.file("first.yaml", &resources.concat());
    assert!(rig.revoada(0, &["apply", "-f", "first.yaml"]).contains("not enforced"));
    let client = TestContainer::find(&rig, 0, "client").await;
    let db = TestContainer::find(&rig, 0, "db").await;
    db.serve_dns();
    let fetch = |host: &str| format!("timeout 5 wget -qO- http://{host}/cgi-bin/client");
    let as_client = format!("client={}", client.address("rv0"));
    client
        .expect(&fetch("db.default.svc.cluster.local:8000"), &as_client)
        .await;
    client.expect("timeout 5 nslookup -type=a by.udp db", "192.0.2.7").await;

    let machine = Hosts::address(0);
    client
        .expect(&fetch(&format!("{machine}:30080")), "client=172.30.0.")
        .await;
    let over_udp = format!("timeout 5 nslookup -type=a by.udp {machine}");
    client.expect(&over_udp, "192.0.2.7").await;
    client.cannot_fetch(&db.address("eth0"));
    assert!(
        rig.revoada(0, &["network", "list"])
            .contains("8000:30080/tcp 53:53/udp")
    );
    assert!(refusal(&rig, &["network", "range", "172.31.0.0/24"]).contains("is in use"));

    rig.file("second.yaml", &resource("v1", "Service", "other", &exposed));
    assert!(refusal(&rig, &["apply", "-f", "second.yaml"]).contains("30080 is taken by another Service"));
    let headless = json!({"clusterIP": "None", "selector": {"app": "db"}});
    rig.file("second.yaml", &resource("v1", "Service", "other", &headless));
    rig.revoada(0, &["apply", "-f", "second.yaml"]);
    client
        .expect("nslookup -type=a other 127.0.0.11", &db.address("rv0"))
        .await;

    rig.revoada(0, &["delete", "Service", "db"]);
    client
        .expect(&fetch("db.default.svc.cluster.local:8000"), "bad address")
        .await;
    client.expect(&fetch(&format!("{machine}:30080")), "refused").await;
}
