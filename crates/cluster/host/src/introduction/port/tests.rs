use std::collections::BTreeMap;

use revoada_attest::NodeKey;
use revoada_net::tls::{AllowedNames, ClientTls, ServerTls, ServerTrust, TlsRules, self_signed};
use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;

use super::super::{InitialCluster, meet};
use super::*;

fn hello(protocols: &[&[u8]]) -> Vec<u8> {
    let tls = ClientTls {
        shown: None,
        trust: ServerTrust::Anyone,
        rules: TlsRules::default(),
    };
    let name = ServerName::try_from("localhost").unwrap();
    let mut client = ClientConnection::new(tls.config(protocols).unwrap(), name).unwrap();
    let mut bytes = Vec::new();
    client.write_tls(&mut bytes).unwrap();
    bytes
}

#[test]
fn peer_port_clients_are_classified_by_their_first_bytes() {
    let node = hello(&[NodeProtocol::Raft.name()]);
    assert_eq!(judge(&node), Some(PeerPortClient::Node));
    assert_eq!(judge(&hello(&[b"http/1.1"])), Some(PeerPortClient::OverTls));
    assert_eq!(judge(&hello(&[])), Some(PeerPortClient::OverTls));
    assert_eq!(judge(b"POST /"), Some(PeerPortClient::InTheClear));
    assert_eq!(judge(b""), None);
    for cut in 1..node.len() {
        assert_eq!(judge(&node[..cut]), None, "{cut} of {} bytes", node.len());
    }
}

struct StartingMember {
    folder: tempfile::TempDir,
    key: NodeKey,
    url: Vec<String>,
    introductions: Arc<IntroductionServer>,
    _port: PeerPort,
}

impl StartingMember {
    async fn new(n: u8, tls: PeerTls) -> Self {
        // It keeps parallel tests from the port until the member listens there.
        let reserved = tokio::net::TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = reserved.local_addr().unwrap();
        let secure = tls.server.is_some();
        let introductions = IntroductionServer::new(tls);
        let port = PeerPort::open(
            &[PeerListenAddress {
                address,
                has_tls: secure,
            }],
            &introductions,
        )
        .await
        .unwrap();
        let scheme = if secure { "https" } else { "http" };
        Self {
            folder: tempfile::tempdir().unwrap(),
            key: NodeKey::from_seed([n; 32]),
            url: vec![format!("{scheme}://localhost:{}", address.port())],
            introductions,
            _port: port,
        }
    }

    async fn introduce(&self, group: &InitialCluster) -> Result<MemberIdentity, meet::GroupBootstrapError> {
        let limit = Duration::from_secs(20);
        let bootstrapped = meet::initial_members(self.folder.path(), group, &self.url, &self.key, &self.introductions);
        tokio::time::timeout(limit, bootstrapped).await.unwrap()
    }
}

async fn three(tls: impl Fn() -> PeerTls) -> (Vec<StartingMember>, InitialCluster) {
    let mut members = Vec::new();
    for n in 1..=3 {
        members.push(StartingMember::new(n, tls()).await);
    }
    let urls = ["a", "b", "c"].into_iter().zip(&members);
    let urls = urls.map(|(name, member)| (name.to_owned(), member.url.clone()));
    let group = InitialCluster {
        token: "t".to_owned(),
        members: BTreeMap::from_iter(urls),
    };
    (members, group)
}

fn cluster_file_of(member: &StartingMember) -> Vec<u8> {
    std::fs::read(MemberIdentity::cluster_file_path(member.folder.path())).unwrap()
}

#[tokio::test]
async fn members_that_have_only_peer_urls_agree_on_one_cluster_file() {
    let dir = tempfile::tempdir().unwrap();
    let shown = self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap();
    let rules = TlsRules::default();
    let mutual = || {
        let server = ServerTls {
            shown: shown.clone(),
            client_ca: Some(shown.cert.clone()),
            revoked: None,
            rules: rules.clone(),
        };
        let client = ClientTls {
            shown: Some(shown.clone()),
            trust: ServerTrust::Roots(shown.cert.clone()),
            rules: rules.clone(),
        };
        PeerTls {
            server: Some(server.config(&[]).unwrap()),
            client: Some(client.config(&[]).unwrap()),
        }
    };
    for tls in [&PeerTls::default as &dyn Fn() -> PeerTls, &mutual] {
        let (members, group) = three(tls).await;
        let all = members.iter().map(|member| member.introduce(&group));
        let pins: Vec<MemberIdentity> = futures::future::join_all(all)
            .await
            .into_iter()
            .map(Result::unwrap)
            .collect();
        assert_eq!(pins[0].members, pins[1].members);
        assert_eq!(pins[0].acquaintances().count(), 3);
        assert_eq!(cluster_file_of(&members[0]), cluster_file_of(&members[1]));
        assert_eq!(cluster_file_of(&members[0]), cluster_file_of(&members[2]));
    }
}

#[tokio::test]
async fn members_without_a_client_certificate_cannot_bootstrap_over_mutual_tls() {
    let dir = tempfile::tempdir().unwrap();
    let shown = self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap();
    let server = ServerTls {
        shown: shown.clone(),
        client_ca: Some(shown.cert.clone()),
        revoked: None,
        rules: TlsRules::default(),
    };
    let stranger = ClientTls {
        shown: None,
        trust: ServerTrust::Anyone,
        rules: TlsRules::default(),
    };
    let tls = PeerTls {
        server: Some(server.config(&[]).unwrap()),
        client: Some(stranger.config(&[]).unwrap()),
    };
    let (members, group) = three(|| tls.clone()).await;
    let all = members.iter().map(|member| async {
        let folder = member.folder.path();
        let found = meet::initial_members(folder, &group, &member.url, &member.key, &member.introductions);
        tokio::time::timeout(Duration::from_millis(500), found).await.is_err()
    });
    assert_eq!(futures::future::join_all(all).await, [true; 3]);
}

