//! The decision between the routes of all jobs and Ingresses.
//!
//! Whoever asked first keeps a host, a path or a port. So each owner's [`RouteClaims`] remember since when it has asked for
//! each of them, and everything else is derived.

mod patterns;
mod precedence;
mod schemes;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::MATCHER_WITHHELD;
use crate::matcher::RouteMatcher;
use crate::middleware::Middleware;
use crate::route::{HttpRoute, HttpsSource, PortRoute, PublishedPort, RouteAction, RouteHost, RoutePath, RouteSet};
use crate::settings::RouteSettings;

/// The job or the Ingress that asks for routes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteOwner {
    /// Its namespace.
    pub namespace: String,
    /// Its kind.
    pub kind: OwnerKind,
    /// Its name.
    pub name: String,
}

/// The kind of a [`RouteOwner`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OwnerKind {
    /// A job.
    #[default]
    Job,
    /// A Kubernetes Ingress.
    Ingress,
}

impl fmt::Display for RouteOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.kind == OwnerKind::Job { "job" } else { "Ingress" };
        write!(f, "the {kind} {:?} in the namespace {:?}", self.name, self.namespace)
    }
}

/// What has to be remembered about an owner, beside the description of its routes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteClaims {
    /// The time since which it asks for each host, path and port, on any scale that only grows.
    pub since: BTreeMap<String, u64>,
    /// Those of its [`RouteSet::host_options`] that a user with host access has asked for.
    pub granted: BTreeSet<String>,
    /// Its routers without entry points and without `tls` also get HTTPS. Each deploy sets it, so no upgrade orders certificates.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub https_by_default: bool,
}

fn host_claim(route: &HttpRoute) -> String {
    match &route.host {
        RouteHost::InDomain(name) | RouteHost::Local(name) => format!("{name}."),
        host => host.name().to_owned(),
    }
}

fn path_claim(route: &HttpRoute) -> String {
    let exact = if matches!(route.path, RoutePath::Exact(_)) {
        "$"
    } else {
        ""
    };
    let conditions = route
        .matcher
        .as_ref()
        .map(|matcher| serde_json::json!(matcher.conditions).to_string());
    format!("{}{exact}{}", route.path.text(), conditions.unwrap_or_default())
}

impl RouteClaims {
    /// Follows a change of the owner's routes at the time `now`.
    pub fn follow(&mut self, routes: &RouteSet, now: u64) {
        let all = routes.http.iter().chain(routes.without_matchers.iter().flatten());
        let of_routes = all.flat_map(|route| [host_claim(route), host_claim(route) + &path_claim(route)]);
        let claims = of_routes.chain(routes.ports.iter().map(|port| port.published.to_string()));
        let former = std::mem::take(&mut self.since);
        for claim in claims {
            let since = former.get(&claim).copied().unwrap_or(now);
            self.since.insert(claim, since);
        }
    }

    fn since(&self, claim: &str) -> u64 {
        self.since.get(claim).copied().unwrap_or(u64::MAX)
    }
}

/// An owner with its routes.
#[derive(Debug, Clone, Copy)]
pub struct RouteClaimant<'a> {
    /// The owner.
    pub owner: &'a RouteOwner,
    /// Its routes.
    pub routes: &'a RouteSet,
    /// Its claims.
    pub claims: &'a RouteClaims,
}

/// The facts about a cluster on which its routes depend.
#[derive(Debug, Clone, Default)]
pub struct RouteRules {
    /// The end of the host names of services that name none.
    pub domain: String,
    /// All nodes are on the user's machine, so names below `localhost` reach them.
    pub is_local: bool,
    /// The ports that no service may publish, each with the end of a sentence that says why.
    pub reserved_ports: BTreeMap<PublishedPort, String>,
    /// What its administrator has declared.
    pub settings: RouteSettings,
    /// Its upgrade is not finished.
    pub is_upgrading: bool,
}

/// An HTTP route that the ingress serves. Its host is a complete name, or any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedRoute {
    /// Its owner.
    pub owner: RouteOwner,
    /// The route.
    pub route: HttpRoute,
}

/// A port that the ingress opens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedPort {
    /// Its owner.
    pub owner: RouteOwner,
    /// The port.
    pub port: PortRoute,
}

/// A route or a port that is not served.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouteRefusal {
    /// Its owner.
    pub owner: RouteOwner,
    /// Its place, and the reason.
    pub message: String,
}

/// The routes of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoutePlan {
    /// The HTTP routes, by host. Among those of a host that have no matcher, the longest matching path wins.
    pub http: Vec<PlannedRoute>,
    /// The ports, by number.
    pub ports: Vec<PlannedPort>,
    /// What is left out.
    pub refusals: BTreeSet<RouteRefusal>,
}

