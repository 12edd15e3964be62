//! The settings of a member, derived from its flags. They are validated as in etcd and with etcd's messages, since
//! people search for those.

mod face;
mod tls;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use revoada_etcd_server::EtcdOptions;
use revoada_host::config::{AllowedOrigins, InvalidOrigin};
use revoada_host::introduction::{InitialCluster, PeerListenAddress};
use revoada_host::tls::{ClientTls, ServerTls};
use revoada_host::{BootError, ElectionTiming, EtcdListen, EtcdServes};

use crate::flags::{EtcdFlagValues, FlagError};
use crate::urls::{EtcdClientUrl, EtcdUrl};
use tls::{CertificateFlags, rules};

/// A URL at which a member listens for clients.
#[derive(Debug, Clone)]
pub struct EtcdListenUrl {
    /// The URL.
    pub url: EtcdClientUrl,
    /// The requests that are served there.
    pub serves: EtcdServes,
}

/// A member's settings.
#[derive(Debug, Clone)]
pub struct EtcdServerSettings {
    /// Its name.
    pub name: String,
    /// Its folder.
    pub data_dir: PathBuf,
    /// The folder of its log, if it is not in the data-dir.
    pub wal_dir: Option<PathBuf>,
    /// URLs on which it listens for other members.
    pub listen_peers: Vec<EtcdUrl>,
    /// URLs at which other members reach it.
    pub advertise_peers: Vec<EtcdUrl>,
    /// Those are the default. As in etcd, a member needs no `--initial-…` flags after its first start.
    pub advertises_default: bool,
    /// URLs on which it listens for clients, each with the APIs that it serves there.
    pub listen_clients: Vec<EtcdListenUrl>,
    /// URLs at which clients reach it.
    pub advertise_clients: Vec<EtcdClientUrl>,
    /// The members and the token of the cluster, or the error in them, which does not matter to a member that was
    /// introduced before.
    pub group: Result<InitialCluster, FlagError>,
    /// The member joins an existing cluster.
    pub existing: bool,
    /// Certificates for clients.
    client_tls: CertificateFlags,
    /// Certificates for peers.
    peer_tls: CertificateFlags,
    /// The heartbeat interval and the election timeout, if they are set.
    pub timing: Option<ElectionTiming>,
    /// Number of log entries between two checkpoints, if it is set.
    pub snapshot_count: Option<u64>,
    /// See `--strict-reconfig-check`.
    pub strict: bool,
    /// See `--max-learners`.
    pub learners_max: usize,
    /// See `--force-new-cluster`.
    pub alone: bool,
    /// Origins of web pages that may use its HTTP APIs.
    pub cors: AllowedOrigins,
    /// Options of the etcd API.
    pub options: EtcdOptions,
    /// Warnings for the log.
    pub warnings: Vec<String>,
}

fn invalid(what: impl Into<String>) -> FlagError {
    FlagError::Invalid(what.into())
}

fn urls(given: &EtcdFlagValues, name: &'static str) -> Result<Vec<EtcdUrl>, FlagError> {
    let read = |text: &String| EtcdUrl::parse(text).map_err(|why| given.wrong(name, &why));
    given.list(name).iter().map(read).collect()
}

fn client_urls(given: &EtcdFlagValues, name: &'static str) -> Result<Vec<EtcdClientUrl>, FlagError> {
    let read = |text: &String| EtcdClientUrl::parse(text).map_err(|why| given.wrong(name, &why));
    given.list(name).iter().map(read).collect()
}

fn texts(urls: &[EtcdUrl]) -> Vec<String> {
    let mut texts: Vec<String> = urls.iter().map(EtcdUrl::to_string).collect();
    texts.sort();
    texts
}

