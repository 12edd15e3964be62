//! Traefik's labels of versions 2 and 3, which Nomad's services have as tags.
//!
//! A router belongs to the service that has its labels. It may use the middlewares and the `traefik.http.services` of every
//! service of its job.

pub(crate) mod file;
mod headers;
mod middlewares;
mod options;
mod rule;
pub(crate) mod shared;
mod template;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::options::boolean;
use self::options::{LabelOptions, Unusable};
use self::rule::RuleError;
use self::shared::{JobMiddlewares, MiddlewareBorrower};
use crate::middleware::Middleware;
use crate::route::{
    BackendPort, BackendProtocol, HttpRoute, HttpsSource, RouteAction, RouteBackend, RouteHost, RoutePath, RouteSet,
};
use crate::{MATCHER_WITHHELD, RouteReading, RoutedService, is_traefik_label};

/// Labels that only tell Traefik how to find a container, or what to call it.
const HARMLESS_LABELS: [&str; 13] = [
    "enable",
    "backend",
    "port",
    "docker.allownonrunning",
    "docker.network",
    "docker.lbswarm",
    "swarm.network",
    "swarm.lbswarm",
    "constraint-label",
    "constraint-label-stack",
    "tags",
    "nomad.canary",
    "consulcatalog.canary",
];
/// The providers that read labels. A name may end in one of them, as in `auth@docker`.
const LABEL_PROVIDERS: [&str; 4] = ["@docker", "@swarm", "@nomad", "@consulcatalog"];

/// The labels of one service, sorted by their subjects.
struct ServiceLabels<'a> {
    service: &'a RoutedService,
    routers: BTreeMap<String, LabelOptions>,
    backends: BTreeMap<String, LabelOptions>,
    middlewares: BTreeMap<String, LabelOptions>,
    /// A label that belongs to none of those. It may have been meant for any of the routers.
    stray: Option<Unusable>,
}

impl<'a> ServiceLabels<'a> {
    /// Returns none for a service without such labels, or with `traefik.enable=false`.
    fn read(service: &'a RoutedService, set: &mut RouteSet) -> Option<Self> {
        let mut labels = Self {
            service,
            routers: BTreeMap::new(),
            backends: BTreeMap::new(),
            middlewares: BTreeMap::new(),
            stray: None,
        };
        let (mut has_any, mut has_streams) = (false, false);
        for (written, value) in service.labels.iter().filter(|(key, _)| is_traefik_label(key)) {
            let key = written["traefik.".len()..].to_ascii_lowercase();
            let stray = |problem: &str| Some(Unusable(format!("the label {written:.200} {problem}")));
            has_any = true;
            let (subject, name, option) = match key.splitn(4, '.').collect::<Vec<_>>()[..] {
                ["enable"] if boolean(value) == Some(false) => return None,
                ["enable"] if boolean(value).is_none() => {
                    labels.stray = stray("has to be true or false");
                    continue;
                }
                ["http", "routers", name, option] => (&mut labels.routers, name, option),
                ["http", "services", name, option] => (&mut labels.backends, name, option),
                ["http", "middlewares", name, option] => (&mut labels.middlewares, name, option),
                ["tcp" | "udp", ..] => {
                    has_streams = true;
                    continue;
                }
                _ if HARMLESS_LABELS.contains(&&*key) => continue,
                _ => {
                    labels.stray = stray("is not known");
                    continue;
                }
            };
            let options = subject.entry(name.to_owned()).or_default();
            options.prefix = written[..written.len() - option.len()].to_ascii_lowercase();
            if options.values.insert(option.to_owned(), value.clone()).is_some() {
                labels.stray = stray("is set twice");
            }
        }
        let mut note = |text: &str| set.notes.push(format!("{}: {text}", service.place));
        if has_streams {
            note("Traefik's TCP and UDP routers lead to no route; publish the port instead, as in 5432:5432/tcp");
        } else if let (true, Some(Unusable(stray))) = (labels.routers.is_empty(), &labels.stray) {
            note(&format!("there is no route: {stray}"));
        } else if has_any && labels.routers.is_empty() && labels.middlewares.is_empty() && service.ports.is_empty() {
            note("there is no route without a label traefik.http.routers.NAME.rule");
        }
        has_any.then_some(labels)
    }
}

/// Returns a name without its provider. Other providers, such as `@file`, are in Traefik's own configuration.
fn own_name(reference: &str, kind: &str) -> Result<String, Unusable> {
    let name = reference.trim().to_ascii_lowercase();
    let bare = LABEL_PROVIDERS.iter().find_map(|provider| name.strip_suffix(provider));
    match bare.unwrap_or(&name) {
        foreign if foreign.contains('@') => Err(Unusable(format!(
            "the {kind} {reference:.100} is not known: only those that labels define can be used"
        ))),
        own => Ok(own.to_owned()),
    }
}

