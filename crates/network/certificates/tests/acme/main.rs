//! The issuer against a real CA, with its records in memory.

mod other_cas;
mod pebble;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use parking_lot::Mutex;
use pebble::Pebble;
use revoada_certificates::{
    CertificateDemand, CertificateIssuer, CertificateSettings, CertificateSource, CertificateStatus, CertificateWish,
    IssuerCluster, IssuerStopped, KeyedCertificate, RecordWrite, terms_of_service,
};
use revoada_net::proxy_settings::ProxySettings;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::time::sleep;

const PATIENCE: Duration = Duration::from_secs(120);
const HTTP_PORT: u16 = 14_080;
const DAY_SECONDS: u64 = 86_400;

/// The records, and the challenges that its one ingress answers.
#[derive(Default)]
struct MemoryCluster {
    records: Mutex<BTreeMap<String, Vec<u8>>>,
    /// The number of the write that fails, as if its leader had died before it.
    failing_write: AtomicUsize,
    writes: AtomicUsize,
    issuer: Mutex<Option<Arc<CertificateIssuer>>>,
    challenges: Mutex<BTreeMap<String, String>>,
}

#[async_trait]
impl IssuerCluster for MemoryCluster {
    fn now_ms(&self) -> u64 {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap()
            .as_millis()
            .try_into()
            .unwrap()
    }

    fn proxies(&self) -> ProxySettings {
        ProxySettings::default()
    }

    async fn write(&self, writes: Vec<RecordWrite>) -> Result<(), IssuerStopped> {
        if self.writes.fetch_add(1, Ordering::SeqCst) + 1 == self.failing_write.load(Ordering::SeqCst) {
            return Err(IssuerStopped {
                reason: "the leader has died".to_owned(),
            });
        }
        let mut records = self.records.lock();
        for RecordWrite { key, value } in writes {
            match value {
                Some(value) => records.insert(key, value),
                None => records.remove(&key),
            };
        }
        Ok(())
    }

    /// The ingress learns of a challenge only here, so a CA that is told sooner finds none.
    async fn served(&self, version: u64) -> bool {
        sleep(Duration::from_millis(200)).await;
        let published = self.issuer().published().borrow().clone();
        assert!(published.version >= version);
        self.challenges.lock().clone_from(&published.challenges);
        true
    }
}

impl MemoryCluster {
    /// Starts issuers, one after another.
    fn start(demand: CertificateDemand, failing_write: usize) -> Arc<Self> {
        let cluster = Arc::new(Self {
            failing_write: failing_write.into(),
            ..Self::default()
        });
        let open = move |cluster: &Arc<Self>| {
            let records = cluster.records.lock();
            let stored = records.iter().map(|(key, value)| (key.as_str(), value.as_slice()));
            *cluster.issuer.lock() = Some(Arc::new(
                CertificateIssuer::open(cluster.clone(), stored, demand.clone()).unwrap(),
            ));
        };
        open(&cluster);
        let leading = cluster.clone();
        tokio::spawn(async move {
            loop {
                leading.issuer().run().await;
                open(&leading);
            }
        });
        cluster
    }

    fn issuer(&self) -> Arc<CertificateIssuer> {
        self.issuer.lock().clone().unwrap()
    }

    async fn answer_challenges(self: Arc<Self>, listener: TcpListener) {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
            let token = head.split([' ', '/']).nth(4).unwrap_or_default();
            let answer = self.challenges.lock().get(token).cloned();
            let answer = answer.map_or("404 Not Found\r\n\r\n".to_owned(), |answer| {
                format!("200 OK\r\n\r\n{answer}")
            });
            stream.write_all(format!("HTTP/1.0 {answer}").as_bytes()).await.unwrap();
        }
    }

    async fn until(&self, host: &str, holds: impl Fn(&CertificateStatus) -> bool) -> CertificateStatus {
        test_machines::until(host, PATIENCE, async || {
            let status = self.issuer().status().hosts[host].clone();
            if holds(&status) {
                Ok(status)
            } else {
                Err(format!("{status:?}"))
            }
        })
        .await
    }

    async fn certificate(&self, host: &str) -> KeyedCertificate {
        self.until(host, |status| status.source.is_some()).await;
        let mut published = self.issuer().published();
        let published = published.wait_for(|published| published.version > 0).await.unwrap();
        published
            .certificates()
            .find(|(name, _)| *name == host)
            .unwrap()
            .1
            .clone()
    }
}

