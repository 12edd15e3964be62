//! The proxy's table and the state of the routes, as a pure function of the scheduler's records and of the
//! Ingresses of Kubernetes.

#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use revoada_certificates::CertificateWish;
use revoada_proxy as proxy;
use revoada_routes::{
    BackendPort, BackendProtocol, HttpRoute, Middleware, OwnerKind, PlannedPort, PlannedRoute, RouteAction, RouteHost,
    RouteOwner, RoutePath, RouteSet,
};
use revoada_scheduler::{
    Allocation, ClientStatus, IngressRecord, JobVersion, PortProtocol, RouteRecord, WorkId, WorkNode, WorkNodeStatus,
    WorkState,
};
use serde::{Deserialize, Serialize};

use crate::endpoints::{EndpointFinder, FormerRoute, ServiceEndpoints};
use crate::kubernetes::KubernetesRoutes;
use crate::settings::IngressSettings;
use crate::status::{IngressStatus, RouteProblem, RouteStatus};

/// Everything that a node needs to serve routes, and to describe them without a leader.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct IngressView {
    /// The table; none while the ingress is disabled.
    pub table: Option<proxy::ProxyTable>,
    /// The nodes that serve it.
    pub servers: BTreeSet<WorkId>,
    /// Those of them that are out of service.
    pub draining: BTreeSet<WorkId>,
    /// The allocations that wait until no ingress uses them.
    pub withdrawn: BTreeSet<WorkId>,
    /// The routes, without certificates and counters.
    pub status: IngressStatus,
    /// The host names that need certificates. Only the leader knows them.
    #[serde(skip)]
    pub hosts: BTreeMap<String, CertificateWish>,
}

impl IngressView {
    /// Returns the table of one node.
    pub fn table_of(&self, node: WorkId) -> Option<proxy::ProxyTable> {
        let table = self.table.as_ref().filter(|_| self.servers.contains(&node))?;
        Some(proxy::ProxyTable {
            draining: self.draining.contains(&node),
            ..table.clone()
        })
    }

    /// Makes the view of a state. `settings` are those of its record.
    pub fn of(state: &WorkState, kubernetes: &KubernetesRoutes, settings: Option<&IngressSettings>) -> Self {
        let withdrawn = state
            .all::<Allocation>()
            .filter(|one| one.ingress.withdrawn_ns.is_some());
        let Some((record, settings)) = state.ingress().zip(settings) else {
            return Self::default();
        };
        let servers = || state.all::<WorkNode>().filter(|node| node.trusted && !node.witness);
        let lost = state
            .all::<Allocation>()
            .filter(|one| one.state.status == ClientStatus::Lost);
        let web = if record.is_local {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let mut builder = ViewBuilder {
            state,
            record,
            finder: EndpointFinder::new(state),
            kubernetes,
            down_nodes: servers()
                .filter(|node| node.status == WorkNodeStatus::Down)
                .map(|node| &*node.name)
                .collect(),
            former_routes: RefCell::default(),
            table: proxy::ProxyTable {
                http: Some(SocketAddr::new(web, record.http_port)),
                https: Some(SocketAddr::new(web, record.https_port)),
                trusted_proxies: settings.trusted_ranges.clone(),
                proxy_protocol_from: settings.trusted_ranges.clone(),
                lost: lost.map(|one| one.id.to_string()).collect(),
                ..proxy::ProxyTable::default()
            },
            rows: Vec::new(),
        };
        // A cluster runs either Kubernetes or jobs.
        let plan = kubernetes.plan().unwrap_or_else(|| state.route_plan());
        let mut hosts = BTreeMap::<String, CertificateWish>::new();
        for planned @ PlannedRoute { owner, route } in &plan.http {
            builder.add_route(planned);
            if let (RouteHost::Name(name), true) = (&route.host, route.https) {
                let wish = hosts.entry(name.clone()).or_insert_with(|| CertificateWish {
                    namespace: owner.namespace.clone(),
                    secret: None,
                });
                wish.secret = wish.secret.take().or_else(|| route.tls_secret.clone());
            }
        }
        plan.ports.iter().for_each(|port| builder.add_port(port));
        let problem = |owner: &RouteOwner, message: &String| RouteProblem {
            namespace: owner.namespace.clone(),
            name: owner.name.clone(),
            message: message.clone(),
        };
        let notes = state.all::<RouteRecord>().flat_map(|record| {
            let notes = state
                .routes_asked_by(&record.owner)
                .into_iter()
                .flat_map(|routes| &routes.notes);
            notes.map(|note| problem(&record.owner, note))
        });
        let notes = notes.chain(kubernetes.notes().map(|(owner, note)| problem(owner, note)));
        let refusals = plan
            .refusals
            .iter()
            .map(|refusal| problem(&refusal.owner, &refusal.message));
        Self {
            table: Some(builder.table),
            servers: servers().map(|node| node.id).collect(),
            draining: servers()
                .filter(|node| node.cordoned || node.drain.is_some())
                .map(|node| node.id)
                .collect(),
            withdrawn: withdrawn.map(|one| one.id).collect(),
            status: IngressStatus {
                enabled: true,
                local: record.is_local,
                http_port: record.http_port,
                https_port: record.https_port,
                routes: builder.rows,
                problems: refusals.chain(notes).collect(),
                ..IngressStatus::default()
            },
            hosts,
        }
    }
}

struct ViewBuilder<'a> {
    state: &'a WorkState,
    record: &'a IngressRecord,
    finder: EndpointFinder<'a>,
    kubernetes: &'a KubernetesRoutes,
    down_nodes: BTreeSet<&'a str>,
    /// The routes of older versions that still have replicas, by the index that created each version.
    former_routes: RefCell<BTreeMap<(String, u64), RouteSet>>,
    table: proxy::ProxyTable,
    rows: Vec<RouteStatus>,
}

