//! The client against servers and a proxy on loopback.
//!
//! A table stands in for the name server, and each connection goes to its port on 127.0.0.1. So nothing leaves the machine,
//! whatever the client decides.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use hyper::header::AUTHORIZATION;
use ipnet::IpNet;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::byte_stream::ByteStream;
use crate::http_body::read_within;
use crate::outbound_url::OutboundHostError;
use crate::proxy_settings::tests::settings;
use crate::tls::{self, ServerTls, TlsRules};

const PATIENCE: Duration = Duration::from_secs(60);
const RULES: RedirectRules = RedirectRules {
    most: 3,
    may_leave_tls: false,
};
/// The login `u:p`, which the proxy requires.
const PROXY_LOGIN: &str = "proxy-authorization: Basic dTpw";
/// All names that have an address. The certificate has `hidden.test` too.
const HOSTS: [(&str, [u8; 4]); 6] = [
    ("files.test", [192, 0, 2, 1]),
    ("cdn.test", [192, 0, 2, 2]),
    ("node.test", [192, 0, 2, 9]),
    ("proxy.test", [127, 0, 0, 1]),
    ("local.test", [127, 0, 0, 1]),
    ("link.test", [169, 254, 0, 1]),
];

fn lookup_in_table(host: String, port: u16) -> Pending<Vec<SocketAddr>> {
    let found = HOSTS.iter().find(|(name, _)| *name == host);
    let found = found.map(|(_, address)| vec![SocketAddr::from((*address, port))]);
    Box::pin(std::future::ready(
        found.ok_or_else(|| io::Error::other("no such host")),
    ))
}

fn dial_loopback(addresses: Vec<SocketAddr>) -> Pending<TcpStream> {
    Box::pin(TcpStream::connect((Ipv4Addr::LOCALHOST, addresses[0].port())))
}

/// The heads of the requests that a server has received.
type ReceivedHeads = Arc<Mutex<Vec<String>>>;

/// A server for all names. `/to/URL` redirects to that URL, and any other path answers `hello`. As a proxy, it opens tunnels
/// to the other servers, and answers plain HTTP in their place.
struct TestServer {
    port: u16,
    heads: ReceivedHeads,
}

impl TestServer {
    async fn start(tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, heads) = (listener.local_addr().unwrap().port(), ReceivedHeads::default());
        let shared = heads.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket, tls.clone(), shared.clone()));
            }
        });
        Self { port, heads }
    }

    /// Returns the method and the target of each request.
    fn requests(&self) -> Vec<String> {
        let line = |head: &String| head.split(" HTTP/1.1").next().unwrap().to_owned();
        self.heads.lock().iter().map(line).collect()
    }

    /// Returns for each request whether its head has a text.
    fn had(&self, text: &str) -> Vec<bool> {
        self.heads.lock().iter().map(|head| head.contains(text)).collect()
    }
}

async fn serve(socket: TcpStream, tls: Option<TlsAcceptor>, heads: ReceivedHeads) -> io::Result<()> {
    let mut stream: Box<dyn ByteStream> = match tls {
        Some(tls) => Box::new(tls.accept(socket).await?),
        None => Box::new(socket),
    };
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let byte = stream.read_u8().await?;
        head.push(char::from(byte));
    }
    heads.lock().push(head.clone());
    let target = head.split(' ').nth(1).unwrap();
    let status = match target.split_once("/to/") {
        _ if !target.starts_with('/') && !head.contains(PROXY_LOGIN) => "407 Proxy Authentication Required".to_owned(),
        _ if head.starts_with("CONNECT ") => {
            let port: u16 = target.rsplit(':').next().unwrap().parse().unwrap();
            let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
            stream.flush().await?;
            return copy_bidirectional(&mut stream, &mut server).await.map(drop);
        }
        Some((_, location)) => format!("302 Found\r\nlocation: {location}"),
        None => "200 OK".to_owned(),
    };
    let answer = format!("HTTP/1.1 {status}\r\ncontent-length: 5\r\n\r\nhello");
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await
}

/// A server with TLS, one without, and a proxy. `node.test` belongs to the cluster.
struct TestNetwork {
    secure: TestServer,
    plain: TestServer,
    proxy: TestServer,
    trust: ServerTrust,
    _folder: TempDir,
}