/// Starts a CA at a loopback address of its own, where it also looks for the ingress.
fn start_pebble(test: &str, valid_seconds: u64) -> Option<Pebble> {
    let [a, b, c] = revoada_net::random::random_bytes().unwrap();
    let address = [127, a | 1, b, c & 0x7f | 1].into();
    Pebble::start_on(test, address, address, HTTP_PORT, valid_seconds)
}

fn demand(pebble: &Pebble, hosts: &[&str]) -> CertificateDemand {
    let wish = CertificateWish {
        namespace: "default".to_owned(),
        secret: None,
    };
    CertificateDemand {
        settings: CertificateSettings {
            email: Some("me@example.org".to_owned()),
            acme_directory: Some(pebble.directory()),
            acme_ca: Some(std::fs::read_to_string(&pebble.certificate).unwrap()),
            ..CertificateSettings::default()
        },
        hosts: hosts.iter().map(|host| ((*host).to_owned(), wish.clone())).collect(),
        secrets: Vec::new(),
    }
}

async fn http_port(pebble: &Pebble) -> TcpListener {
    TcpListener::bind((pebble.address, HTTP_PORT)).await.unwrap()
}

#[tokio::test]
async fn each_public_name_is_ordered_once_and_a_refusal_shows_the_reason() {
    let test = "each_public_name_is_ordered_once_and_a_refusal_shows_the_reason";
    let Some(pebble) = start_pebble(test, 90 * DAY_SECONDS) else {
        return;
    };
    let demand = demand(
        &pebble,
        &["a.example.org", "b.example.org", "blocked.org", "web.shop.localhost"],
    );
    assert!(
        terms_of_service(&demand.settings, ProxySettings::default())
            .await
            .unwrap()
            .unwrap()
            .starts_with("data:text/plain")
    );
    let (listener, cluster) = (http_port(&pebble).await, MemoryCluster::start(demand.clone(), 0));
    tokio::spawn(cluster.clone().answer_challenges(listener));

    for host in ["a.example.org", "b.example.org"] {
        assert_eq!(cluster.certificate(host).await.names, [host]);
    }
    let private = cluster
        .until("web.shop.localhost", |status| status.source.is_some())
        .await;
    assert_eq!(private.source, Some(CertificateSource::LocalCa));
    let blocked = cluster.until("blocked.org", |status| status.error.is_some()).await;
    assert!(
        blocked.error.as_ref().unwrap().ends_with("(rejectedIdentifier)"),
        "{blocked:?}"
    );
    assert_eq!(pebble.log().matches("There are now 2 accounts").count(), 0);

    // A route that comes back finds its certificate.
    let before = cluster.certificate("a.example.org").await;
    cluster.issuer().set_demand(CertificateDemand {
        hosts: BTreeMap::new(),
        ..demand.clone()
    });
    let mut published = cluster.issuer().published();
    published
        .wait_for(|published| published.certificates().count() == 0)
        .await
        .unwrap();
    cluster.issuer().set_demand(demand);
    published
        .wait_for(|published| published.certificates().count() == 3)
        .await
        .unwrap();
    assert_eq!(
        (cluster.certificate("a.example.org").await, pebble.orders()),
        (before, 2)
    );
}