/// Returns the row of a route, without its replicas.
pub(crate) fn row_of(owner: &RouteOwner, service: &str, protocol: &str, host: &str, port: u16) -> RouteStatus {
    let name_if = |kind| {
        if owner.kind == kind {
            owner.name.clone()
        } else {
            String::new()
        }
    };
    RouteStatus {
        url: match (protocol, port) {
            ("http", 80) | ("https", 443) => format!("{protocol}://{host}"),
            _ => format!("{protocol}://{host}:{port}"),
        },
        protocol: protocol.to_owned(),
        host: host.to_owned(),
        port,
        namespace: owner.namespace.clone(),
        job: name_if(OwnerKind::Job),
        ingress: name_if(OwnerKind::Ingress),
        service: service.to_owned(),
        ..RouteStatus::default()
    }
}

/// Enters the replicas of a service into its row, and returns them.
fn counted(endpoints: ServiceEndpoints, row: &mut RouteStatus) -> Vec<proxy::Replica> {
    (row.replicas, row.ready) = (endpoints.wanted, (endpoints.ready.len() as u32).min(endpoints.wanted));
    if endpoints.ready.is_empty() {
        row.problem = Some(endpoints.obstacle.unwrap_or_else(|| "no replica is running".to_owned()));
    }
    endpoints.ready
}

