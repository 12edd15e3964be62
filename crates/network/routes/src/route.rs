//! The one kind of route that all sources become.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::ROUTES_MAX;
use crate::matcher::{HostOrigin, RouteMatcher};
use crate::middleware::Middleware;

/// The first port that every user of a machine may listen on.
const UNPRIVILEGED_PORT_MIN: u16 = 1_024;
/// The most bytes of middlewares and matchers in all routes of one job, in which a middleware counts once for each route.
const MIDDLEWARE_BYTES_MAX: usize = 2 << 20;

/// The routes of one job or Ingress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RouteSet {
    /// Its HTTP routes.
    pub http: Vec<HttpRoute>,
    /// Its TCP and UDP ports.
    pub ports: Vec<PortRoute>,
    /// Reasons to refuse it, each with its place.
    pub mistakes: Vec<String>,
    /// Parts that lead to no route, each with its place.
    pub notes: Vec<String>,
    /// The hosts that an Ingress lists under `tls`, each with its Secret.
    pub tls_hosts: BTreeMap<String, Option<String>>,
    /// The routes that stand in for all of these while their matchers may not be used; none if there is no matcher. In them,
    /// each rule with one counts as unreadable.
    pub without_matchers: Option<Vec<HttpRoute>>,
}

/// A route of HTTP requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpRoute {
    /// Its place in its file, such as `services.web: router shop`.
    pub place: String,
    /// The service that it belongs to.
    pub service: String,
    /// Its host.
    pub host: RouteHost,
    /// Its paths.
    pub path: RoutePath,
    /// Its further conditions. All routes of a rule have one if any part of the rule needs one.
    pub matcher: Option<RouteMatcher>,
    /// It serves requests without TLS. Otherwise those are redirected.
    pub http: bool,
    /// It serves requests over TLS.
    pub https: bool,
    /// Whether the plan may give it HTTPS.
    pub https_source: HttpsSource,
    /// If it serves requests over TLS, its host gets a certificate for that.
    pub orders_certificate: bool,
    /// Traefik's priority. Among routes without one, the longest path wins.
    pub priority: Option<i64>,
    /// The TLS Secret with its certificate.
    pub tls_secret: Option<String>,
    /// The steps before its action.
    pub middlewares: Arc<[Middleware]>,
    /// What happens to its requests.
    pub action: RouteAction,
}

/// Where the HTTPS of a route comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpsSource {
    /// Its file has decided.
    Written,
    /// Its router has neither entry points nor `tls`. In a plan, it has HTTPS for that reason.
    Default,
    /// Its Ingress gives its host no TLS, but another one may.
    OtherIngress {
        /// It then also serves plain HTTP.
        keeps_http: bool,
    },
}

/// The host of a route.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteHost {
    /// A name in lower case, or a wildcard such as `*.example.org`.
    Name(String),
    /// A name to which the cluster's domain is appended.
    InDomain(String),
    /// A further name below `localhost`, which only a cluster on one machine serves.
    Local(String),
    /// Every host that no other route names.
    Any,
}

/// The paths of a route.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoutePath {
    /// Any path that begins with the text, as in Traefik.
    Prefix(String),
    /// Whole segments, as in Kubernetes. It has no slash at its end.
    Segments(String),
    /// Only this path.
    Exact(String),
}

/// What happens to the requests of a route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteAction {
    /// They go to a service.
    Forward(RouteBackend),
    /// Its middlewares answer them, usually with a redirect.
    Answer,
    /// They get 503, for this reason.
    Block(String),
    /// All requests for its host get 503, for this reason.
    BlockHost(String),
}

/// The server of a route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteBackend {
    /// The name of a service of the same job, or of a Kubernetes Service in the Ingress's namespace.
    pub service: String,
    /// Its port.
    pub port: BackendPort,
    /// The protocol that it speaks.
    pub protocol: BackendProtocol,
}

/// The port of a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackendPort {
    /// A number.
    Number(u16),
    /// The label of a Nomad port, or the name of a Service's port.
    Name(String),
    /// The only one on which the container listens.
    Only,
}

/// The protocol between the ingress and a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BackendProtocol {
    /// HTTP/1.1.
    #[default]
    Http,
    /// HTTP/2 without TLS.
    H2c,
    /// HTTP over TLS.
    Https,
}