/// A route that asks for its host and path.
struct RouteCandidate<'a> {
    claimant: RouteClaimant<'a>,
    route: &'a HttpRoute,
    host: String,
    /// The reason why its owner's matchers may not be used.
    withheld: Option<String>,
}

fn needs_host_access(option: &str) -> String {
    format!("the {option} needs host access; a user with that permission has to deploy the job again")
}

/// Decides which routes and ports the ingress serves.
pub fn plan_routes(claimants: &[RouteClaimant<'_>], rules: &RouteRules) -> RoutePlan {
    let (mut plan, mut candidates) = (RoutePlan::default(), Vec::new());
    for claimant in claimants {
        for mistake in &claimant.routes.mistakes {
            plan.refuse(claimant.owner, mistake.clone());
        }
        let mut options = claimant
            .routes
            .http
            .iter()
            .flat_map(|route| &route.matcher)
            .flat_map(RouteMatcher::host_options);
        let ungranted = options.find(|option| !claimant.claims.granted.contains(option));
        let ungranted = ungranted.map(|option| needs_host_access(&option));
        let withheld = rules
            .is_upgrading
            .then(|| upgrade::NOT_FINISHED.to_owned())
            .or(ungranted);
        if let Some(reason) = withheld.clone().filter(|_| !rules.is_upgrading) {
            plan.refuse(claimant.owner, reason);
        }
        let substitutes = claimant.routes.without_matchers.as_ref().filter(|_| withheld.is_some());
        for route in substitutes.unwrap_or(&claimant.routes.http) {
            candidates.extend(
                route
                    .host
                    .complete(&rules.domain, rules.is_local)
                    .map(|host| RouteCandidate {
                        claimant: *claimant,
                        route,
                        host,
                        withheld: substitutes.and(withheld.clone()),
                    }),
            );
        }
    }
    let owned = plan.assign_hosts(candidates);
    let mut hosts = plan.assign_paths(owned, rules);
    patterns::spread(&mut hosts);
    let tls_hosts = schemes::TlsHosts::of(claimants);
    for mut routes in hosts.into_values() {
        schemes::add_https(&mut routes, &tls_hosts);
        precedence::settle(&mut routes);
        routes.sort_by(|one, other| one.route.path.text().cmp(other.route.path.text()));
        plan.http.append(&mut routes);
    }
    plan.assign_ports(claimants, rules);
    plan
}

impl RouteCandidate<'_> {
    /// Returns its rank for a claim. A name that the cluster has added yields to every name that a user has written.
    fn rank(&self, claim: &str) -> (bool, u64) {
        (
            matches!(self.route.host, RouteHost::Local(_)),
            self.claimant.claims.since(claim),
        )
    }

    /// Returns the reason why a middleware may not ask its server.
    fn lacking_permission(&self, middleware: &Middleware, settings: &RouteSettings) -> Option<String> {
        let RouteClaimant { owner, claims, .. } = self.claimant;
        let option = middleware
            .host_option()
            .filter(|option| !claims.granted.contains(option))?;
        let (OwnerKind::Ingress, Middleware::ForwardAuth { server, .. }) = (owner.kind, middleware) else {
            return Some(needs_host_access(&option));
        };
        let service = server.kubernetes_service(&owner.namespace);
        let is_own = service.is_some_and(|(namespace, _)| namespace == owner.namespace);
        (!is_own && !settings.auth_servers.contains(&server.address())).then(|| {
            format!(
                "the {option} is outside its namespace; an administrator can allow that server with \
                 `revoada ingress enable --auth-server {}`",
                server.address()
            )
        })
    }

    /// Returns its route as the ingress may serve it.
    fn planned(&self, rules: &RouteRules) -> PlannedRoute {
        let mut route = self.route.clone();
        let lacking = || (route.middlewares.iter()).find_map(|step| self.lacking_permission(step, &rules.settings));
        let unfinished = || upgrade::obstacle(&route).filter(|_| rules.is_upgrading);
        match (&route.action, &self.withheld) {
            (RouteAction::BlockHost(reason), Some(withheld)) if reason.ends_with(MATCHER_WITHHELD) => {
                route.action = RouteAction::BlockHost(withheld.clone());
            }
            (RouteAction::Block(_) | RouteAction::BlockHost(_), _) => {}
            _ => {
                if let Some(reason) = lacking().or_else(unfinished) {
                    route.action = RouteAction::Block(reason);
                }
            }
        }
        if route.https_source == HttpsSource::Default && !self.claimant.claims.https_by_default {
            route.https_source = HttpsSource::Written;
        }
        if route.host != RouteHost::Any {
            route.host = RouteHost::Name(self.host.clone());
        }
        let owner = self.claimant.owner.clone();
        PlannedRoute { owner, route }
    }
}