impl ViewBuilder<'_> {
    /// Asks the routes of an older version. A replica keeps serving on its port while an update changes that.
    fn ask_former(&self, version: &JobVersion, ask: &dyn Fn(&RouteSet) -> FormerRoute) -> FormerRoute {
        let (mut known, key) = (
            self.former_routes.borrow_mut(),
            (version.job.id.clone(), version.indexes.create),
        );
        ask(known.entry(key).or_insert_with(|| self.state.routes_of(&version.job)))
    }

    fn add_route(&mut self, PlannedRoute { owner, route }: &PlannedRoute) {
        let (scheme, port) = if route.https {
            ("https", self.record.https_port)
        } else {
            ("http", self.record.http_port)
        };
        let mut row = row_of(owner, &route.service, scheme, route.host.name(), port);
        if route.path != RoutePath::all() {
            row.url += route.path.text();
        }
        let action = self.action(owner, route, &mut row).unwrap_or_else(|reason| {
            row.problem = Some(format!("answers 503: {reason}"));
            proxy::RouteAction::Unavailable
        });
        self.table.routes.push(proxy::HttpRoute {
            id: row.id(),
            host: (route.host != RouteHost::Any).then(|| row.host.clone()),
            path: match route.path.clone() {
                RoutePath::Prefix(text) => proxy::PathMatch::Prefix(text),
                RoutePath::Segments(text) => proxy::PathMatch::Segments(text),
                RoutePath::Exact(text) => proxy::PathMatch::Exact(text),
            },
            priority: 0,
            http: if route.http {
                proxy::PlainHttp::Serve
            } else {
                proxy::PlainHttp::Redirect
            },
            https: route.https,
            action,
        });
        // Routes that differ only in the kind of their paths share their counters.
        if self.rows.last().is_none_or(|last| last.id() != row.id()) {
            self.rows.push(row);
        }
    }

    /// Returns the action of a route, or the reason why it answers 503.
    fn action(
        &self,
        owner: &RouteOwner,
        route: &HttpRoute,
        row: &mut RouteStatus,
    ) -> Result<proxy::RouteAction, String> {
        let mut backend = proxy::Backend::default();
        match &route.action {
            RouteAction::Block(reason) | RouteAction::BlockHost(reason) => return Err(reason.clone()),
            // Without a middleware that answers, a request would wait for a replica.
            RouteAction::Answer if route.middlewares.is_empty() => return Err("it has no service".to_owned()),
            RouteAction::Answer => {}
            RouteAction::Forward(target) => {
                let in_former = |routes: &RouteSet| {
                    let same_path = routes.http.iter().filter(|old| old.path == route.path);
                    let ports = same_path.filter_map(|old| match &old.action {
                        RouteAction::Forward(to) if to.service == target.service => Some((&old.host, &to.port)),
                        _ => None,
                    });
                    let mut ports = ports.filter(|(host, _)| match host {
                        RouteHost::InDomain(name) | RouteHost::Local(name) => row.host.starts_with(name),
                        host => **host == route.host,
                    });
                    let newest = self.state.routes_asked_by(owner);
                    FormerRoute {
                        port: ports.next().map(|(_, port)| port.clone()),
                        was_protected: newest
                            .is_some_and(|newest| routes.protects_more_than(newest, &route.host, &target.service)),
                    }
                };
                let former = |version: &JobVersion| self.ask_former(version, &in_former);
                let of_kubernetes = self.kubernetes.endpoints(owner, target, &self.down_nodes);
                let endpoints = of_kubernetes.unwrap_or_else(|| {
                    self.finder
                        .of_route(owner, (&target.service, &target.port), PortProtocol::Tcp, &former)
                });
                let is_hopeless = endpoints.is_hopeless;
                backend.replicas = counted(endpoints, row);
                if is_hopeless {
                    return Err(row.problem.take().unwrap_or_default());
                }
                backend.protocol = match target.protocol {
                    BackendProtocol::Http => proxy::BackendProtocol::Http,
                    BackendProtocol::H2c => proxy::BackendProtocol::H2c,
                    BackendProtocol::Https => proxy::BackendProtocol::Https { verify_name: None },
                };
            }
        }
        let middlewares = route
            .middlewares
            .iter()
            .map(|middleware| self.middleware(owner, middleware.clone()));
        let middlewares = middlewares.collect::<Result<_, _>>()?;
        Ok(proxy::RouteAction::Forward { middlewares, backend })
    }

    fn middleware(&self, owner: &RouteOwner, middleware: Middleware) -> Result<proxy::Middleware, String> {
        Ok(match middleware {
            Middleware::RedirectScheme { https, port, permanent } => {
                proxy::Middleware::RedirectScheme { https, port, permanent }
            }
            Middleware::RedirectRegex {
                regex,
                replacement,
                permanent,
            } => proxy::Middleware::RedirectRegex {
                regex,
                replacement,
                permanent,
            },
            Middleware::Headers { request, response } => proxy::Middleware::Headers { request, response },
            Middleware::StripPrefix(prefixes) => proxy::Middleware::StripPrefix(prefixes),
            Middleware::AddPrefix(prefix) => proxy::Middleware::AddPrefix(prefix),
            Middleware::BasicAuth {
                users,
                realm,
                remove_header,
                user_header,
            } => proxy::Middleware::BasicAuth(proxy::BasicAuth {
                users,
                realm,
                remove_header,
                user_header,
            }),
            Middleware::AllowList(ranges) => {
                let ranges = ranges.iter().map(|range| range.parse::<proxy::IpRange>());
                proxy::Middleware::AllowList(ranges.collect::<Result<_, _>>().map_err(|error| error.to_string())?)
            }
            Middleware::ForwardAuth {
                server,
                request_headers,
                response_headers,
            } => {
                let replicas = match server.is_service().then(|| self.finder.of_auth_server(owner, &server)) {
                    Some(ServiceEndpoints {
                        is_hopeless: true,
                        obstacle,
                        ..
                    }) => {
                        return Err(format!(
                            "its forward authentication fails: {}",
                            obstacle.unwrap_or_default()
                        ));
                    }
                    Some(endpoints) => endpoints.ready,
                    None => vec![proxy::Replica {
                        id: server.host.clone(),
                        address: proxy::ReplicaAddress::Named {
                            host: server.host.clone(),
                            port: server.port,
                        },
                    }],
                };
                let verify_name = (!server.skips_verification).then_some(server.host);
                proxy::Middleware::ForwardAuth(proxy::ForwardAuth {
                    url: server.url,
                    backend: proxy::Backend {
                        replicas,
                        protocol: if server.https {
                            proxy::BackendProtocol::Https { verify_name }
                        } else {
                            proxy::BackendProtocol::Http
                        },
                        proxy_protocol: false,
                    },
                    request_headers,
                    response_headers,
                })
            }
        })
    }

    fn add_port(&mut self, PlannedPort { owner, port }: &PlannedPort) {
        let (number, protocol) = (
            port.published.number,
            if port.published.is_udp {
                PortProtocol::Udp
            } else {
                PortProtocol::Tcp
            },
        );
        let mut row = row_of(owner, &port.service, protocol.name(), "*", number);
        let in_former = |routes: &RouteSet| {
            let old = routes
                .ports
                .iter()
                .find(|old| (old.published, &old.service) == (port.published, &port.service));
            FormerRoute {
                port: old.map(|old| BackendPort::Number(old.target)),
                was_protected: false,
            }
        };
        let former = |version: &JobVersion| self.ask_former(version, &in_former);
        let endpoints = self.finder.of_route(
            owner,
            (&port.service, &BackendPort::Number(port.target)),
            protocol,
            &former,
        );
        // As with Docker, a published port is open on all addresses, also on a local cluster.
        let address = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), number);
        self.table.ports.push(proxy::PortRoute {
            id: row.id(),
            listen: if port.published.is_udp {
                proxy::ListenAddress::Udp(address)
            } else {
                proxy::ListenAddress::Tcp(address)
            },
            backend: proxy::Backend {
                replicas: counted(endpoints, &mut row),
                proxy_protocol: port.proxy_protocol,
                ..proxy::Backend::default()
            },
        });
        self.rows.push(row);
    }
}
