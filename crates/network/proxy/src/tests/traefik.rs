//! Traefik as the oracle: both proxies get the same seeded routers and requests.
//!
//! They must agree on the status, the service, its path and headers, and the headers of the response. The only exceptions are the
//! cases of [`StricterCase`], which the manual names.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper_util::rt::TokioIo;
use revoada_routes::{RoutedService, labels_of_file};
use serde_json::{Map, Value, json};
use test_machines::{not_run, peer, until};
use tokio::net::TcpStream;

use super::planned::{PASSWORD, TestOwner, planned};
use super::rig::*;
use crate::table::ReplicaAddress;

const DOMAINS: usize = 80;
const ROUTERS_PER_DOMAIN: usize = 5;
const REQUESTS_PER_DOMAIN: usize = 50;
const SERVICES: [&str; 3] = ["web", "api", "blog"];
const PATHS: [&str; 12] = [
    "/", "/a", "/a/", "/a/1", "/a/b", "/ab", "/A", "/b", "/b/22", "/b/x.php", "/b/a%20b", "/c/a",
];
/// Paths that a server may read in several ways.
const ODD_PATHS: [&str; 4] = ["/%61", "/b/../a", "/b/%2e%2e/a", "/b/%32"];

/// A case in which the manual is stricter than Traefik.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StricterCase {
    /// A guarded router matches, and Traefik has preferred an open one of a higher priority.
    GuardStays,
    /// Traefik's open router has lost to a guarded one of the same path. So it no longer hides the routers of longer paths.
    OpenRouterIsGone,
    /// The path has `..`, or belongs to another route once it is decoded.
    AmbiguousPath,
    /// Traefik has decoded the path for the service, and the ingress forwards it as it was sent.
    PathStaysAsSent,
}

struct SeededRandom(u64);

impl SeededRandom {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn condition(&mut self, depth: usize) -> String {
        match self.below(if depth < 2 { 10 } else { 7 }) {
            0 | 1 => format!("PathPrefix(`{}`)", self.pick(&["/a", "/a/", "/a/b", "/b"])),
            2 => format!("Path(`{}`)", self.pick(&["/", "/a", "/b/22"])),
            3 => format!(
                "PathRegexp(`{}`)",
                self.pick(&["^/[ab]/[0-9]+$", r"\.php$", "^/[aA]+", "^/ab?$|/c"])
            ),
            4 => format!("Method(`{}`)", self.pick(&["GET", "post", "OPTIONS"])),
            5 => format!("Header(`X-Kind`, `{}`)", self.pick(&["one", "two"])),
            6 => "HeaderRegexp(`x-kind`, `^t`)".to_owned(),
            7 => format!("!({})", self.condition(depth + 1)),
            8 => format!("({} || {})", self.condition(depth + 1), self.condition(depth + 1)),
            _ => format!("{} && {}", self.condition(depth + 1), self.condition(depth + 1)),
        }
    }

    fn rule(&mut self, domain: usize) -> String {
        let host = match self.below(6) {
            0 => format!(r"HostRegexp(`^[a-c]\.d{domain}\.test$`)"),
            1 => format!(r"HostRegexp(`\.d{domain}\.test$`) && !Host(`a.d{domain}.test`)"),
            2 => format!("(Host(`a.d{domain}.test`) || Host(`b.d{domain}.test`))"),
            _ => format!("Host(`a.d{domain}.test`)"),
        };
        match self.below(5) {
            0 => host,
            _ => format!("{host} && {}", self.condition(0)),
        }
    }

