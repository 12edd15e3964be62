//! Deploys, failures of replicas, and upgrades.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use test_machines::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::rig::*;
use crate::control::ControlRequest;
use crate::limits::TimeLimits;
use crate::table::*;

#[tokio::test]
async fn a_withdrawn_replica_is_in_use_until_its_last_request_ends() {
    let (old, new) = (EchoReplica::start("old").await, EchoReplica::start("new").await);
    let mut proxy = TestProxy::start(vec![route_to("a.test", &[&old.replica])]).await;
    let held = proxy.post("a.test", "/hold");
    old.has_requests(1).await;
    proxy
        .change(|table| table.routes = vec![route_to("a.test", &[&new.replica])])
        .await;
    expect(proxy.get("a.test", "/", ""), 200, &["new got"]).await;
    assert_eq!(proxy.report().await.withdrawn_in_use, ["old".to_owned()].into());
    old.release.add_permits(1);
    expect(held, 200, &["old got"]).await;
    until("no withdrawn replica is in use", PATIENCE, async || {
        proxy.report().await.withdrawn_in_use.is_empty()
    })
    .await;
    assert_eq!(proxy.report().await.counters["a.test/"].requests, 2);
}

#[tokio::test]
async fn a_lost_replicas_requests_end_and_only_a_safe_one_is_repeated() {
    let (dead, alive) = (EchoReplica::start("dead").await, EchoReplica::start("alive").await);
    alive.release.add_permits(2);
    let mut proxy = TestProxy::start(vec![route_to("a.test", &[&dead.replica])]).await;
    let (get, post) = (proxy.get("a.test", "/hold", ""), proxy.post("a.test", "/hold"));
    dead.has_requests(2).await;
    let lose = |table: &mut ProxyTable| {
        table.routes = vec![route_to("a.test", &[&alive.replica])];
        table.lost.insert("dead".into());
    };
    proxy.change(lose).await;
    expect(get, 200, &["alive got GET"]).await;
    expect(post, 502, &[]).await;
    assert_eq!(alive.requests.load(SeqCst), 1);
    assert_eq!(proxy.report().await.counters["a.test/"].failures, 1);
}

#[tokio::test]
async fn a_request_waits_for_a_replica_and_passes_one_that_refuses() {
    let (web, (refusing, _socket)) = (EchoReplica::start("web").await, refusing_replica());
    let mut proxy = TestProxy::start(vec![route_to("a.test", &[])]).await;
    let waiting = proxy.post("a.test", "/");
    until("the route has counters", PATIENCE, async || {
        proxy.report().await.counters.contains_key("a.test/")
    })
    .await;
    proxy
        .change(|table| table.routes = vec![route_to("a.test", &[&refusing, &web.replica])])
        .await;
    expect(waiting, 200, &["body: data."]).await;
    for _ in 0..4 {
        expect(proxy.post("a.test", "/"), 200, &["body: data."]).await;
    }
}

#[tokio::test]
async fn the_wait_for_a_replica_ends() {
    let (refusing, _socket) = refusing_replica();
    let routes = vec![route_to("none.test", &[]), route_to("refusing.test", &[&refusing])];
    let limits = TimeLimits {
        replica_wait: Duration::from_millis(50),
        ..PATIENT
    };
    let proxy = TestProxy::with_limits(routes, limits).await;
    expect(proxy.get("none.test", "/", ""), 503, &["no ready replica"]).await;
    expect(proxy.get("refusing.test", "/", ""), 502, &["refuses"]).await;
}

#[tokio::test]
async fn a_server_that_closes_idle_connections_at_the_worst_moment_fails_no_request() {
    let posts = Arc::new(AtomicUsize::new(0));
    let counted = posts.clone();
    let server = raw_replica("web", move |mut stream| {
        let posts = counted.clone();
        async move {
            if read_until(&mut stream, "\r\n\r\n").await.starts_with("POST") {
                read_until(&mut stream, "data").await;
                posts.fetch_add(1, SeqCst);
            }
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                .await
                .unwrap();
            // It closes just when the next request arrives.
            drop(stream.read_u8().await);
        }
    });
    let proxy = TestProxy::start(vec![route_to("a.test", &[&server.await])]).await;
    for _ in 0..4 {
        for _ in 0..2 {
            expect(proxy.get("a.test", "/", ""), 200, &[]).await;
        }
        expect(proxy.post("a.test", "/"), 200, &[]).await;
    }
    assert_eq!(posts.load(SeqCst), 4);
}

#[tokio::test]
async fn connections_are_reused_across_changes_of_other_routes() {
    let web = EchoReplica::start("web").await;
    let mut proxy = TestProxy::start(vec![route_to("a.test", &[&web.replica])]).await;
    let mut client = TcpStream::connect(proxy.http).await.unwrap();
    for round in 0..20 {
        client
            .write_all(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
            .await
            .unwrap();
        read_until(&mut client, "body: .").await;
        proxy
            .change(|table| table.routes.push(route_to(&format!("{round}.test"), &[])))
            .await;
    }
    // An overloaded machine may let a connection reach its idle time.
    assert!(web.connections.load(SeqCst) < 10);
}

#[tokio::test]
async fn deploys_and_a_handover_of_the_ports_fail_no_request() {
    let replicas = [EchoReplica::start("a").await, EchoReplica::start("b").await];
    let mut old = TestProxy::start(vec![route_to("a.test", &[&replicas[0].replica])]).await;
    let (address, is_done, answered) = (
        old.http,
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicUsize::new(0)),
    );
    let clients = ["GET", "POST"].repeat(4).into_iter().map(|method| {
        let (is_done, answered) = (is_done.clone(), answered.clone());
        let body = if method == "POST" { "data" } else { "" };
        let request = format!(
            "{method} / HTTP/1.1\r\nHost: a.test\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        tokio::spawn(async move {
            let mut client = TcpStream::connect(address).await.unwrap();
            while !is_done.load(SeqCst) {
                client.write_all(request.as_bytes()).await.unwrap();
                let response = read_until(&mut client, &format!("body: {body}.")).await;
                answered.fetch_add(1, SeqCst);
                if response.to_lowercase().contains("connection: close\r\n") {
                    client = TcpStream::connect(address).await.unwrap();
                }
            }
        })
    });
    let clients: Vec<_> = clients.collect();
    let more_answers = async || {
        let before = answered.load(SeqCst);
        until("more requests are answered", PATIENCE, async || {
            answered.load(SeqCst) > before + 8
        })
        .await;
    };
    for deploy in 1..=6 {
        old.change(|table| table.routes = vec![route_to("a.test", &[&replicas[deploy % 2].replica])])
            .await;
        more_answers().await;
    }
    let mut new = TestProxy::without_ports(old.table.clone(), PATIENT).await;
    for address in old.control.hello().await.unwrap().listening {
        let shared = old.control.call(&ControlRequest::ShareListener(address), None).await;
        new.listen(address, &shared.unwrap().socket.unwrap()).await;
    }
    old.control.call(&ControlRequest::Retire, None).await.unwrap();
    soon(old.task).await.unwrap().unwrap();
    more_answers().await;
    is_done.store(true, SeqCst);
    for client in clients {
        client.await.unwrap();
    }
}
