//! Who may use the etcd port of a declared cluster.

use std::net::SocketAddr;
use std::time::Duration;

use revoada::node::config::EtcdTls;

use crate::support::{Hosts, TestCluster, not_run, until};

const NODES: usize = 5;
const PORT: u16 = 2379;

/// Sends a request from one host to the port of another, and checks the status of the answer.
async fn expect(hosts: &Hosts, [from, to]: [usize; 2], path: &str, body: Option<&str>, status: &str) {
    let url = format!("https://{}{path}", SocketAddr::new(Hosts::address(to), PORT));
    let what = format!("{url} answers host {from} with {status}");
    until(&what, Duration::from_secs(20), async || {
        let mut curl = hosts.network(from).command("curl");
        curl.args(["-sk", "--noproxy", "*", "-m", "10", "-w", "%{http_code}", url.as_str()]);
        if let Some(body) = body {
            curl.args(["-d", body]);
        }
        let printed = String::from_utf8(curl.output().unwrap().stdout).unwrap();
        if printed.ends_with(status) {
            Ok(())
        } else {
            Err(printed)
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_machines_are_served_only_with_authentication_or_by_an_open_port() {
    if let Some(reason) = Hosts::missing() {
        return not_run("a closed etcd port", &reason);
    }
    let hosts = Hosts::new(NODES);
    let mut cluster = TestCluster::prepare_with_etcd_on(&hosts, "cluster-3m-nw");
    let made = rcgen::generate_simple_self_signed(vec!["etcd.example".to_owned()]).unwrap();
    let tls = EtcdTls {
        cert: cluster.path().join("etcd.crt"),
        key: cluster.path().join("etcd.key"),
        client_ca: None,
    };
    std::fs::write(&tls.cert, made.cert.pem()).unwrap();
    std::fs::write(&tls.key, made.signing_key.serialize_pem()).unwrap();
    for (host, node) in cluster.nodes.iter_mut().enumerate() {
        let etcd = node.config.etcd.as_mut().unwrap();
        etcd.listen = SocketAddr::new(Hosts::address(host), PORT);
        etcd.tls = Some(tls.clone());
        etcd.open = (host == 0).then_some(true);
    }
    cluster.start_all();
    cluster.settled().await;

    expect(&hosts, [1, 0], "/version", None, "200").await;
    for host in 1..NODES {
        expect(&hosts, [host, host], "/version", None, "200").await;
        expect(&hosts, [0, host], "/v3/kv/range", Some(r#"{"key": "YQ=="}"#), "403").await;
    }
    for (path, body) in [
        ("/v3/auth/user/add", r#"{"name": "root", "password": "secret"}"#),
        ("/v3/auth/role/add", r#"{"name": "root"}"#),
        ("/v3/auth/user/grant", r#"{"user": "root", "role": "root"}"#),
        ("/v3/auth/enable", "{}"),
    ] {
        expect(&hosts, [1, 1], path, Some(body), "200").await;
    }
    for host in 1..NODES {
        expect(&hosts, [0, host], "/version", None, "200").await;
    }
}