    fn request(&mut self, domain: usize) -> Request<Full<Bytes>> {
        let path = if self.below(12) == 0 {
            self.pick(&ODD_PATHS)
        } else {
            self.pick(&PATHS)
        };
        let method = self.pick(&["GET", "GET", "POST", "OPTIONS"]);
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{path}{}", self.pick(&["", "?q=a%2Fb"])));
        request = request.header(
            "host",
            format!("{}.d{domain}.test", self.pick(&["a", "a", "A", "b", "c", "d"])),
        );
        for (name, values) in [
            ("x-kind", &["one", "two", "three"][..]),
            (
                "origin",
                &["https://app.test", "https://x.sub.test", "https://other.test"],
            ),
            ("access-control-request-method", &["PUT"]),
            ("accept-encoding", &["gzip", "identity"]),
            ("authorization", &["Basic YWRhOnNlY3JldA=="]),
        ] {
            if self.below(2) == 0 {
                request = request.header(name, self.pick(values));
            }
        }
        let body = if method == "POST" {
            self.pick(&["short", "more than ten bytes"])
        } else {
            ""
        };
        request.body(body.into()).unwrap()
    }
}

fn shared_middlewares() -> Value {
    json!({
        "login": {"basicAuth": {"users": [PASSWORD], "headerField": "X-User"}},
        "strip": {"stripPrefix": {"prefixes": ["/a/", "/b"]}},
        "add": {"addPrefix": {"prefix": "/v1"}},
        "replace": {"replacePath": {"path": "/new"}},
        "regex": {"replacePathRegex": {"regex": "^/([ab])/(.+)", "replacement": "/${2}/of/$1"}},
        "gzip": {"compress": {"minResponseBodyBytes": 10}},
        "small": {"buffering": {"maxRequestBodyBytes": 10}},
        "rate": {"rateLimit": {"average": 100_000, "burst": 100_000}},
        "all": {"headers": {"accessControlAllowOriginList": ["*"]}},
        "cors": {"headers": {
            "accessControlAllowOriginList": ["https://app.test"],
            "accessControlAllowOriginListRegex": [r"^https://[a-z]+\.sub\.test$"],
            "accessControlAllowMethods": ["GET", "PUT"], "accessControlAllowHeaders": ["X-A", "X-B"],
            "accessControlExposeHeaders": ["X-C"], "accessControlAllowCredentials": true,
            "accessControlMaxAge": 100, "addVaryHeader": true,
        }},
    })
}

/// The same routers, for Traefik and as jobs.
struct SeededRouters {
    routers: Map<String, Value>,
    middlewares: Value,
    jobs: Vec<TestOwner>,
}

impl SeededRouters {
    fn new(random: &mut SeededRandom) -> Self {
        let (mut routers, mut middlewares, mut jobs) = (Map::new(), shared_middlewares(), Vec::new());
        for number in 0..ROUTERS_PER_DOMAIN {
            middlewares[format!("name{number}")] =
                json!({"headers": {"customRequestHeaders": {"X-Router": number.to_string()}}});
        }
        for domain in 0..DOMAINS {
            let mut services = SERVICES.map(|name| RoutedService {
                name: name.to_owned(),
                ..RoutedService::default()
            });
            services[0].labels = labels_of_file(&json!({"http": {"middlewares": middlewares}})).unwrap();
            let mut ranks = Vec::new();
            for number in 0..ROUTERS_PER_DOMAIN {
                let (mut rule, service) = (random.rule(domain), &mut services[random.below(SERVICES.len())]);
                let priority = random.pick(&[0, 0, 1, 1_000]) * (number + 1);
                // Equal priorities have no defined order.
                while ranks.contains(&rule.len()) {
                    rule.insert(0, ' ');
                }
                ranks.push(rule.len());
                let steps = [
                    "strip", "add", "replace", "regex", "gzip", "small", "rate", "all", "cors",
                ];
                let mut names = vec![format!("name{number}"), random.pick(&steps).to_owned()];
                if random.below(6) == 0 {
                    names.insert(0, "login".to_owned());
                }
                let name = format!("d{domain}r{number}");
                for (key, value) in [
                    ("rule", rule.clone()),
                    ("priority", priority.to_string()),
                    ("middlewares", names.join(",")),
                ] {
                    service
                        .labels
                        .insert(format!("traefik.http.routers.{name}.{key}"), value);
                }
                routers.insert(
                    name,
                    json!({"rule": rule, "priority": priority, "middlewares": names, "service": service.name}),
                );
            }
            jobs.push(TestOwner::of_services(&format!("default/d{domain}"), &services));
        }
        Self {
            routers,
            middlewares,
            jobs,
        }
    }
}