#[tokio::test]
async fn a_peer_port_with_mutual_tls_answers_only_a_client_with_a_trusted_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let certificate = |name: &str| self_signed(&dir.path().join(name), vec!["localhost".to_owned()], 1).unwrap();
    let (trusted, foreign) = (certificate("trusted"), certificate("foreign"));
    let server = ServerTls {
        shown: trusted.clone(),
        client_ca: Some(trusted.cert.clone()),
        revoked: None,
        rules: TlsRules::default(),
    };
    let tls = PeerTls {
        server: Some(server.config(&[]).unwrap()),
        client: None,
    };
    let member = StartingMember::new(1, tls).await;
    let address = member.url[0].replace("https://localhost", "127.0.0.1");
    for (shown, is_answered) in [(None, false), (Some(foreign), false), (Some(trusted), true)] {
        let client = ClientTls {
            shown,
            trust: ServerTrust::Anyone,
            rules: TlsRules::default(),
        };
        let connector = TlsConnector::from(client.config(&[]).unwrap());
        let tcp = TcpStream::connect(address.as_str()).await.unwrap();
        // In TLS 1.3 the client completes its handshake before the server checks the certificate.
        let answer = async {
            let mut tls = connector.connect("localhost".try_into().unwrap(), tcp).await?;
            tls.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
            tls.read_u8().await
        };
        let answer = tokio::time::timeout(Duration::from_secs(20), answer).await.unwrap();
        assert_eq!(answer.is_ok(), is_answered, "{:?}: {answer:?}", client.shown);
    }
}

#[tokio::test]
async fn a_peer_whose_common_name_is_not_allowed_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let shown = self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap();
    let client = ClientTls {
        shown: Some(shown.clone()),
        trust: ServerTrust::Roots(shown.cert.clone()),
        rules: TlsRules::default(),
    };
    let connector = TlsConnector::from(client.config(&[]).unwrap());
    // The first is the common name of a certificate that `self_signed` makes.
    for (allowed, is_answered) in [("rcgen self signed cert", true), ("another", false)] {
        let server = ServerTls {
            shown: shown.clone(),
            client_ca: Some(shown.cert.clone()),
            revoked: None,
            rules: TlsRules {
                allowed_names: AllowedNames::CommonNames(vec![allowed.to_owned()]),
                ..TlsRules::default()
            },
        };
        let tls = PeerTls {
            server: Some(server.config(&[]).unwrap()),
            client: None,
        };
        let member = StartingMember::new(1, tls).await;
        let address = member.url[0].replace("https://localhost", "127.0.0.1");
        let tcp = TcpStream::connect(address).await.unwrap();
        // In TLS 1.3 the client completes its handshake before the server checks the certificate.
        let answer = async {
            let mut tls = connector.connect("localhost".try_into().unwrap(), tcp).await?;
            tls.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
            tls.read_u8().await
        };
        let answer = answer.await;
        assert_eq!(answer.is_ok(), is_answered, "{allowed}: {answer:?}");
    }
}

#[tokio::test]
async fn a_member_that_lost_its_key_fails_as_already_bootstrapped() {
    let (mut members, group) = three(PeerTls::default).await;
    let all = members.iter().map(|member| member.introduce(&group));
    futures::future::join_all(all)
        .await
        .into_iter()
        .for_each(|pins| drop(pins.unwrap()));
    members[2].key = NodeKey::from_seed([9; 32]);
    let error = members[2].introduce(&group).await.unwrap_err();
    assert!(
        matches!(error, meet::GroupBootstrapError::Bootstrapped { .. }),
        "{error}"
    );
    // One that was only late is admitted.
    members[2].key = NodeKey::from_seed([3; 32]);
    members[2].introduce(&group).await.unwrap();
}

#[tokio::test]
async fn a_member_of_another_group_is_waited_for() {
    let (members, group) = three(PeerTls::default).await;
    let other = InitialCluster {
        token: "u".to_owned(),
        ..group.clone()
    };
    let folder = members[0].folder.path();
    let waits = meet::initial_members(
        folder,
        &group,
        &members[0].url,
        &members[0].key,
        &members[0].introductions,
    );
    let others = futures::future::join(members[1].introduce(&other), members[2].introduce(&other));
    tokio::select! {
        _ = waits => panic!("it made a cluster file of members that were started for another group"),
        () = async { tokio::time::timeout(Duration::from_millis(500), others).await.unwrap_err(); } => {}
    }
}

#[tokio::test]
async fn idle_connections_do_not_block_the_bootstrap() {
    let member = StartingMember::new(1, PeerTls::default()).await;
    let address = member.url[0].trim_start_matches("http://").to_owned();
    let mut silent = Vec::new();
    for _ in 0..limits::HANDSHAKES_MAX {
        silent.push(TcpStream::connect(&address).await.unwrap());
    }
    let other = StartingMember::new(2, PeerTls::default()).await;
    let group = InitialCluster {
        members: BTreeMap::from([
            ("a".to_owned(), member.url.clone()),
            ("b".to_owned(), other.url.clone()),
        ]),
        token: "t".to_owned(),
    };
    let (one, two) = futures::future::join(member.introduce(&group), other.introduce(&group)).await;
    assert_eq!(one.unwrap().members, two.unwrap().members);
    assert_eq!(silent.len(), limits::HANDSHAKES_MAX);
}
