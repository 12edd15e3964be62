//! The routes of the ingress, as pure functions.
//!
//! [`routes_of`] reads what one job or one Ingress asks for, and [`plan_routes`] decides between all of them. Neither knows
//! allocations or Pods, so the same routes serve whatever runs the containers.
//!
//! A route is never served in part. A middleware, key, entry point or annotation that is not known here may be the one that
//! protects the service, so its route answers 503 and keeps other routes from serving its paths.

#![warn(clippy::unwrap_used)]

mod host;
mod kubernetes;
mod matcher;
mod middleware;
mod middleware_options;
mod pattern;
mod plan;
mod route;
mod settings;
#[cfg(test)]
mod tests;
mod traefik;
mod x_ports;

use std::collections::BTreeMap;

pub use host::{InvalidHost, parse_host};
pub use matcher::*;
pub use middleware::{AuthLender, AuthServer, Middleware};
pub use middleware_options::*;
pub use pattern::*;
pub use plan::*;
pub use route::*;
pub use settings::*;
pub use traefik::file::{InvalidMiddlewareFile, is_dynamic_configuration, labels_of_file};
pub use traefik::several_ports;
pub use traefik::shared::*;
pub use x_ports::{InvalidPortEntry, PortEntry};

/// The most routes and ports of one job or Ingress.
pub const ROUTES_MAX: usize = 2_000;

/// A description of routes.
#[derive(Debug, Clone, Copy)]
pub enum RouteSource<'a> {
    /// The services of one application. They may use each other's middlewares.
    Services(&'a [RoutedService]),
    /// The same, and they may also borrow middlewares of their namespace.
    Borrowing(&'a [RoutedService], &'a MiddlewareBorrower<'a>),
    /// A Kubernetes Ingress of `networking.k8s.io/v1`.
    Ingress(&'a serde_json::Value),
}

/// A service with its `x-ports` and labels.
#[derive(Debug, Clone, Default)]
pub struct RoutedService {
    /// The name under which its replicas are found.
    pub name: String,
    /// Its place in its file, with which messages begin.
    pub place: String,
    /// Its host name without the cluster's domain, for entries that name no host.
    pub default_host: String,
    /// Entries in the syntax of [`PortEntry`].
    pub ports: Vec<String>,
    /// Its TCP ports get the client's address by the PROXY protocol.
    pub proxy_protocol: bool,
    /// Its labels or tags. Only those of Traefik count.
    pub labels: BTreeMap<String, String>,
    /// The ports that its file declares. A route that names no port takes the only one.
    pub declared_ports: Vec<BackendPort>,
}

/// Returns true if a label or a tag is one of Traefik's.
pub fn is_traefik_label(key: &str) -> bool {
    key.get(..8).is_some_and(|start| start.eq_ignore_ascii_case("traefik."))
}

/// Returns true for the API group and the kind of Kubernetes' Ingress.
pub fn is_ingress(group: &str, kind: &str) -> bool {
    kind == "Ingress" && matches!(group, "networking.k8s.io" | "extensions")
}

/// Makes the routes of a job or an Ingress, in a cluster whose administrator has declared nothing.
pub fn routes_of(source: RouteSource<'_>) -> RouteSet {
    routes_in(source, &RouteSettings::default())
}

/// Makes the routes of a job or an Ingress.
pub fn routes_in(source: RouteSource<'_>, settings: &RouteSettings) -> RouteSet {
    let read = |allows_matchers| {
        let reading = RouteReading {
            settings,
            allows_matchers,
        };
        reading.routes_of(source)
    };
    let mut set = read(true);
    if set.http.iter().any(|route| route.matcher.is_some()) {
        set.without_matchers = Some(read(false).http);
    }
    set
}

/// One way to read routes.
#[derive(Clone, Copy)]
struct RouteReading<'a> {
    settings: &'a RouteSettings,
    /// Otherwise a rule that needs a matcher is unreadable, for the reason [`MATCHER_WITHHELD`].
    allows_matchers: bool,
}

/// The reason in [`RouteSet::without_matchers`], which the plan replaces with the real one.
const MATCHER_WITHHELD: &str = "its matchers may not be used";

impl RouteReading<'_> {
    fn routes_of(self, source: RouteSource<'_>) -> RouteSet {
        let mut set = RouteSet::default();
        match source {
            RouteSource::Services(services) => {
                let (lenders, bindings) = (BTreeMap::new(), BTreeMap::new());
                let borrower = MiddlewareBorrower::new(&lenders, &bindings, false);
                return self.routes_of(RouteSource::Borrowing(services, &borrower));
            }
            RouteSource::Borrowing(services, borrower) => {
                services.iter().for_each(|service| x_ports::read(service, &mut set));
                traefik::read(services, borrower, self, &mut set);
                for service in services {
                    x_ports::add_local_name(service, &mut set);
                }
            }
            RouteSource::Ingress(ingress) => kubernetes::read(ingress, self, &mut set),
        }
        set.limited()
    }
}