#[tokio::test]
async fn a_failed_validation_backs_off_until_it_is_retried() {
    let Some(pebble) = start_pebble("a_failed_validation_backs_off_until_it_is_retried", DAY_SECONDS) else {
        return;
    };
    let (host, cluster) = (
        "a.example.org",
        MemoryCluster::start(demand(&pebble, &["a.example.org"]), 0),
    );
    let failed = cluster.until(host, |status| status.error.is_some()).await;
    let reason = failed.error.unwrap();
    assert!(
        reason.contains("connection refused") && reason.ends_with("(connection)"),
        "{reason}"
    );

    tokio::spawn(cluster.clone().answer_challenges(http_port(&pebble).await));
    cluster.issuer().retry(host).await.unwrap();
    assert_eq!(cluster.until(host, |status| status.source.is_some()).await.error, None);
}

#[tokio::test]
async fn a_leader_that_dies_at_any_step_causes_at_most_a_second_order() {
    let test = "a_leader_that_dies_at_any_step_causes_at_most_a_second_order";
    // The writes are those of the local CA, the account, the order, the challenge and the certificate.
    for (failing_write, orders) in [(2, 1), (3, 2), (4, 1), (5, 1)] {
        let Some(pebble) = start_pebble(test, DAY_SECONDS) else {
            return;
        };
        let (listener, cluster) = (
            http_port(&pebble).await,
            MemoryCluster::start(demand(&pebble, &["a.example.org"]), failing_write),
        );
        tokio::spawn(cluster.clone().answer_challenges(listener));
        cluster.certificate("a.example.org").await;
        let issued = pebble.log().matches("Issued certificate").count();
        assert_eq!((pebble.orders(), issued), (orders, 1), "write {failing_write}");
    }
}

#[tokio::test]
async fn a_wildcard_is_validated_through_the_dns_program() {
    let Some(pebble) = start_pebble("a_wildcard_is_validated_through_the_dns_program", DAY_SECONDS) else {
        return;
    };
    let mut demand = demand(&pebble, &["*.example.org", "example.org"]);
    demand.settings.dns_program = Some(pebble.dns_program());
    let cluster = MemoryCluster::start(demand, 0);
    for host in ["*.example.org", "example.org"] {
        assert_eq!(cluster.certificate(host).await.names, [host]);
    }
    let one_order = "present _acme-challenge.example.org.\ncleanup _acme-challenge.example.org.\n";
    assert_eq!(pebble.dns_calls(), one_order.repeat(2));
}

#[tokio::test]
async fn a_certificate_is_renewed_with_the_information_of_the_ca() {
    let Some(pebble) = start_pebble("a_certificate_is_renewed_with_the_information_of_the_ca", 9) else {
        return;
    };
    let (listener, cluster) = (
        http_port(&pebble).await,
        MemoryCluster::start(demand(&pebble, &["a.example.org"]), 0),
    );
    tokio::spawn(cluster.clone().answer_challenges(listener));
    let first = cluster.certificate("a.example.org").await;
    cluster
        .until("a.example.org", |status| status.expires_ms > Some(first.not_after_ms))
        .await;
    assert_ne!(cluster.certificate("a.example.org").await.key, first.key);
    assert!(pebble.log().contains("is a replacement of"), "{}", pebble.log());
}

#[tokio::test]
async fn a_ca_that_is_not_trusted_names_the_flag() {
    let Some(pebble) = start_pebble("a_ca_that_is_not_trusted_names_the_flag", DAY_SECONDS) else {
        return;
    };
    let mut settings = demand(&pebble, &[]).settings;
    settings.acme_ca = Some(
        rcgen::generate_simple_self_signed(["other.test".to_owned()])
            .unwrap()
            .cert
            .pem(),
    );
    let failure = terms_of_service(&settings, ProxySettings::default())
        .await
        .unwrap_err()
        .to_string();
    assert!(
        failure.starts_with("cannot reach the CA at 127.") && failure.contains("--acme-ca"),
        "{failure}"
    );
}
