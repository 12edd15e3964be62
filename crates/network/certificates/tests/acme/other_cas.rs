//! What other CAs do and Pebble does not: slow orders, deactivated accounts, and gateways that fail.

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::net::TcpStream;

use revoada_certificates::ExternalAccount;
use revoada_net::tls::{self, ServerTls, TlsRules};
use serde_json::{Value, json};

use super::*;

const HOST: &str = "a.example.org";

/// The behaviour and the counters of a CA that checks no signature, and needs no challenge.
#[derive(Default)]
struct CaScript {
    accounts: usize,
    orders: usize,
    /// The accounts up to this number are deactivated.
    deactivated: usize,
    /// Even a valid account may not order.
    denies_orders: bool,
    /// Orders stay in `processing`, with this `Retry-After`.
    slow: Option<String>,
    /// A gateway answers everything with 502, and with this `Retry-After`.
    outage: Option<String>,
    is_finalized: bool,
    /// Its records have the key of the order, for which the CA makes the certificate.
    cluster: Option<Arc<MemoryCluster>>,
}

struct ScriptedAnswer {
    status: u16,
    header: String,
    body: String,
}

impl CaScript {
    fn answer(&mut self, base: &str, path: &str, body: &[u8]) -> ScriptedAnswer {
        let answer = |status, header: String, body: Value| ScriptedAnswer {
            status,
            header,
            body: body.as_str().map_or_else(|| body.to_string(), str::to_owned),
        };
        if let Some(pause) = &self.outage {
            return answer(502, format!("Retry-After: {pause}"), "<html>Bad Gateway</html>".into());
        }
        let is_denied = account_in(body).is_some_and(|account| account <= self.deactivated);
        let none = || "Server: test".to_owned();
        if is_denied || (self.denies_orders && path == "/new-order") {
            let problem = json!({"type": "urn:ietf:params:acme:error:unauthorized", "detail": "no", "status": 403});
            return answer(403, none(), problem);
        }
        let header = match path {
            "/dir" => {
                let [nonce, account, order] =
                    ["nonce", "new-account", "new-order"].map(|path| format!("{base}/{path}"));
                return answer(
                    200,
                    none(),
                    json!({"newNonce": nonce, "newAccount": account, "newOrder": order}),
                );
            }
            "/nonce" => return answer(200, none(), "".into()),
            "/new-account" => {
                self.accounts += 1;
                let location = format!("Location: {base}/account/{}", self.accounts);
                return answer(201, location, json!({"status": "valid"}));
            }
            "/certificate" => return answer(200, none(), self.certificate().into()),
            "/new-order" => {
                (self.orders, self.is_finalized) = (self.orders + 1, false);
                format!("Location: {base}/order")
            }
            "/finalize" | "/order" => {
                self.is_finalized |= path == "/finalize";
                format!("Retry-After: {}", self.slow.as_deref().unwrap_or("0"))
            }
            _ => return answer(200, none(), json!({"status": "valid"})),
        };
        let status = match (self.is_finalized, &self.slow) {
            (false, _) => "ready",
            (true, Some(_)) => "processing",
            (true, None) => "valid",
        };
        let (finalize, certificate) = (format!("{base}/finalize"), format!("{base}/certificate"));
        let order = json!({"status": status, "authorizations": [], "finalize": finalize, "certificate": certificate});
        answer(200, header, order)
    }

    fn certificate(&self) -> String {
        let records = self.cluster.as_ref().unwrap().records.lock();
        let mut orders = records.iter().filter_map(|(name, record)| {
            let record: Value = serde_json::from_slice(record).unwrap();
            Some((name.strip_prefix("host/")?, record["order"]["key"].as_str()?.to_owned()))
        });
        let (host, key) = orders.next().unwrap();
        let parameters = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
        let key = rcgen::KeyPair::from_pem(&key).unwrap();
        parameters.self_signed(&key).unwrap().pem()
    }
}

/// Returns the number of the account that has signed a request.
fn account_in(body: &[u8]) -> Option<usize> {
    use base64::Engine as _;
    let signed: Value = serde_json::from_slice(body).ok()?;
    let header = base64::prelude::BASE64_URL_SAFE_NO_PAD.decode(signed["protected"].as_str()?);
    let header: Value = serde_json::from_slice(&header.ok()?).ok()?;
    header["kid"].as_str()?.rsplit('/').next()?.parse().ok()
}

fn serve(stream: TcpStream, tls: Arc<rustls::ServerConfig>, script: &Mutex<CaScript>) -> io::Result<()> {
    let base = format!("https://{}", stream.local_addr()?);
    let connection = rustls::ServerConnection::new(tls).map_err(io::Error::other)?;
    let (mut stream, mut head) = (
        io::BufReader::new(rustls::StreamOwned::new(connection, stream)),
        String::new(),
    );
    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
    let lower = head.to_lowercase();
    let length = lower.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body)?;
    let path = head.split(' ').nth(1).unwrap_or_default();
    let ScriptedAnswer { status, header, body } = script.lock().answer(&base, path, &body);
    let (stream, length) = (stream.get_mut(), body.len());
    let rest = format!("Replay-Nonce: a\r\nConnection: close\r\nContent-Length: {length}");
    stream.write_all(format!("HTTP/1.1 {status} X\r\n{header}\r\n{rest}\r\n\r\n{body}").as_bytes())?;
    stream.conn.send_close_notify();
    stream.flush()
}