impl TestNetwork {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let names = HOSTS.iter().map(|(name, _)| *name).chain(["hidden.test"]);
        let shown = tls::self_signed(folder.path(), names.map(str::to_owned).collect(), 1).unwrap();
        let trust = ServerTrust::Roots(shown.cert.clone());
        let tls = ServerTls {
            shown,
            client_ca: None,
            revoked: None,
            rules: TlsRules::default(),
        };
        Self {
            secure: TestServer::start(Some(tls.config(&[]).unwrap().into())).await,
            plain: TestServer::start(None).await,
            proxy: TestServer::start(None).await,
            trust,
            _folder: folder,
        }
    }

    fn client(&self, variables: &str) -> WebClient {
        let own = || vec![IpNet::from(IpAddr::from([192, 0, 2, 9]))];
        WebClient {
            lookup: lookup_in_table,
            dial: dial_loopback,
            ..WebClient::new(settings(variables).bypassed_for(own), self.trust.clone())
        }
    }

    /// Returns a client that uses the proxy for both schemes, except for the hosts in `exempt`.
    fn proxied(&self, exempt: &str) -> WebClient {
        let proxy = format!("http://u:p@proxy.test:{}", self.proxy.port);
        self.client(&format!("HTTP_PROXY={proxy} HTTPS_PROXY={proxy} NO_PROXY={exempt}"))
    }

    fn https(&self, host: &str) -> String {
        format!("https://{host}:{}", self.secure.port)
    }

    fn http(&self, host: &str) -> String {
        format!("http://{host}:{}", self.plain.port)
    }
}

/// Makes a request with credentials, whose first URL may be on loopback.
fn request(url: &str) -> WebRequest {
    WebRequest {
        credentials: HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static("Bearer s3cret"))]),
        allows_loopback: true,
        ..WebRequest::get(WebUrl::parse(url).unwrap(), PATIENCE)
    }
}

async fn fetch(client: &WebClient, url: &str) -> Result<Bytes, WebError> {
    let answer = client.follow(request(url), RULES).await?;
    assert_eq!(answer.status, StatusCode::OK);
    Ok(read_within(answer.body, 100, PATIENCE).await.unwrap())
}

#[tokio::test]
async fn https_takes_a_tunnel_and_each_side_gets_only_its_own_credentials() {
    let net = TestNetwork::start().await;
    let url = net.https("files.test") + "/a?b";
    assert_eq!(fetch(&net.proxied(""), &url).await.unwrap(), "hello");
    assert_eq!(
        net.proxy.requests(),
        [format!("CONNECT files.test:{}", net.secure.port)]
    );
    assert_eq!(net.secure.requests(), ["GET /a?b"]);
    assert_eq!([net.proxy.had("s3cret"), net.secure.had("s3cret")], [[false], [true]]);
    assert_eq!(net.secure.had(PROXY_LOGIN), [false]);
}

#[tokio::test]
async fn plain_http_goes_to_the_proxy_with_its_whole_url_and_its_own_host() {
    let net = TestNetwork::start().await;
    let url = net.http("files.test") + "/a?b";
    let mut request = request(&url);
    request.credentials.insert(HOST, HeaderValue::from_static("local.test"));
    let answer = net.proxied("").send(&request).await.unwrap();
    assert_eq!((answer.status, answer.is_local), (StatusCode::OK, false));
    assert_eq!(net.proxy.requests(), [format!("GET {url}")]);
    assert_eq!(net.proxy.had("host: files.test:"), [true]);
    assert!(net.plain.requests().is_empty());
}

#[tokio::test]
async fn a_proxy_may_have_tls_itself() {
    let net = TestNetwork::start().await;
    let client = net.client(&format!("HTTPS_PROXY={}", net.https("u:p@proxy.test")));
    assert_eq!(fetch(&client, &net.https("files.test")).await.unwrap(), "hello");
    let tunnel = format!("CONNECT files.test:{}", net.secure.port);
    assert_eq!(net.secure.requests(), [tunnel.as_str(), "GET /"]);
}

#[tokio::test]
async fn exempt_hosts_the_cluster_and_loopback_never_use_the_proxy() {
    let net = TestNetwork::start().await;
    let client = net.proxied("cdn.test");
    for host in ["cdn.test", "node.test", "local.test"] {
        for url in [net.https(host), net.http(host)] {
            assert_eq!(fetch(&client, &url).await.unwrap(), "hello", "{url}");
        }
    }
    assert!(net.proxy.requests().is_empty());
    assert_eq!(net.plain.had(PROXY_LOGIN), [false; 3]);
}

#[tokio::test]
async fn each_redirect_chooses_its_own_way() {
    let net = TestNetwork::start().await;
    let url = ["node.test", "files.test", "node.test"].map(|host| net.https(host));
    assert_eq!(fetch(&net.proxied(""), &url.join("/to/")).await.unwrap(), "hello");
    assert_eq!(
        net.proxy.requests(),
        [format!("CONNECT files.test:{}", net.secure.port)]
    );
    assert_eq!(net.secure.requests().len(), 3);
}