impl EtcdServerSettings {
    /// Validates the flags, and derives the settings.
    ///
    /// # Errors
    /// [`FlagError`], in etcd's words where it has some.
    pub fn read(given: &EtcdFlagValues) -> Result<Self, FlagError> {
        let mut warnings = given.warnings.clone();
        let name = match given.text("name") {
            "" => return Err(invalid("--name is empty")),
            name => name.to_owned(),
        };
        if name == "default" {
            warnings.push("it isn't recommended to use default name, please set a value for --name".to_owned());
        }
        let data_dir = given.some("data-dir").map_or_else(
            || {
                warnings.push("'data-dir' was empty; using default".to_owned());
                PathBuf::from(format!("{name}.etcd"))
            },
            PathBuf::from,
        );
        let listen_peers = urls(given, "listen-peer-urls")?;
        let advertise_peers = urls(given, "initial-advertise-peer-urls")?;
        if listen_peers.is_empty() || advertise_peers.is_empty() {
            return Err(invalid(
                "--listen-peer-urls and --initial-advertise-peer-urls need a URL each",
            ));
        }
        // With a config file the default is used (etcd checks only the flags of the command line).
        if !given.in_file && given.has("listen-client-urls") && !given.has("advertise-client-urls") {
            return Err(invalid(
                "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            ));
        }
        let http = client_urls(given, "listen-client-http-urls")?;
        let grpc = if http.is_empty() {
            EtcdServes::All
        } else {
            EtcdServes::Grpc
        };
        let both = client_urls(given, "listen-client-urls")?
            .into_iter()
            .map(|url| EtcdListenUrl { url, serves: grpc });
        let http = http.into_iter().map(|url| EtcdListenUrl {
            url,
            serves: EtcdServes::Http,
        });
        let metrics = client_urls(given, "listen-metrics-urls")?
            .into_iter()
            .map(|url| EtcdListenUrl {
                url,
                serves: EtcdServes::Metrics,
            });
        let listen_clients: Vec<_> = both.chain(http).chain(metrics).collect();
        for url in &listen_peers {
            url.bind().map_err(invalid)?;
        }
        for EtcdListenUrl { url, .. } in &listen_clients {
            url.bind().map_err(invalid)?;
        }
        let advertise_clients = client_urls(given, "advertise-client-urls")?;
        if let Some(url) = advertise_clients.iter().find(|url| !url.can_be_advertised()) {
            return Err(invalid(format!("--advertise-client-urls {url} must be \"host:port\"")));
        }
        let token = given.text("initial-cluster-token").to_owned();
        let group = members(given, &name, &advertise_peers).map(|members| InitialCluster { token, members });
        let existing = given.text("initial-cluster-state") == "existing";
        let rules = rules(given)?;
        let years = given.number("self-signed-cert-validity")?;
        let client_hosts = listen_clients.iter().map(|listen| listen.url.host());
        let client_tls = CertificateFlags::of_clients(given, rules.clone(), years, client_hosts.collect())?;
        let peer_hosts = listen_peers.iter().chain(&advertise_peers).map(|url| url.host.clone());
        let peer_tls = CertificateFlags::of_peers(given, rules, years, peer_hosts.collect())?;
        let settings = Self {
            timing: timing(given)?,
            snapshot_count: given
                .has("snapshot-count")
                .then(|| given.number::<u64>("snapshot-count"))
                .transpose()?
                .filter(|count| *count > 0),
            strict: given.switch("strict-reconfig-check")?,
            learners_max: given.number("max-learners")?,
            alone: given.switch("force-new-cluster")?,
            advertise_clients,
            cors: given
                .text("cors")
                .parse()
                .map_err(|why: InvalidOrigin| given.wrong("cors", &why.to_string()))?,
            options: face::options(given, &mut warnings)?,
            name,
            data_dir,
            wal_dir: given.some("wal-dir").map(PathBuf::from),
            listen_peers,
            advertise_peers,
            advertises_default: !given.has("initial-advertise-peer-urls"),
            listen_clients,
            group,
            existing,
            client_tls,
            peer_tls,
            warnings,
        };
        Ok(settings.warned())
    }

    /// Adds warnings about connections that let others become members, or that are less protected than the flags suggest.
    fn warned(mut self) -> Self {
        for url in self.listen_peers.iter().filter(|url| !url.secure) {
            self.warnings.push(format!(
                "members exchange their keys over {url} without TLS: whoever reaches it while the cluster is bootstrapped, \
                 or while a member is expected, can join"
            ));
        }
        if self.peer_tls.is_made() && self.listen_peers.iter().any(|url| url.secure) {
            self.warnings.push(
                "the peer certificates are self-signed: members cannot verify each other when they exchange their \
                 keys"
                    .to_owned(),
            );
        }
        let is_for_clients = |listen: &&EtcdListenUrl| listen.serves != EtcdServes::Metrics;
        let clients = self
            .listen_clients
            .iter()
            .filter(is_for_clients)
            .any(|listen| listen.url.secure());
        self.warnings.extend(self.client_tls.unchecked(clients));
        let peers = self.listen_peers.iter().any(|url| url.secure);
        self.warnings.extend(self.peer_tls.unchecked(peers));
        self
    }

    /// The peer URLs of this member, sorted.
    pub fn peer_urls(&self) -> Vec<String> {
        texts(&self.advertise_peers)
    }

    /// Returns the URLs at which clients reach it.
    pub fn client_urls(&self) -> Vec<String> {
        self.advertise_clients.iter().map(EtcdClientUrl::to_string).collect()
    }

    /// Returns the addresses on which it listens for members.
    ///
    /// # Errors
    /// The host of a URL is neither an IP address nor `localhost`.
    pub fn peer_listeners(&self) -> Result<Vec<PeerListenAddress>, String> {
        let listener = |url: &EtcdUrl| {
            Ok(PeerListenAddress {
                address: url.bind()?,
                has_tls: url.secure,
            })
        };
        self.listen_peers.iter().map(listener).collect()
    }

    /// Returns the listeners for clients, and creates self-signed certificates if `--auto-tls` asks for them.
    ///
    /// # Errors
    /// [`BootError`] says which certificate is missing.
    pub fn client_listeners(&self) -> Result<Vec<EtcdListen>, BootError> {
        let mut listeners = Vec::new();
        for EtcdListenUrl { url, serves } in &self.listen_clients {
            let address = url.bind().map_err(|what| BootError::Unsupported { what })?;
            let tls = match url.secure() {
                true => Some(self.client_tls.server(&self.data_dir, url)?),
                false => None,
            };
            let serves = *serves;
            listeners.push(EtcdListen { address, tls, serves });
        }
        Ok(listeners)
    }

    /// Returns the TLS settings for connections between members.
    ///
    /// # Errors
    /// [`BootError`] says which certificate is missing.
    pub fn peer_tls(&self) -> Result<MemberTlsSettings, BootError> {
        let secure = self.listen_peers.iter().find(|url| url.secure);
        let server = secure
            .map(|url| self.peer_tls.server(&self.data_dir, url))
            .transpose()?;
        let mut all = self.group.iter().flat_map(|group| group.members.values()).flatten();
        let calls = secure.is_some() || all.any(|url| url.starts_with("https://"));
        let client = calls.then(|| self.peer_tls.client(&self.data_dir)).transpose()?;
        Ok(MemberTlsSettings { server, client })
    }
}

/// The TLS settings between members; none for a side that uses no TLS.
pub struct MemberTlsSettings {
    pub server: Option<ServerTls>,
    pub client: Option<ClientTls>,
}

/// Parses `NAME=URL,…`, where a name may occur more than once.
fn members(
    given: &EtcdFlagValues,
    name: &str,
    advertise: &[EtcdUrl],
) -> Result<BTreeMap<String, Vec<String>>, FlagError> {
    let mine = texts(advertise);
    let text = match given.some("initial-cluster") {
        Some(text) => text.to_owned(),
        None => return Ok(BTreeMap::from([(name.to_owned(), mine)])),
    };
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, url) = part
            .split_once('=')
            .filter(|(name, _)| !name.is_empty())
            .ok_or_else(|| invalid(format!("error setting up initial cluster: {part:?} is not NAME=URL")))?;
        let url = EtcdUrl::parse(url).map_err(|what| invalid(format!("error setting up initial cluster: {what}")))?;
        members.entry(name.to_owned()).or_default().push(url.to_string());
    }
    for urls in members.values_mut() {
        urls.sort();
        urls.dedup();
    }
    let all: Vec<&String> = members.values().flatten().collect();
    if let Some(twice) = all.iter().enumerate().find(|(at, url)| all[..*at].contains(url)) {
        return Err(invalid(format!(
            "initial cluster has a duplicate peer URL: {}",
            twice.1
        )));
    }
    match members.get(name) {
        None => Err(invalid(format!(
            "couldn't find local name {name:?} in the initial cluster configuration"
        ))),
        Some(listed) if *listed == mine || places(listed) == places(&mine) => Ok(members),
        Some(listed) => Err(invalid(format!(
            "--initial-cluster has {name}={} but missing from --initial-advertise-peer-urls={}",
            listed.join(","),
            mine.join(",")
        ))),
    }
}