struct RunningTraefik {
    child: Child,
    /// The entry points by name: `all` routers, the `guarded` ones alone, and all `but0`, all `but1` and so on of each domain.
    addresses: BTreeMap<String, SocketAddr>,
    _folder: tempfile::TempDir,
}

impl RunningTraefik {
    async fn start(program: &std::path::Path, seeded: &SeededRouters, replicas: &[EchoReplica]) -> Self {
        let service = |echo: &EchoReplica| {
            let ReplicaAddress::Host(address) = echo.replica.address else {
                unreachable!()
            };
            (
                echo.replica.id.clone(),
                json!({"loadBalancer": {"servers": [{"url": format!("http://{address}")}]}}),
            )
        };
        let mut routers = seeded.routers.clone();
        let all_but = (0..ROUTERS_PER_DOMAIN).map(|number| format!("but{number}"));
        let names = ["all", "guarded"].map(str::to_owned).into_iter().chain(all_but);
        // All are open at once, so that their ports differ.
        let ports = Vec::from_iter(names.map(|name| (name, free_port())));
        let addresses = BTreeMap::from_iter(ports.into_iter().map(|(name, (address, _))| (name, address)));
        for (name, router) in &mut routers {
            let is_guarded = router["middlewares"][0] == "login";
            let is_served = |entry: &&String| match entry.strip_prefix("but") {
                Some(number) => !name.ends_with(&format!("r{number}")),
                None => *entry == "all" || is_guarded,
            };
            router["entryPoints"] = json!(Vec::from_iter(addresses.keys().filter(is_served)));
        }
        routers.insert(
            "ready".to_owned(),
            json!({"rule": "Host(`ready.test`)", "service": "web"}),
        );
        let services = Map::from_iter(replicas.iter().map(service));
        let config = json!({"http": {"routers": routers, "middlewares": seeded.middlewares, "services": services}});
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("routes.yaml"), config.to_string()).unwrap();
        let mut command = Command::new(program);
        command.current_dir(folder.path()).stdin(Stdio::null()).args([
            "--global.checknewversion=false",
            "--global.sendanonymoususage=false",
            "--log.level=FATAL",
            "--providers.file.filename=routes.yaml",
        ]);
        for (name, address) in &addresses {
            command.arg(format!("--entrypoints.{name}.address={address}"));
        }
        let traefik = Self {
            child: command.spawn().unwrap(),
            addresses,
            _folder: folder,
        };
        for &address in traefik.addresses.values() {
            until("Traefik has its routers", PATIENCE, async || {
                let request = Request::get("/").header("host", "ready.test").body(Full::default());
                TcpStream::connect(address).await.is_ok()
                    && outcome(address, &request.unwrap()).await["status"] == "200"
            })
            .await;
        }
        traefik
    }
}

