//! The JSON gateway with the clients that need it, Patroni's and etcd3gw, and web pages, which are refused on each port.

use std::net::SocketAddr;
use std::time::Duration;

use revoada::node::tls::{ClientTls, ServerTrust, TlsRules};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::process::Command;
use tokio_rustls::TlsConnector;

use crate::support::{TestCluster, not_run, peer};

const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn patroni_and_etcd3gw_work_with_the_gateway() {
    let python = match peer("etcd-gateway-python", "etcd-gateway-python") {
        Ok(python) => python,
        Err(missing) => return not_run("clients of the JSON gateway", &missing),
    };
    let cluster = TestCluster::start_steady_with_etcd("quorum-3m", 3).await;
    let address = cluster.etcd_endpoints()[0].address;
    let mut command = Command::new(python);
    command
        .args(["-c", include_str!("gateway.py")])
        .args([address.ip().to_string(), address.port().to_string()])
        .kill_on_drop(true);
    let output = tokio::time::timeout(PATIENCE, command.output()).await;
    let output = output.expect("the clients end").unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && output.stdout == b"done\n", "{message}");
}

/// Returns the head of the response to a page of this origin.
pub(super) async fn asked(
    mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    request: &str,
    origin: &str,
) -> String {
    let request = format!("{request} HTTP/1.1\r\nHost: evil.example\r\nOrigin: {origin}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer.split("\r\n\r\n").next().unwrap_or_default().to_ascii_lowercase()
}

#[tokio::test]
async fn only_pages_of_the_listener_itself_and_of_named_origins_use_an_api() {
    let mut cluster = TestCluster::prepare_with_etcd("solo", 1);
    cluster.nodes[0].config.cors = "https://named.example".parse().unwrap();
    cluster.start_all();
    cluster.settled().await;
    let address: SocketAddr = cluster.etcd_endpoints()[0].address;
    let control = cluster.nodes[0].config.control_socket();
    for (origin, status) in [("http://evil.example", "403"), (&format!("http://{address}"), "200")] {
        let etcd = asked(TcpStream::connect(address).await.unwrap(), "GET /version", origin).await;
        assert!(etcd.starts_with(&format!("http/1.1 {status}")), "{origin}: {etcd}");
        let socket = asked(UnixStream::connect(&control).await.unwrap(), "GET /v1/status", origin).await;
        assert!(socket.starts_with("http/1.1 403"), "{origin}: {socket}");
    }
    let options = asked(
        TcpStream::connect(address).await.unwrap(),
        "OPTIONS /v3/kv/range",
        "http://a",
    )
    .await;
    assert!(
        options.starts_with("http/1.1 200") && !options.contains("access-control"),
        "{options}"
    );

    let https = cluster.nodes[0].config.http.as_ref().unwrap().listen;
    let tls = ClientTls {
        shown: None,
        trust: ServerTrust::Anyone,
        rules: TlsRules::default(),
    };
    let connector = TlsConnector::from(tls.config(&[]).unwrap());
    // A page that is not refused is asked for the token.
    for (origin, status, may_read) in [
        ("https://evil.example", "403", false),
        (&format!("http://{https}"), "403", false),
        (&format!("https://{https}"), "401", false),
        ("https://named.example", "401", true),
    ] {
        let tcp = TcpStream::connect(https).await.unwrap();
        let stream = connector.connect(https.ip().into(), tcp).await.unwrap();
        let head = asked(stream, "GET /v1/status", origin).await;
        assert!(head.starts_with(&format!("http/1.1 {status}")), "{origin}: {head}");
        assert_eq!(
            head.contains("access-control-allow-origin"),
            may_read,
            "{origin}: {head}"
        );
    }
}