/// Returns the server that the labels of a `traefik.http.services` describe.
fn backend(service: &RoutedService, mut options: LabelOptions) -> Result<RouteBackend, Unusable> {
    let port = options.parsed("loadbalancer.server.port", "a port", |text| {
        // In Nomad's tags.
        let label = text
            .strip_prefix("${NOMAD_PORT_")
            .or(text.strip_prefix("${NOMAD_HOST_PORT_"));
        match label.and_then(|label| label.strip_suffix('}')) {
            Some(label) => Some(BackendPort::Name(label.to_owned())),
            None => text.parse().ok().filter(|port| *port > 0).map(BackendPort::Number),
        }
    })?;
    let protocol = options.parsed("loadbalancer.server.scheme", "http, h2c or https", |text| match text {
        "http" => Some(BackendProtocol::Http),
        "h2c" => Some(BackendProtocol::H2c),
        "https" => Some(BackendProtocol::Https),
        _ => None,
    })?;
    options.parsed("loadbalancer.passhostheader", "true", |text| {
        boolean(text).filter(|passes| *passes)
    })?;
    // The ingress buffers nothing.
    options.text("loadbalancer.responseforwarding.flushinterval");
    options.finish()?;
    let port = match (port, &service.declared_ports[..]) {
        (Some(port), _) => port,
        (None, []) => BackendPort::Only,
        (None, [only]) => only.clone(),
        (None, several) => return Err(Unusable(several_ports(several))),
    };
    Ok(RouteBackend {
        service: service.name.clone(),
        port,
        protocol: protocol.unwrap_or_default(),
    })
}

/// Explains that a route names no port, and its container has these.
pub fn several_ports(ports: &[BackendPort]) -> String {
    let names = ports.iter().take(16).filter_map(|port| match port {
        BackendPort::Number(number) => Some(number.to_string()),
        BackendPort::Name(name) => Some(name.clone()),
        BackendPort::Only => None,
    });
    format!(
        "it names no port, and the container has the ports {}; choose one with the label \
         traefik.http.services.NAME.loadbalancer.server.port",
        names.collect::<Vec<_>>().join(", ")
    )
}

/// Reads the routers of one service.
struct RouterReader<'a> {
    own: &'a ServiceLabels<'a>,
    all: &'a [ServiceLabels<'a>],
    middlewares: &'a JobMiddlewares<'a>,
    reading: RouteReading<'a>,
}

impl RouterReader<'_> {
    /// Completes a route with everything but the rule. It sets the schemes first, because a route that is blocked needs them.
    fn complete(&self, route: &mut HttpRoute, options: &mut LabelOptions) -> Result<(), Unusable> {
        (route.http, route.https) = (true, true);
        let entry_points = options.list("entrypoints");
        let schemes = self
            .reading
            .settings
            .schemes_of(entry_points.iter().map(String::as_str));
        let (http, https) = schemes.map_err(Unusable)?;
        let has_tls_options = options.values.keys().any(|key| key.starts_with("tls."));
        if entry_points.is_empty() && !has_tls_options && !options.values.contains_key("tls") {
            route.https_source = HttpsSource::Default;
        }
        let has_tls = options.flag("tls")? || has_tls_options;
        (route.http, route.https) = (!has_tls && (http || !https), has_tls || https);
        // The cluster chooses the CA, and orders a certificate for each host.
        drop((options.text("tls.certresolver"), options.below("tls.domains[")));
        drop((options.text("rulesyntax"), options.below("observability.")));
        options.parsed("tls.options", "default", |name| (name == "default").then_some(()))?;
        let priority: Option<i64> = options.parsed("priority", "a number", |text| text.parse().ok())?;
        route.priority = priority.filter(|priority| *priority != 0).or(route.priority);
        let (names, service) = (options.list("middlewares"), options.text("service"));
        options.finish()?;
        self.own.stray.clone().map_or(Ok(()), Err)?;
        let (steps, action) = (self.middlewares.steps(names)?, self.action(service.as_deref()));
        // A router that redirects all its requests needs no server.
        let is_redirect = |step: &Middleware| matches!(step, Middleware::RedirectScheme { https: true, .. });
        let only_redirects = !route.https && steps.iter().any(is_redirect);
        route.action = if only_redirects {
            action.unwrap_or(RouteAction::Answer)
        } else {
            action?
        };
        route.middlewares = steps.into();
        Ok(())
    }

    fn action(&self, service: Option<&str>) -> Result<RouteAction, Unusable> {
        let (labels, options) = match (service, self.own.backends.len()) {
            (Some("noop@internal"), _) => return Ok(RouteAction::Answer),
            (Some(reference), _) => {
                let name = own_name(reference, "service")?;
                let mut candidates = std::iter::once(self.own).chain(self.all);
                let found = candidates.find_map(|labels| Some((labels, labels.backends.get(&name)?.clone())));
                found.ok_or_else(|| {
                    Unusable(format!(
                        "no label traefik.http.services.{name:.100} defines its service"
                    ))
                })?
            }
            (None, 0 | 1) => (self.own, self.own.backends.values().next().cloned().unwrap_or_default()),
            (None, _) => {
                return Err(Unusable(
                    "its labels define several services, and it names none".to_owned(),
                ));
            }
        };
        backend(labels.service, options).map(RouteAction::Forward)
    }

    fn read(&self, name: &str, mut options: LabelOptions, set: &mut RouteSet) {
        let (service, written) = (self.own.service, options.text("rule"));
        let place = format!("{}: router {name:.100}", service.place);
        let mut route = HttpRoute::new(&place, &service.name, RouteHost::Any, RouteAction::Answer);
        let parsed = written
            .as_deref()
            .map_or(Err(RuleError::Unreadable("it is missing".to_owned())), rule::parse);
        let written = written.unwrap_or_default();
        route.priority = written.len().try_into().ok();
        if let Err(Unusable(reason)) = self.complete(&mut route, &mut options) {
            route.action = RouteAction::Block(reason);
        }
        let reason = match parsed {
            Ok(alternatives)
                if !self.reading.allows_matchers && alternatives.iter().any(|one| one.matcher.is_some()) =>
            {
                MATCHER_WITHHELD.to_owned()
            }
            Ok(alternatives) => {
                return set.http.extend(alternatives.into_iter().map(|alternative| HttpRoute {
                    host: alternative.host.map_or(RouteHost::Any, RouteHost::Name),
                    path: alternative.path.unwrap_or_else(RoutePath::all),
                    matcher: alternative.matcher,
                    ..route.clone()
                }));
            }
            Err(RuleError::Host(error)) => {
                set.mistakes
                    .push(format!("{}: the label {}rule: {error}", service.place, options.prefix));
                error.to_string()
            }
            Err(RuleError::Unreadable(reason)) => reason,
        };
        route.action = RouteAction::BlockHost(format!("the rule cannot be read: {reason}"));
        let hosts = rule::mentioned_hosts(&written).into_iter().map(RouteHost::Name);
        let mut hosts: BTreeSet<RouteHost> = hosts.collect();
        if hosts.is_empty() || rule::may_match_other_hosts(&written) {
            hosts.insert(RouteHost::Any);
        }
        set.http
            .extend(hosts.into_iter().map(|host| HttpRoute { host, ..route.clone() }));
    }
}