/// A TCP or UDP port on every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortRoute {
    /// Its place in its file.
    pub place: String,
    /// The service that it leads to.
    pub service: String,
    /// The port on the nodes.
    pub published: PublishedPort,
    /// The port in the container.
    pub target: u16,
    /// Each connection begins with the client's address, in the PROXY protocol.
    pub proxy_protocol: bool,
}

/// A port of the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublishedPort {
    /// Its number.
    pub number: u16,
    /// It is a UDP port. Otherwise it is a TCP port.
    pub is_udp: bool,
}

impl fmt::Display for PublishedPort {
    /// Writes `53/udp`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, if self.is_udp { "udp" } else { "tcp" })
    }
}

impl RouteHost {
    /// Returns its complete name in a cluster with this domain; none if that cluster does not serve it.
    pub fn complete(&self, domain: &str, is_local: bool) -> Option<String> {
        match self {
            Self::InDomain(name) => Some(format!("{name}.{domain}")),
            Self::Local(name) => is_local.then(|| format!("{name}.localhost")),
            Self::Name(_) | Self::Any => Some(self.name().to_owned()),
        }
    }

    /// Returns its name; `*` for any host. Only planned routes have complete names.
    pub fn name(&self) -> &str {
        match self {
            Self::Name(name) | Self::InDomain(name) | Self::Local(name) => name,
            Self::Any => "*",
        }
    }
}

impl RoutePath {
    /// Returns the one that matches all paths.
    pub fn all() -> Self {
        Self::Prefix("/".to_owned())
    }

    /// Returns its text.
    pub fn text(&self) -> &str {
        match self {
            Self::Prefix(text) | Self::Segments(text) | Self::Exact(text) => text,
        }
    }

    /// Returns true if the text is a plain path. Anything else may be a pattern, or has several spellings in a request.
    pub(crate) fn is_plain(text: &str) -> bool {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~:@,=!&'".contains(&byte);
        text.starts_with('/')
            && text.len() <= 1_024
            && text.bytes().all(is_allowed)
            && !text.contains("//")
            && !text.split('/').any(|segment| matches!(segment, "." | ".."))
    }

    /// Returns true if it matches every path that another one matches.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        match (self, other.text().strip_prefix(self.text())) {
            (_, None) => false,
            (Self::Prefix(_), Some(_)) => true,
            (Self::Segments(_), Some("")) => !matches!(other, Self::Prefix(_)),
            (Self::Segments(_), Some(rest)) => rest.starts_with('/'),
            (Self::Exact(_), Some(_)) => self == other,
        }
    }
}

/// Returns the length of a rule with a host, and more for a longer path.
pub(crate) fn rank_of(host: &RouteHost, path: &str) -> i64 {
    ("Host(``)".len() + host.name().len() + path.len().saturating_sub(1)) as i64
}

impl HttpRoute {
    /// Makes a route for all paths of a host, over HTTP.
    pub(crate) fn new(place: &str, service: &str, host: RouteHost, action: RouteAction) -> Self {
        Self {
            place: place.to_owned(),
            service: service.to_owned(),
            host,
            path: RoutePath::all(),
            matcher: None,
            http: true,
            https: false,
            https_source: HttpsSource::Written,
            orders_certificate: true,
            priority: None,
            tls_secret: None,
            middlewares: Arc::new([]),
            action,
        }
    }

    /// Returns its priority. A route without one ranks like a rule with its host and its path.
    pub fn rank(&self) -> i64 {
        self.priority.unwrap_or_else(|| rank_of(&self.host, self.path.text()))
    }

    /// Returns true if its hosts follow from `HostRegexp` or from a negation.
    pub(crate) fn has_host_pattern(&self) -> bool {
        (self.matcher.as_ref()).is_some_and(|matcher| matcher.host != HostOrigin::Rule)
    }

    /// Returns true if it asks the same of a request as another route of its host.
    pub fn is_twin_of(&self, other: &Self) -> bool {
        self.path == other.path && self.matcher == other.matcher
    }