impl Drop for RunningTraefik {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Returns the facts on which both proxies have to agree.
async fn outcome(address: SocketAddr, request: &Request<Full<Bytes>>) -> BTreeMap<String, String> {
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let (head, body) = soon(sender.send_request(request.clone())).await.unwrap().into_parts();
    let mut facts = BTreeMap::from([("status".to_owned(), head.status.as_str().to_owned())]);
    if !head.status.is_success() {
        return facts;
    }
    let body = soon(body.collect()).await.unwrap().to_bytes();
    let mut text = String::new();
    match head.headers.contains_key("content-encoding") {
        true => flate2::read::GzDecoder::new(&*body).read_to_string(&mut text).unwrap(),
        false => (&*body).read_to_string(&mut text).unwrap(),
    };
    for (name, value) in &head.headers {
        if name.as_str().starts_with("access-control-") || name == "content-encoding" {
            facts.insert(format!("response {name}"), value.to_str().unwrap().to_owned());
        }
    }
    facts.insert("request".to_owned(), text.lines().next().unwrap_or_default().to_owned());
    // Traefik names its machine and the port of its entry point, and asks for gzip by itself.
    let is_compared = |name: &str| {
        !matches!(
            name,
            "x-forwarded-server" | "x-forwarded-port" | "accept-encoding" | "connection"
        )
    };
    let headers = text.lines().filter_map(|line| line.split_once(": "));
    facts.extend(
        headers
            .filter(|(name, _)| is_compared(name))
            .map(|(name, value)| (name.to_owned(), value.to_owned())),
    );
    facts
}

#[tokio::test]
#[ignore = "long: needs REVOADA_PEERS"]
async fn traefik_gives_the_same_answers_except_where_the_manual_is_stricter() {
    let program = match peer("traefik", "proxies") {
        Ok(program) => program,
        Err(why) => return not_run("the comparison with Traefik", &why),
    };
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (mut random, mut replicas) = (SeededRandom(seed), Vec::new());
    for name in SERVICES {
        replicas.push(EchoReplica::start(name).await);
    }
    let seeded = SeededRouters::new(&mut random);
    let traefik = RunningTraefik::start(&program, &seeded, &replicas).await;
    let routes = planned(&seeded.jobs, &Vec::from_iter(replicas.iter().map(|echo| &echo.replica)));
    let mut proxy = TestProxy::start(routes).await;
    let (mut equal, mut stricter, mut unexplained) = (BTreeMap::<_, u32>::new(), BTreeMap::<_, u32>::new(), Vec::new());
    for number in 0..DOMAINS * REQUESTS_PER_DOMAIN {
        let domain = number / REQUESTS_PER_DOMAIN;
        // A proxy exits when its node is silent for a minute.
        if number % REQUESTS_PER_DOMAIN == 0 {
            proxy.report().await;
        }
        let request = random.request(domain);
        let (theirs, ours) = (
            outcome(traefik.addresses["all"], &request).await,
            outcome(proxy.http, &request).await,
        );
        if theirs == ours {
            *equal.entry(ours["status"].clone()).or_default() += 1;
            continue;
        }
        let of_guarded = outcome(traefik.addresses["guarded"], &request).await;
        let is_odd = ODD_PATHS.contains(&request.uri().path());
        let choice =
            |facts: &BTreeMap<String, String>| ["status", "x-router", "x-user"].map(|key| facts.get(key).cloned());
        let case = if ours == of_guarded && ours["status"] != "404" {
            StricterCase::GuardStays
        } else if of_guarded["status"] != "404"
            && let Some(winner) = theirs.get("x-router").filter(|_| !theirs.contains_key("x-user"))
            && ours == outcome(traefik.addresses[&format!("but{winner}")], &request).await
        {
            StricterCase::OpenRouterIsGone
        } else if is_odd && ours["status"] == "400" {
            StricterCase::AmbiguousPath
        } else if is_odd && [&theirs, &of_guarded].map(choice).contains(&choice(&ours)) && ours["status"] == "200" {
            StricterCase::PathStaysAsSent
        } else {
            let routers = seeded
                .routers
                .iter()
                .filter(|(name, _)| name.starts_with(&format!("d{domain}r")));
            let routers = String::from_iter(routers.map(|(name, router)| format!("  {name}: {router}\n")));
            unexplained.push(format!(
                "{request:?}\n{routers}  Traefik: {theirs:?}\n  ingress: {ours:?}"
            ));
            continue;
        };
        *stricter.entry(case).or_default() += 1;
    }
    println!("seed {seed}: equal by status {equal:?}, stricter {stricter:?}");
    let shown = unexplained[..unexplained.len().min(5)].join("\n");
    assert!(unexplained.is_empty(), "{} answers differ:\n{shown}", unexplained.len());
    for status in ["200", "401", "404", "413"] {
        assert!(equal.contains_key(status), "no request got {status}");
    }
}
