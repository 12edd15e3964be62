//! The time of the first view over HTTPS, on a real cluster with many resources.
//!
//! Each request has a connection and a handshake of its own, which a browser would share. Rejected: timing it in Chromium,
//! whose own start of a page takes longer on a small machine than the node's answer.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::body::{Body, Bytes};
use axum::http::{Request, Response, StatusCode, request};
use futures::future::join_all;
use revoada_client::message::ApplyDocuments;
use revoada_net::http_client;
use revoada_net::tls::{ClientTls, ServerTrust, TlsRules};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::support::{NodeProcess, PATIENCE, TestCluster, config_map, until};

const RESOURCES: usize = 10_000;
const RESOURCES_PER_APPLY: usize = 250;
const ROUNDS: usize = 7;

/// A client that is logged in to the page of a node.
struct PageReader {
    tls: TlsConnector,
    address: SocketAddr,
    cookie: String,
    key: String,
}

impl PageReader {
    async fn log_in(node: &NodeProcess) -> Self {
        let client = ClientTls {
            shown: None,
            trust: ServerTrust::Anyone,
            rules: TlsRules::default(),
        };
        let mut reader = Self {
            tls: TlsConnector::from(client.config(&[]).unwrap()),
            address: node.config.http.as_ref().unwrap().listen,
            cookie: String::new(),
            key: String::new(),
        };
        let ticket = node.client().page_ticket().await.unwrap();
        let form = format!("ticket={}", ticket.path.split_once('#').unwrap().1);
        let answer = reader.send(Request::post("/ui/login"), form).await;
        let cookie = answer.headers()["set-cookie"].to_str().unwrap();
        reader.cookie.push_str(cookie.split(';').next().unwrap());
        let page = String::from_utf8_lossy(answer.body());
        let (_, rest) = page.split_once("data-key=\"").unwrap();
        reader.key.push_str(rest.split('"').next().unwrap());
        reader
    }

    async fn send(&self, request: request::Builder, body: String) -> Response<Bytes> {
        let tcp = TcpStream::connect(self.address).await.unwrap();
        tcp.set_nodelay(true).unwrap();
        let stream = self.tls.connect("localhost".try_into().unwrap(), tcp).await.unwrap();
        let request = request.header("host", "localhost").header("cookie", &self.cookie);
        let request = request.header("revoada-key", &self.key);
        let request = request.body(Body::from(body)).unwrap();
        http_client::exchange(stream, request, 1 << 20).await.unwrap()
    }

    async fn get(&self, path: &str) -> String {
        let answer = self.send(Request::get(path), String::new()).await;
        let text = String::from_utf8_lossy(answer.body()).into_owned();
        assert_eq!(answer.status(), StatusCode::OK, "{path}: {text}");
        text
    }
}

/// Applies one share of the resources.
async fn fill(node: &NodeProcess, first: usize) {
    let numbers = first..first + RESOURCES_PER_APPLY;
    let documents = numbers.flat_map(|number| config_map(&format!("map-{number:05}"), "content").documents);
    let request = ApplyDocuments {
        documents: documents.collect(),
        ..ApplyDocuments::default()
    };
    let client = node.client();
    until("the resources are applied", 4 * PATIENCE, async || {
        client.apply(&request).await.map_err(|error| error.to_string())
    })
    .await;
}

#[tokio::test]
#[ignore = "long: needs REVOADA_BIN"]
async fn the_first_view_of_10_000_resources_takes_at_most_300_ms() {
    let cluster = TestCluster::start_patient("cluster-3m-nw", 4).await;
    // A follower asks the leader for the status, and `revoada ui` chooses one.
    let node = &cluster.nodes[cluster.followers_and_workers().await.0[0]];
    // At the same time, so that they share their syncs.
    join_all(
        (0..RESOURCES)
            .step_by(RESOURCES_PER_APPLY)
            .map(|first| fill(node, first)),
    )
    .await;
    let reader = PageReader::log_in(node).await;
    let (mut times, mut bytes) = (Vec::new(), 0);
    for _ in 0..ROUNDS {
        // Longer than visitors share an answer about the cluster.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let began = Instant::now();
        let overview = reader.get("/ui/").await;
        bytes = overview.len();
        for path in ["/ui/page.css", "/ui/page.js", "/ui/icon.svg"] {
            bytes += reader.get(path).await.len();
        }
        times.push(began.elapsed());
        assert!(
            overview.contains(&format!("<strong>{RESOURCES}</strong>")),
            "{overview}"
        );
    }
    times.sort();
    let median = times[ROUNDS / 2];
    println!("first view: {bytes} bytes in {median:?}, the median of {times:?}");
    assert!(median <= Duration::from_millis(300) && bytes <= 150_000);
}