    /// Returns true if it matches every request that another route of its host matches.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.path.covers(&other.path) && (self.matcher.is_none() || self.matcher == other.matcher)
    }

    /// Returns the reason why it answers 503.
    pub fn blocked(&self) -> Option<&str> {
        match &self.action {
            RouteAction::Block(reason) | RouteAction::BlockHost(reason) => Some(reason),
            RouteAction::Forward(_) | RouteAction::Answer => None,
        }
    }

    /// Returns true if it keeps some clients from its service.
    pub(crate) fn is_guarded(&self) -> bool {
        self.blocked().is_some() || self.middlewares.iter().any(Middleware::is_guard)
    }

    /// Describes its parts that need host access.
    pub(crate) fn host_options(&self) -> impl Iterator<Item = String> {
        let of_matcher = self.matcher.iter().flat_map(RouteMatcher::host_options);
        (self.middlewares.iter().filter_map(Middleware::host_option)).chain(of_matcher)
    }
}

impl PortRoute {
    /// Describes it, if it needs host access.
    pub(crate) fn host_option(&self) -> Option<String> {
        (self.published.number < UNPRIVILEGED_PORT_MIN).then(|| format!("port {} on every node", self.published))
    }
}

impl RouteSet {
    /// Describes the parts that need the permission for host access: ports below 1024, servers outside the namespace, and
    /// patterns of hosts.
    pub fn host_options(&self) -> BTreeSet<String> {
        let of_routes = self.http.iter().flat_map(HttpRoute::host_options);
        of_routes
            .chain(self.ports.iter().filter_map(PortRoute::host_option))
            .collect()
    }

    /// Returns its notes, and the reasons why routes answer 503.
    pub fn warnings(&self) -> Vec<String> {
        let written = self
            .http
            .iter()
            .filter(|route| !matches!(route.host, RouteHost::Local(_)));
        let of_routes = written.filter_map(|route| match &route.action {
            RouteAction::Block(reason) => Some(format!("{}: the route answers 503: {reason}", route.place)),
            RouteAction::BlockHost(reason) => Some(format!(
                "{}: all requests for {} get 503: {reason}",
                route.place,
                route.host.name()
            )),
            RouteAction::Forward(_) | RouteAction::Answer => None,
        });
        let mut seen = BTreeSet::new();
        let all = self.notes.iter().cloned().chain(of_routes);
        all.filter(|warning| seen.insert(warning.clone())).collect()
    }

    /// Returns true if it protects a path of a service on this host, and a newer set does not.
    pub fn protects_more_than(&self, newer: &Self, host: &RouteHost, service: &str) -> bool {
        let is_on_host = |route: &&HttpRoute| route.host == *host || route.has_host_pattern();
        let own = || {
            self.http
                .iter()
                .filter(is_on_host)
                .filter(|route| route.service == service)
        };
        let is_served = |old: &HttpRoute| own().any(|route| route.is_twin_of(old) && route.blocked().is_none());
        let is_kept = |old: &HttpRoute| {
            let mut routes = newer.http.iter().filter(is_on_host);
            routes.any(|route| route.is_guarded() && route.covers(old))
        };
        let mut guarded = own().filter(|route| route.is_guarded());
        guarded.any(|route| !is_kept(route) && (route.blocked().is_none() || !is_served(route)))
    }

    /// Returns true if it asks for nothing, and has nothing to report.
    pub fn is_empty(&self) -> bool {
        self.http.is_empty() && self.ports.is_empty() && self.mistakes.is_empty() && self.notes.is_empty()
    }

    /// Returns true if reading more would be in vain.
    pub(crate) fn is_full(&self) -> bool {
        self.http.len() + self.ports.len() > ROUTES_MAX
    }

    /// Drops all routes if they exceed a limit, because any subset might lack the one that protects the others.
    pub(crate) fn limited(self) -> Self {
        let middlewares = self.http.iter().flat_map(|route| route.middlewares.iter());
        let matchers = self.http.iter().flat_map(|route| &route.matcher);
        let bytes = middlewares
            .map(Middleware::bytes)
            .chain(matchers.map(RouteMatcher::bytes));
        let mistake = if self.is_full() {
            format!("there are more than {ROUTES_MAX} routes and ports; split them among several jobs")
        } else if bytes.sum::<usize>() > MIDDLEWARE_BYTES_MAX {
            format!("the middlewares and matchers of all routes have more than {MIDDLEWARE_BYTES_MAX} bytes")
        } else {
            return self;
        };
        Self {
            mistakes: vec![mistake],
            ..Self::default()
        }
    }
}
