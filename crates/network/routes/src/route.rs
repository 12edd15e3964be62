//! The one kind of route that all sources become.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::ROUTES_MAX;

/// The first port that every user of a machine may listen on.
const UNPRIVILEGED_PORT_MIN: u16 = 1_024;
/// The most bytes of middlewares in all routes of one job, in which a middleware counts once for each route.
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
    /// It serves requests without TLS. Otherwise those are redirected.
    pub http: bool,
    /// It serves requests over TLS.
    pub https: bool,
    /// Traefik's priority. Among routes without one, the longest path wins.
    pub priority: Option<i64>,
    /// The TLS Secret with its certificate.
    pub tls_secret: Option<String>,
    /// The steps before its action.
    pub middlewares: Arc<[Middleware]>,
    /// What happens to its requests.
    pub action: RouteAction,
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

/// A step before the action of a route. Each behaves as Traefik's middleware of that name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are Traefik's options")]
pub enum Middleware {
    RedirectScheme {
        https: bool,
        port: Option<u16>,
        permanent: bool,
    },
    RedirectRegex {
        regex: String,
        replacement: String,
        permanent: bool,
    },
    /// An empty value removes its header.
    Headers {
        request: BTreeMap<String, String>,
        response: BTreeMap<String, String>,
    },
    StripPrefix(Vec<String>),
    AddPrefix(String),
    BasicAuth {
        users: Vec<String>,
        realm: Option<String>,
        remove_header: bool,
        user_header: Option<String>,
    },
    ForwardAuth {
        server: AuthServer,
        request_headers: Vec<String>,
        response_headers: Vec<String>,
    },
    /// Addresses, and ranges such as `10.0.0.0/8`.
    AllowList(Vec<String>),
}

/// The server of a forward authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthServer {
    /// Its URL, as it was written.
    pub url: String,
    /// The host of that, in lower case.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// It has TLS.
    pub https: bool,
    /// Its certificate is not verified.
    pub skips_verification: bool,
    /// Another job or a file has defined it, whose author had any permission that it needs.
    pub is_lent: bool,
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

impl AuthServer {
    /// Returns true if its host can only be the name of a service. Such a name is never looked up in DNS.
    pub fn is_service(&self) -> bool {
        self.host != "localhost" && !self.host.contains(['.', ':'])
    }

    /// Describes it, if it needs host access.
    fn host_option(&self) -> Option<String> {
        (!self.is_service() && !self.is_lent).then(|| format!("forward authentication at {}:{}", self.host, self.port))
    }
}

impl Middleware {
    /// Returns true if it keeps some clients out.
    pub const fn is_guard(&self) -> bool {
        matches!(
            self,
            Self::BasicAuth { .. } | Self::ForwardAuth { .. } | Self::AllowList(_)
        )
    }

    /// Describes it, if it needs host access.
    pub(crate) fn host_option(&self) -> Option<String> {
        match self {
            Self::ForwardAuth { server, .. } => server.host_option(),
            _ => None,
        }
    }

    fn bytes(&self) -> usize {
        fn sum<'a>(texts: impl IntoIterator<Item = &'a String>) -> usize {
            texts.into_iter().map(|text| text.len() + 4).sum()
        }
        64 + match self {
            Self::RedirectScheme { .. } => 0,
            Self::RedirectRegex { regex, replacement, .. } => sum([regex, replacement]),
            Self::Headers { request, response } => sum(request.iter().chain(response).flat_map(<[_; 2]>::from)),
            Self::StripPrefix(texts) | Self::AllowList(texts) => sum(texts),
            Self::AddPrefix(prefix) => prefix.len(),
            Self::BasicAuth {
                users,
                realm,
                user_header,
                ..
            } => sum(users.iter().chain(realm).chain(user_header)),
            Self::ForwardAuth {
                server,
                request_headers,
                response_headers,
            } => server.url.len() + sum(request_headers.iter().chain(response_headers)),
        }
    }
}

impl HttpRoute {
    /// Makes a route for all paths of a host, over HTTP.
    pub(crate) fn new(place: &str, service: &str, host: RouteHost, action: RouteAction) -> Self {
        Self {
            place: place.to_owned(),
            service: service.to_owned(),
            host,
            path: RoutePath::all(),
            http: true,
            https: false,
            priority: None,
            tls_secret: None,
            middlewares: Arc::new([]),
            action,
        }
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
        self.middlewares.iter().filter_map(Middleware::host_option)
    }
}

impl PortRoute {
    /// Describes it, if it needs host access.
    pub(crate) fn host_option(&self) -> Option<String> {
        (self.published.number < UNPRIVILEGED_PORT_MIN).then(|| format!("port {} on every node", self.published))
    }
}

impl RouteSet {
    /// Describes the parts that need the permission for host access: ports below 1024, and servers outside the namespace.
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
        let own = || {
            self.http
                .iter()
                .filter(|route| route.host == *host && route.service == service)
        };
        let is_served = |path: &RoutePath| own().any(|route| route.path == *path && route.blocked().is_none());
        let is_kept = |path: &RoutePath| {
            let mut routes = newer.http.iter();
            routes.any(|route| route.host == *host && route.is_guarded() && route.path.covers(path))
        };
        let mut guarded = own().filter(|route| route.is_guarded());
        guarded.any(|route| !is_kept(&route.path) && (route.blocked().is_none() || !is_served(&route.path)))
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
        let mistake = if self.is_full() {
            format!("there are more than {ROUTES_MAX} routes and ports; split them among several jobs")
        } else if middlewares.map(Middleware::bytes).sum::<usize>() > MIDDLEWARE_BYTES_MAX {
            format!("the middlewares of all routes have more than {MIDDLEWARE_BYTES_MAX} bytes")
        } else {
            return self;
        };
        Self {
            mistakes: vec![mistake],
            ..Self::default()
        }
    }
}