#[tokio::test]
async fn credentials_stay_behind_once_a_redirect_leaves_the_first_origin() {
    let net = TestNetwork::start().await;
    let url = ["files.test", "files.test", "cdn.test", "files.test"].map(|host| net.https(host));
    let answer = net.proxied("").follow(request(&url.join("/to/")), RULES).await.unwrap();
    assert_eq!((answer.status, answer.is_at_origin), (StatusCode::OK, false));
    assert_eq!(net.secure.had("s3cret"), [true, true, false, false]);
}

#[tokio::test]
async fn only_a_server_on_loopback_redirects_to_loopback_also_with_a_proxy_there() {
    let net = TestNetwork::start().await;
    for client in [net.client(""), net.proxied("")] {
        for url in [TestNetwork::https, TestNetwork::http] {
            let from = |host: &str| format!("{}/to/{}/inner", url(&net, host), url(&net, "local.test"));
            match fetch(&client, &from("files.test")).await {
                Err(WebError::Forbidden { host, .. }) => assert_eq!(host, "local.test"),
                other => panic!("{other:?}"),
            }
            assert_eq!(fetch(&client, &from("local.test")).await.unwrap(), "hello");
        }
    }
    assert_eq!(net.proxy.requests().len(), 2, "only those for files.test");
}

#[tokio::test]
async fn a_link_local_address_has_no_route_with_or_without_a_proxy() {
    let net = TestNetwork::start().await;
    for client in [net.client(""), net.proxied("")] {
        for url in [net.https("link.test"), net.http("link.test")] {
            let refusal = client.route(&WebUrl::parse(&url).unwrap(), true).await.err();
            let is_metadata = |source: &OutboundHostError| matches!(source, OutboundHostError::Metadata(_));
            assert!(
                matches!(&refusal, Some(WebError::Forbidden { source, .. }) if is_metadata(source)),
                "{url}: {refusal:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_name_that_only_the_proxy_knows_needs_https_and_its_certificate() {
    let net = TestNetwork::start().await;
    let client = net.proxied("");
    assert_eq!(fetch(&client, &net.https("hidden.test")).await.unwrap(), "hello");
    let plain = fetch(&client, &net.http("hidden.test")).await.unwrap_err();
    assert!(plain.to_string().ends_with("use https for hidden.test"), "{plain}");
    let other = fetch(&client, &net.https("other.test")).await.unwrap_err();
    assert!(other.tls_cause().is_some(), "{other:?}");
    assert_eq!(net.secure.requests(), ["GET /"]);
}

#[tokio::test]
async fn a_proxy_that_refuses_or_is_invalid_is_named_without_its_password_and_not_bypassed() {
    let net = TestNetwork::start().await;
    let proxy = format!("proxy.test:{}", net.proxy.port);
    let client = net.client(&format!(
        "HTTP_PROXY=http://u:hunter2@{proxy} HTTPS_PROXY=http://u:hunter2@{proxy}"
    ));
    for url in [net.https("files.test"), net.http("files.test")] {
        let message = fetch(&client, &url).await.unwrap_err().to_string();
        let start = format!("the proxy {proxy} answers 407 Proxy Authentication Required for files.test:");
        assert!(message.starts_with(&start) && !message.contains("hunter2"), "{message}");
    }
    let client = net.client(&format!("HTTP_PROXY=socks5://u:hunter2@{proxy}"));
    let invalid = fetch(&client, &net.http("files.test")).await.unwrap_err();
    assert!(matches!(invalid, WebError::InvalidProxy(_)), "{invalid:?}");
    assert!(net.secure.requests().is_empty() && net.plain.requests().is_empty());
    assert_eq!(fetch(&client, &net.http("local.test")).await.unwrap(), "hello");
}

#[tokio::test]
async fn redirects_end_at_their_limit_and_leave_tls_only_where_that_is_allowed() {
    let net = TestNetwork::start().await;
    let client = net.client("");
    let long = vec![net.http("files.test"); RULES.most + 2].join("/to/");
    let refusal = fetch(&client, &long).await.unwrap_err();
    assert_eq!(refusal.to_string(), "it redirects more than 3 times");

    let leaving = [net.https("files.test"), net.http("files.test")].join("/to/");
    let refusal = fetch(&client, &leaving).await.unwrap_err();
    assert!(matches!(refusal, WebError::Location(_)), "{refusal:?}");
    let rules = RedirectRules {
        may_leave_tls: true,
        ..RULES
    };
    let answer = client.follow(request(&leaving), rules).await.unwrap();
    assert_eq!((answer.status, answer.url.has_tls), (StatusCode::OK, false));
    assert_eq!(net.plain.had("s3cret").last(), Some(&false));
}