/// Replaces the host names of URLs by addresses, so that two names of one host compare as equal.
fn places(urls: &[String]) -> Vec<String> {
    let places = urls.iter().filter_map(|url| EtcdUrl::parse(url).ok());
    texts(&places.map(|url| url.with_address()).collect::<Vec<_>>())
}

/// Returns the heartbeat interval and the election timeout if either is set. Both then have to follow etcd's rules.
fn timing(given: &EtcdFlagValues) -> Result<Option<ElectionTiming>, FlagError> {
    if !given.has("heartbeat-interval") && !given.has("election-timeout") {
        return Ok(None);
    }
    let (heartbeat, election): (u64, u64) = (given.number("heartbeat-interval")?, given.number("election-timeout")?);
    if heartbeat == 0 || election == 0 {
        return Err(invalid("--heartbeat-interval and --election-timeout must be >0"));
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(invalid(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        )));
    }
    if election > 50_000 {
        return Err(invalid(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than 50000ms"
        )));
    }
    Ok(Some(ElectionTiming {
        heartbeat: Duration::from_millis(heartbeat),
        election_timeout: Duration::from_millis(election),
    }))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use revoada_etcd_server::AutoCompaction;
    use revoada_host::tls::{AllowedNames, ServerTrust, TlsRules};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    fn settings(arguments: &[&str]) -> Result<EtcdServerSettings, FlagError> {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        EtcdServerSettings::read(&EtcdFlagValues::read(&arguments, &BTreeMap::new())?)
    }

    #[test]
    fn unset_flags_have_etcds_defaults() {
        let settings = settings(&[]).unwrap();
        assert_eq!(settings.data_dir, Path::new("default.etcd"));
        assert_eq!(
            settings.group.as_ref().unwrap().members["default"],
            ["http://localhost:2380"]
        );
        assert_eq!(settings.client_urls(), ["http://localhost:2379"]);
        assert_eq!((settings.timing, settings.snapshot_count), (None, None));
        // A config file may set the client listener alone.
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.yaml");
        std::fs::write(&path, "name: f\nlisten-client-urls: http://0.0.0.0:2379\n").unwrap();
        let filed = self::settings(&[&format!("--config-file={}", path.display())]).unwrap();
        assert_eq!(filed.client_urls(), ["http://localhost:2379"]);
        let named = self::settings(&["--name=a"]).unwrap();
        assert_eq!(named.group.unwrap().members.keys().collect::<Vec<_>>(), ["a"]);
    }

    #[test]
    fn invalid_settings_are_refused_with_etcds_messages() {
        let cluster = "--initial-cluster=a=http://localhost:2380,b=http://localhost:2381";
        settings(&["--name=a", cluster]).unwrap().group.unwrap();
        for (arguments, expected) in [
            (
                vec!["--listen-client-urls=http://localhost:1"],
                "--advertise-client-urls is required",
            ),
            (vec!["--name=c", cluster], "couldn't find local name \"c\""),
            (
                vec!["--name=b", cluster],
                "but missing from --initial-advertise-peer-urls",
            ),
            (
                vec![
                    "--name=a",
                    "--initial-cluster=a=http://h:1,b=http://h:1",
                    "--initial-advertise-peer-urls=http://h:1",
                ],
                "duplicate",
            ),
            (vec!["--heartbeat-interval=300"], "at least as 5 times"),
            (
                vec!["--listen-peer-urls=http://example.org:2380"],
                "expected IP in URL for binding",
            ),
            (vec!["--cert-file=c"], "must both be present"),
            (vec!["--initial-cluster-state=old"], "invalid value"),
            (
                vec!["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
                "greater than max version",
            ),
        ] {
            let error = settings(&arguments).and_then(|settings| settings.group).unwrap_err();
            let error = error.to_string();
            assert!(error.contains(expected), "{arguments:?}: {error}");
        }
    }

    #[test]
    fn a_trusted_ca_requires_client_certificates_and_auto_tls_trusts_any_peer() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        let flag = |flag: &str, name: &str| format!("--{flag}={}", file(name).display());
        let tls = settings(&[
            "--listen-client-urls=https://localhost:1",
            "--advertise-client-urls=https://localhost:1",
            &flag("cert-file", "c"),
            &flag("key-file", "k"),
            &flag("trusted-ca-file", "r"),
        ]);
        let tls = tls.unwrap();
        std::fs::write(file("c"), "").unwrap();
        let missing = tls.client_listeners().unwrap_err().to_string();
        assert!(missing.contains("--key-file for https://localhost:1"), "{missing}");
        std::fs::write(file("k"), "").unwrap();
        std::fs::write(file("r"), "").unwrap();
        let listen = tls.client_listeners().unwrap();
        let shown = listen[0].tls.as_ref().unwrap();
        assert_eq!(shown.client_ca.as_deref(), Some(file("r").as_path()));
        let data_dir = format!("--data-dir={}", dir.path().display());
        let made = settings(&[
            "--peer-auto-tls",
            "--listen-peer-urls=https://localhost:1",
            "--initial-advertise-peer-urls=https://localhost:1",
            &data_dir,
        ]);
        let MemberTlsSettings { server, client } = made.unwrap().peer_tls().unwrap();
        assert_eq!(server.unwrap().client_ca, None);
        assert_eq!(client.unwrap().trust, ServerTrust::Anyone);
    }

    #[tokio::test]
    async fn auto_tls_serves_clients_a_certificate_for_the_listen_address_and_keeps_it_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = format!("--data-dir={}", dir.path().display());
        let start = |flag: &str| {
            let flags = [
                flag,
                "--listen-client-urls=https://127.0.0.1:1",
                "--advertise-client-urls=https://127.0.0.1:1",
                data_dir.as_str(),
            ];
            settings(&flags).unwrap().client_listeners()
        };
        let refused = start("--peer-auto-tls").unwrap_err().to_string();
        assert!(refused.contains("TLS key/cert must be provided"), "{refused}");

        start("--auto-tls").unwrap();
        let cert = std::fs::read_to_string(dir.path().join("fixtures/client/cert.pem")).unwrap();
        // The client trusts only the certificate of the first start, and has none itself.
        let client = ClientTls {
            shown: None,
            trust: ServerTrust::Pem(cert),
            rules: TlsRules::default(),
        };
        let connector = TlsConnector::from(client.config(&[]).unwrap());
        let restarted = start("--auto-tls").unwrap();
        let acceptor = TlsAcceptor::from(restarted[0].tls.as_ref().unwrap().config(&[]).unwrap());
        let (here, there) = tokio::io::duplex(1 << 16);
        let (connected, accepted) = tokio::join!(
            connector.connect("127.0.0.1".try_into().unwrap(), here),
            acceptor.accept(there)
        );
        connected.unwrap();
        accepted.unwrap();
    }

    #[test]
    fn names_of_clients_and_peers_can_be_limited() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, "").unwrap();
            path.display().to_string()
        };
        let (shown, roots) = (file("shown"), file("roots"));
        let tls = |names: &[&str]| {
            let flags = [
                "--listen-client-urls=https://localhost:1",
                "--advertise-client-urls=https://localhost:1",
                "--listen-peer-urls=https://localhost:2",
                "--initial-advertise-peer-urls=https://localhost:2",
                &format!("--cert-file={shown}"),
                &format!("--key-file={shown}"),
                &format!("--peer-cert-file={shown}"),
                &format!("--peer-key-file={shown}"),
                &format!("--trusted-ca-file={roots}"),
            ];
            settings(&[&flags, names].concat())
        };
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        let limited = tls(&["--client-cert-allowed-hostname=a,b", "--peer-cert-allowed-cn=c,d"]).unwrap();
        let listener = limited.client_listeners().unwrap().remove(0).tls.unwrap();
        assert_eq!(
            listener.rules.allowed_names,
            AllowedNames::Hostnames(names(&["a", "b"]))
        );
        let MemberTlsSettings { server, client } = limited.peer_tls().unwrap();
        for rules in [server.unwrap().rules, client.unwrap().rules] {
            assert_eq!(rules.allowed_names, AllowedNames::CommonNames(names(&["c", "d"])));
        }
        // Peers show no certificate unless a file names their CA.
        let unchecked = |warning: &String| warning.contains("--peer-trusted-ca-file");
        assert!(limited.warnings.iter().any(unchecked), "{:?}", limited.warnings);
        let both = tls(&["--peer-cert-allowed-cn=c", "--peer-cert-allowed-hostname=d"]).unwrap_err();
        assert!(both.to_string().contains("mutually exclusive"), "{both}");
    }

    #[test]
    fn flags_are_validated_and_converted_to_etcd_api_options() {
        let options = |arguments: &[&str]| settings(arguments).map(|settings| settings.options);
        assert_eq!(
            options(&["--quota-backend-bytes=0"]).unwrap().quota_bytes,
            Some(2 << 30)
        );
        assert_eq!(options(&["--quota-backend-bytes=-1"]).unwrap().quota_bytes, None);
        let hours = options(&["--auto-compaction-retention=2"]).unwrap().auto_compaction;
        assert_eq!(hours, Some(AutoCompaction::Periodic(Duration::from_secs(7_200))));
        let age = options(&["--auto-compaction-retention=5m"]).unwrap().auto_compaction;
        assert_eq!(age, Some(AutoCompaction::Periodic(Duration::from_secs(300))));
        let revisions = options(&["--auto-compaction-mode=revision", "--auto-compaction-retention=7"]).unwrap();
        assert_eq!(revisions.auto_compaction, Some(AutoCompaction::Revisions(7)));
        // A warning tells users who mean a duration.
        let hour = settings(&["--auto-compaction-mode=revision", "--auto-compaction-retention=1h"]).unwrap();
        let kept = hour.options.auto_compaction;
        assert_eq!(kept, Some(AutoCompaction::Revisions(3_600_000_000_000)));
        assert!(hour.warnings.iter().any(|warning| warning.contains("periodic")));
        assert_eq!(
            options(&["--quota-backend-bytes=0x10000000"]).unwrap().quota_bytes,
            Some(1 << 28)
        );
        for wrong in [
            "--auth-token=x",
            "--bcrypt-cost=3",
            "--auto-compaction-mode=x",
            "--auth-token=jwt,ttl=x",
            "--auth-token=jwt",
            "--auto-compaction-retention=-1",
        ] {
            let error = options(&[wrong]).unwrap_err();
            assert!(matches!(error, FlagError::Invalid(_)), "{error:?}");
        }
    }

    #[test]
    fn jwt_does_not_start_without_its_key_files() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, content: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, content).unwrap();
            path.display().to_string()
        };
        let (key, empty) = (file("key", "-----BEGIN PRIVATE KEY-----\n"), file("empty", ""));
        let missing = dir.path().join("missing").display().to_string();
        let ttl =
            |keys: &str| settings(&[&format!("--auth-token=jwt,ttl=5s,{keys}")]).map(|made| made.options.token_ttl);
        for good in [
            format!("priv-key={key},sign-method=RS256"),
            format!("pub-key={key},sign-method=ES384"),
            format!("priv-key={key},sign-method=HS256"),
        ] {
            assert_eq!(ttl(&good).unwrap(), Duration::from_secs(5), "{good}");
        }
        for wrong in [
            format!("priv-key={missing},sign-method=RS256"),
            format!("priv-key={key},pub-key={missing},sign-method=RS256"),
            format!("priv-key={empty},sign-method=RS256"),
            format!("pub-key={key},sign-method=HS256"),
            format!("priv-key={key},sign-method=none"),
            format!("priv-key={key}"),
            "sign-method=RS256".to_owned(),
        ] {
            let error = ttl(&wrong).unwrap_err();
            assert!(matches!(error, FlagError::Invalid(_)), "{wrong}: {error:?}");
        }
    }

    #[test]
    fn flags_for_tls_that_protect_nothing_cause_a_warning() {
        let warns = |url: &str, flags: &[&str], text: &str| {
            let urls = [
                format!("--listen-client-urls={url}"),
                format!("--advertise-client-urls={url}"),
            ];
            let settings = settings(&[&[&*urls[0], &*urls[1]], flags].concat()).unwrap();
            settings.warnings.iter().any(|warning| warning.contains(text))
        };
        let (plain, secure) = ("http://127.0.0.1:2379", "https://127.0.0.1:2379");
        let files = ["--cert-file=a", "--key-file=b", "--trusted-ca-file=c"];
        assert!(warns(plain, &files, "neither encrypted"));
        assert!(!warns(secure, &files, "--trusted-ca-file") && !warns(plain, &[], "--trusted-ca-file"));
        assert!(warns(
            secure,
            &["--auto-tls", "--client-cert-auth"],
            "certificates are not checked"
        ));
        assert!(warns(
            secure,
            &["--auto-tls", "--client-crl-file=d"],
            "--client-crl-file is not checked"
        ));
    }
}