impl RoutePlan {
    fn refuse(&mut self, owner: &RouteOwner, message: String) {
        let owner = owner.clone();
        self.refusals.insert(RouteRefusal { owner, message });
    }

    fn refuse_route(&mut self, candidate: &RouteCandidate<'_>, reason: &str) {
        if !matches!(candidate.route.host, RouteHost::Local(_)) {
            self.refuse(candidate.claimant.owner, format!("{}: {reason}", candidate.route.place));
        }
    }

    /// Returns the routes whose namespace owns their host. A wildcard and the names that it matches count as one host. A pattern
    /// owns none.
    fn assign_hosts<'a>(&mut self, mut candidates: Vec<RouteCandidate<'a>>) -> Vec<RouteCandidate<'a>> {
        candidates.sort_by_cached_key(|candidate| candidate.rank(&host_claim(candidate.route)));
        let mut owners: BTreeMap<String, &RouteOwner> = BTreeMap::new();
        // The owners of the names that each wildcard would match, one for each namespace.
        let mut matched: BTreeMap<String, BTreeMap<&str, &RouteOwner>> = BTreeMap::new();
        candidates.retain(|candidate| {
            let (owner, host) = (candidate.claimant.owner, &candidate.host);
            if candidate.route.host == RouteHost::Any && candidate.route.has_host_pattern() {
                return true;
            }
            let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
            let direct = [Some(host), wildcard.as_ref()]
                .into_iter()
                .filter_map(|name| owners.get(name?));
            let rivals = direct.chain(matched.get(host).into_iter().flat_map(BTreeMap::values));
            let rival = rivals.copied().find(|rival| rival.namespace != owner.namespace);
            if let Some(rival) = rival {
                let reason = format!("the host {host} is used by {rival}, and a host name belongs to one namespace");
                self.refuse_route(candidate, &reason);
                return false;
            }
            owners.entry(host.clone()).or_insert(owner);
            if let Some(wildcard) = wildcard {
                matched.entry(wildcard).or_default().insert(&owner.namespace, owner);
            }
            true
        });
        candidates
    }

    /// Returns the routes of each host whose owner has asked for their paths first.
    fn assign_paths(
        &mut self,
        mut candidates: Vec<RouteCandidate<'_>>,
        rules: &RouteRules,
    ) -> BTreeMap<String, Vec<PlannedRoute>> {
        candidates.sort_by_cached_key(|one| one.rank(&(host_claim(one.route) + &path_claim(one.route))));
        let mut owners: BTreeMap<(String, String), &RouteOwner> = BTreeMap::new();
        let mut hosts: BTreeMap<String, Vec<PlannedRoute>> = BTreeMap::new();
        for candidate in candidates {
            let (owner, route) = (candidate.claimant.owner, candidate.route);
            if !matches!(route.action, RouteAction::BlockHost(_)) && !route.has_host_pattern() {
                let first = *owners
                    .entry((candidate.host.clone(), path_claim(route)))
                    .or_insert(owner);
                if first != owner {
                    let reason = format!("{}{} is a route of {first} already", candidate.host, route.path.text());
                    self.refuse_route(&candidate, &reason);
                    continue;
                }
            }
            let planned = candidate.planned(rules);
            hosts.entry(candidate.host).or_default().push(planned);
        }
        hosts
    }

    fn assign_ports(&mut self, claimants: &[RouteClaimant<'_>], rules: &RouteRules) {
        let all = claimants
            .iter()
            .flat_map(|one| one.routes.ports.iter().map(move |port| (one, port)));
        let mut all: Vec<_> = all.collect();
        all.sort_by_cached_key(|(claimant, port)| claimant.claims.since(&port.published.to_string()));
        let mut open: BTreeMap<PublishedPort, PlannedPort> = BTreeMap::new();
        for (RouteClaimant { owner, claims, .. }, port) in all {
            let (published, withheld) = (
                port.published,
                port.host_option().filter(|it| !claims.granted.contains(it)),
            );
            let reason = match (rules.reserved_ports.get(&published), open.get(&published), withheld) {
                (Some(reason), ..) => format!("the port {published} {reason}"),
                (_, Some(first), _) if first.owner != **owner => {
                    format!("the port {published} is published by {}", first.owner)
                }
                (_, Some(first), _) if (&first.port.service, first.port.target) == (&port.service, port.target) => {
                    continue;
                }
                (_, Some(first), _) => format!("the port {published} is published by {} already", first.port.place),
                (.., Some(option)) => needs_host_access(&option),
                (None, None, None) => {
                    let (owner, port) = ((*owner).clone(), port.clone());
                    open.insert(published, PlannedPort { owner, port });
                    continue;
                }
            };
            self.refuse(owner, format!("{}: {reason}", port.place));
        }
        self.ports = open.into_values().collect();
    }
}