/// An issuer with such a CA on the loopback address.
struct ScriptedCa {
    script: Arc<Mutex<CaScript>>,
    cluster: Arc<MemoryCluster>,
    settings: CertificateSettings,
    _folder: tempfile::TempDir,
}

impl ScriptedCa {
    fn start(script: CaScript) -> Self {
        let (folder, listener) = (
            tempfile::tempdir().unwrap(),
            std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let shown = tls::self_signed(folder.path(), vec!["127.0.0.1".to_owned()], 1).unwrap();
        let settings = CertificateSettings {
            acme_directory: Some(format!("https://{}/dir", listener.local_addr().unwrap())),
            acme_ca: Some(std::fs::read_to_string(&shown.cert).unwrap()),
            ..CertificateSettings::default()
        };
        let server = ServerTls {
            shown,
            client_ca: None,
            revoked: None,
            rules: TlsRules::default(),
        };
        let (tls, cluster) = (
            server.config(&[b"http/1.1"]).unwrap(),
            MemoryCluster::start(CertificateDemand::default(), 0),
        );
        let script = Arc::new(Mutex::new(CaScript {
            cluster: Some(cluster.clone()),
            ..script
        }));
        let shared = script.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                drop(serve(stream, tls.clone(), &shared));
            }
        });
        Self {
            script,
            cluster,
            settings,
            _folder: folder,
        }
    }

    fn ask_for(&self, host: &str) {
        let wish = CertificateWish {
            namespace: "default".to_owned(),
            secret: None,
        };
        self.cluster.issuer().set_demand(CertificateDemand {
            settings: self.settings.clone(),
            hosts: [(host.to_owned(), wish)].into(),
            secrets: Vec::new(),
        });
    }

    /// Gets a certificate, and returns the number of accounts afterwards.
    async fn accounts_after(&self, host: &str) -> usize {
        self.ask_for(host);
        self.cluster.until(host, |status| status.source.is_some()).await;
        self.script.lock().accounts
    }

    /// Returns the state after the first failed attempt, and the minutes until the next one.
    async fn first_failure(&self) -> (CertificateStatus, u64) {
        self.ask_for(HOST);
        let status = self.cluster.until(HOST, |status| status.retries_ms.is_some()).await;
        let pause_ms = status.retries_ms.unwrap().saturating_sub(self.cluster.now_ms());
        (status, pause_ms / 60_000)
    }
}

#[tokio::test]
async fn a_slow_order_is_kept_and_looked_at_when_the_ca_asks() {
    let ca = ScriptedCa::start(CaScript {
        slow: Some("1800".to_owned()),
        ..CaScript::default()
    });
    let (status, minutes) = ca.first_failure().await;
    assert!((25..=30).contains(&minutes), "{status:?}");
    assert_eq!(status.summary(ca.cluster.now_ms()), "ordering");
    ca.script.lock().slow = None;
    ca.cluster.issuer().retry(HOST).await.unwrap();
    assert_eq!(ca.cluster.certificate(HOST).await.names, [HOST]);
    assert_eq!(ca.script.lock().orders, 1);
}

#[tokio::test]
async fn a_deactivated_account_is_replaced_and_one_that_is_only_denied_a_name_is_not() {
    let ca = ScriptedCa::start(CaScript {
        denies_orders: true,
        ..CaScript::default()
    });
    let (status, _) = ca.first_failure().await;
    assert_eq!(status.error.unwrap(), "the CA reports: no (unauthorized)");
    ca.script.lock().denies_orders = false;
    assert_eq!(ca.accounts_after("b.example.org").await, 1);
    ca.script.lock().deactivated = 1;
    assert_eq!(ca.accounts_after("c.example.org").await, 2);
}

#[tokio::test]
async fn another_external_account_or_a_time_without_a_ca_makes_a_new_account() {
    let mut ca = ScriptedCa::start(CaScript::default());
    for (host, key_id, accounts) in [
        ("a.example.org", "one", 1),
        ("b.example.org", "one", 1),
        ("c.example.org", "two", 2),
    ] {
        ca.settings.external_account = Some(ExternalAccount {
            key_id: key_id.to_owned(),
            hmac_key: "c2VjcmV0".to_owned(),
        });
        assert_eq!(ca.accounts_after(host).await, accounts);
    }
    ca.cluster.issuer().set_demand(CertificateDemand::default());
    test_machines::until("the account is forgotten", PATIENCE, async || {
        let is_stored = ca.cluster.records.lock().contains_key("account");
        (!is_stored).then_some(()).ok_or("it is stored".to_owned())
    })
    .await;
    assert_eq!(ca.accounts_after("d.example.org").await, 3);
}

#[tokio::test]
async fn the_page_of_a_gateway_is_an_outage_whose_date_is_followed() {
    let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(1_800));
    let ca = ScriptedCa::start(CaScript {
        outage: Some(date),
        ..CaScript::default()
    });
    let (status, minutes) = ca.first_failure().await;
    assert!((25..=30).contains(&minutes), "{status:?}");
    assert!(
        status.error.as_ref().unwrap().ends_with("answers with 502 Bad Gateway"),
        "{status:?}"
    );
}