/// Adds the routes of all routers. The set has the routes of `x-ports` already.
pub(crate) fn read(
    services: &[RoutedService],
    borrower: &MiddlewareBorrower<'_>,
    reading: RouteReading<'_>,
    set: &mut RouteSet,
) {
    let all: Vec<_> = services
        .iter()
        .filter_map(|service| ServiceLabels::read(service, set))
        .collect();
    let (all, middlewares) = (&all[..], &JobMiddlewares::read(&all, borrower));
    for own in all {
        for (name, options) in &own.routers {
            if !set.is_full() {
                let reader = RouterReader {
                    own,
                    all,
                    middlewares,
                    reading,
                };
                reader.read(name, options.clone(), set);
            }
        }
    }
    spread_hostless_routes(set);
    spread_guarded_wildcards(set);
}

/// Copies each route without a host to the hosts of its job, where Traefik would match it too. A rule that is unreadable and
/// may match any host blocks only the hosts of its own service. The plan spreads patterns of hosts, because it knows all hosts.
fn spread_hostless_routes(set: &mut RouteSet) {
    let (hostless, named): (Vec<_>, Vec<_>) = set.http.drain(..).partition(|route| route.host == RouteHost::Any);
    set.http.clone_from(&named);
    for route in hostless {
        if set.is_full() {
            return;
        }
        if route.has_host_pattern() {
            set.http.push(route);
            continue;
        }
        let is_unreadable = matches!(route.action, RouteAction::BlockHost(_));
        let affected = named
            .iter()
            .filter(|other| !is_unreadable || other.service == route.service);
        let mut hosts: BTreeSet<&RouteHost> = affected.map(|other| &other.host).collect();
        if let (true, Some(reason)) = (is_unreadable && hosts.is_empty(), route.blocked()) {
            set.notes.push(format!("{}: there is no route: {reason}", route.place));
        }
        for own in named.iter().filter(|other| is_unreadable && other.place == route.place) {
            hosts.remove(&own.host);
        }
        let hosts = hosts
            .into_iter()
            .cloned()
            .chain((!is_unreadable).then_some(RouteHost::Any));
        set.http.extend(hosts.map(|host| HttpRoute { host, ..route.clone() }));
    }
}

/// Copies each route that protects a wildcard to the names of its job that the wildcard matches. The ingress looks only at the
/// routes of the most specific host.
fn spread_guarded_wildcards(set: &mut RouteSet) {
    let names: BTreeSet<RouteHost> = set.http.iter().map(|route| route.host.clone()).collect();
    let is_guarded_wildcard = |route: &&HttpRoute| route.host.name().starts_with("*.") && route.is_guarded();
    for route in set.http.iter().filter(is_guarded_wildcard).cloned().collect::<Vec<_>>() {
        let parent = |host: &RouteHost| host.name().split_once('.').map(|(_, parent)| parent.to_owned());
        let matched = names
            .iter()
            .filter(|host| **host != route.host && parent(host) == parent(&route.host));
        if !set.is_full() {
            set.http
                .extend(matched.cloned().map(|host| HttpRoute { host, ..route.clone() }));
        }
    }
}
