//! Kubernetes' Ingress.

mod nginx;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;

use self::nginx::NginxOptions;
use crate::host::parse_host;
use crate::matcher::{RequestTest, RouteCondition, RouteMatcher};
use crate::route::{
    BackendPort, HttpRoute, HttpsSource, RouteAction, RouteBackend, RouteHost, RoutePath, RouteSet, rank_of,
};
use crate::{MATCHER_WITHHELD, RouteReading};

/// The start of the paths at which a CA asks for its challenges, over plain HTTP (RFC 8555, section 8.3).
const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// The domains, with their subdomains, of annotations in which tools keep their books.
const BOOKKEEPING_DOMAINS: [&str; 9] = [
    "kubectl.kubernetes.io",
    "config.kubernetes.io",
    "helm.sh",
    "argoproj.io",
    "fluxcd.io",
    "cert-manager.io",
    "certmanager.k8s.io",
    "external-dns.alpha.kubernetes.io",
    "external-dns.kubernetes.io",
];
/// Further annotations that change nothing about a request.
const HARMLESS_ANNOTATIONS: [&str; 4] = [
    "kubernetes.io/tls-acme",
    "kubernetes.io/change-cause",
    "kubernetes.io/description",
    "ingressclass.kubernetes.io/is-default-class",
];

/// The classes that mean a cluster's ordinary ingress. Any other, such as `nginx-internal`, may be one for a private network.
const CLASSES: [&str; 3] = ["revoada", "traefik", "nginx"];

fn is_bookkeeping(key: &str) -> bool {
    let domain = key.split_once('/').map_or("", |(domain, _)| domain);
    let is_within = |known: &&str| {
        let before = domain.strip_suffix(known);
        before.is_some_and(|before| before.is_empty() || before.ends_with('.'))
    };
    HARMLESS_ANNOTATIONS.contains(&key) || BOOKKEEPING_DOMAINS.iter().any(is_within)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the reason to block a route if a part of it has another key than these, or is no object.
fn unknown_key(part: &Value, place: &str, known: &[&str]) -> Option<String> {
    let Some(fields) = part.as_object() else {
        return (!part.is_null()).then(|| format!("{place} has to be a mapping"));
    };
    let (key, _) = fields
        .iter()
        .find(|(key, value)| !known.contains(&key.as_str()) && !value.is_null())?;
    Some(format!("the key {place}.{key:.100} is not known"))
}

/// What holds for all routes of an Ingress.
#[derive(Default)]
struct IngressOptions {
    blocked: Option<String>,
    has_tls: bool,
    /// Its entry points have a route with TLS also serve plain HTTP.
    keeps_http: bool,
    /// Its entry points are all for plain HTTP, which it keeps if another Ingress gives its host TLS.
    is_only_http: bool,
    nginx: NginxOptions,
}

fn unknown_annotation(key: &str) -> String {
    format!("the annotation {key:.200} is not known, or not with this value")
}

impl IngressOptions {
    fn read(ingress: &Value, reading: RouteReading<'_>) -> Self {
        let (mut options, spec) = (Self::default(), &ingress["spec"]);
        for (key, value) in ingress["metadata"]["annotations"].as_object().into_iter().flatten() {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            if let Err(reason) = options.take(key, &text, reading) {
                options.blocked.get_or_insert(reason);
            }
        }
        let of_tls =
            || (items(&spec["tls"]).iter()).find_map(|tls| unknown_key(tls, "spec.tls", &["hosts", "secretName"]));
        let of_spec = unknown_key(spec, "spec", &["ingressClassName", "defaultBackend", "tls", "rules"]);
        let class = spec["ingressClassName"]
            .as_str()
            .filter(|class| !CLASSES.contains(class));
        let of_class = class.map(|class| format!("the class {class:.100} is not known; use revoada, or leave it out"));
        options.blocked = options.blocked.or(of_class).or(of_spec).or_else(of_tls);
        options
    }

    /// Takes an annotation. Returns the reason to block the routes unless the ingress does what it asks for.
    fn take(&mut self, key: &str, value: &str, reading: RouteReading<'_>) -> Result<(), String> {
        if let Some(name) = key.strip_prefix(nginx::PREFIX) {
            return self
                .nginx
                .take(name, value.trim())
                .ok_or_else(|| unknown_annotation(key));
        }
        match (key.strip_prefix("traefik.ingress.kubernetes.io/router."), value) {
            _ if is_bookkeeping(key) => {}
            (_, class) if key == "kubernetes.io/ingress.class" && CLASSES.contains(&class) => {}
            (Some("entrypoints"), names) => {
                let schemes = reading.settings.schemes_of(names.split(',').map(str::trim));
                let (http, https) = schemes.map_err(|reason| format!("the annotation {key}: {reason}"))?;
                (self.keeps_http, self.has_tls) = (http && https, self.has_tls || https);
                self.is_only_http = !https;
            }
            (Some("tls"), "true") | (Some("tls.certresolver"), _) => self.has_tls = true,
            _ => return Err(unknown_annotation(key)),
        }
        Ok(())
    }

    /// Makes the route of a backend for all paths of a host.
    fn route(&self, spec: &Value, place: &str, host: &RouteHost, backend: &Value) -> HttpRoute {
        let wildcard = host.name().split_once('.').map(|(_, parent)| format!("*.{parent}"));
        let names_host = |name: &Value| {
            let name = name.as_str().unwrap_or_default().to_ascii_lowercase();
            name == host.name() || Some(name) == wildcard
        };
        let covers = |tls: &&Value| items(&tls["hosts"]).is_empty() || items(&tls["hosts"]).iter().any(names_host);
        let tls = items(&spec["tls"]).iter().find(covers);
        let https = (tls.is_some() || self.has_tls || self.nginx.forces_tls) && *host != RouteHost::Any;
        let service = backend["service"]["name"].as_str().unwrap_or_default();
        let (action, middlewares) = match (&self.blocked, self.nginx.middlewares(host)) {
            (None, Ok(middlewares)) => (self.action(place, backend), middlewares),
            (Some(reason), _) => (RouteAction::Block(reason.clone()), Vec::new()),
            (None, Err(reason)) => (RouteAction::Block(reason), Vec::new()),
        };
        let keeps_http = (self.keeps_http || self.nginx.keeps_http) && !self.nginx.forces_tls;
        HttpRoute {
            http: !https || keeps_http,
            https,
            https_source: match https {
                true => HttpsSource::Written,
                false => HttpsSource::OtherIngress {
                    keeps_http: keeps_http || self.is_only_http,
                },
            },
            tls_secret: tls.and_then(secret_of),
            middlewares: middlewares.into(),
            ..HttpRoute::new(place, service, host.clone(), action)
        }
    }

    /// Narrows a route to an item of `http.paths`. Returns the reason why its paths are not known.
    fn narrow(&self, route: &mut HttpRoute, item: &Value, reading: RouteReading<'_>) -> Result<(), String> {
        let text = match &item["path"] {
            Value::Null => "/",
            path => path
                .as_str()
                .map_or("?", |text| if text.is_empty() { "/" } else { text }),
        };
        let is_regex = self.nginx.has_regexes(text) && text.starts_with('/');
        let path = match (item["pathType"].as_str(), text.trim_end_matches('/')) {
            (Some("Exact"), _) => RoutePath::Exact(text.to_owned()),
            (Some("Prefix"), "") => RoutePath::all(),
            (Some("Prefix"), segments) if !is_regex => RoutePath::Segments(segments.to_owned()),
            (Some("Prefix" | "ImplementationSpecific") | None, _) => RoutePath::Prefix(text.to_owned()),
            (Some(other), _) => return Err(format!("the pathType {other:.64} is not known")),
        };
        if RoutePath::is_plain(text) {
            route.path = path;
        } else if !is_regex {
            return Err(format!("{:?} is not a plain path", format!("{text:.64}")));
        } else if !reading.allows_matchers {
            return Err(MATCHER_WITHHELD.to_owned());
        } else {
            let test = RequestTest::of_path_regex(format!("(?i)^{text}"))?;
            route.priority = Some(rank_of(&route.host, text));
            route.matcher = Some(RouteMatcher {
                conditions: vec![RouteCondition { test, negated: false }],
                ..RouteMatcher::default()
            });
        }
        if let Some(rewrite) = self.nginx.rewrite(text)?.filter(|_| route.blocked().is_none()) {
            route.middlewares = Arc::from_iter(route.middlewares.iter().cloned().chain(rewrite));
        }
        // As in ingress-nginx. The CA comes before there is a certificate.
        if text.starts_with(CHALLENGE_PATH) {
            route.http = true;
            if let HttpsSource::OtherIngress { keeps_http } = &mut route.https_source {
                *keeps_http = true;
            }
        }
        Ok(())
    }

    fn action(&self, place: &str, backend: &Value) -> RouteAction {
        let (service, port) = (&backend["service"], &backend["service"]["port"]);
        let unknown = unknown_key(backend, place, &["service"])
            .or_else(|| unknown_key(service, place, &["name", "port"]))
            .or_else(|| unknown_key(port, place, &["name", "number"]));
        let number = port["number"].as_u64().and_then(|number| u16::try_from(number).ok());
        let name = || Some(BackendPort::Name(port["name"].as_str()?.to_owned()));
        match (
            unknown,
            service["name"].as_str(),
            number.map(BackendPort::Number).or_else(name),
        ) {
            (Some(reason), ..) => RouteAction::Block(reason),
            (None, Some(service), Some(port)) => RouteAction::Forward(RouteBackend {
                service: service.to_owned(),
                port,
                protocol: self.nginx.protocol,
            }),
            _ => RouteAction::Block(
                "its backend needs service.name, and service.port with a number or a name".to_owned(),
            ),
        }
    }
}

fn secret_of(tls: &Value) -> Option<String> {
    let name = tls["secretName"].as_str().filter(|name| !name.is_empty());
    name.map(str::to_owned)
}

/// Adds the routes of an Ingress.
pub(crate) fn read(ingress: &Value, reading: RouteReading<'_>, set: &mut RouteSet) {
    let (options, spec) = (IngressOptions::read(ingress, reading), &ingress["spec"]);
    for tls in items(&spec["tls"]) {
        for host in items(&tls["hosts"])
            .iter()
            .filter_map(|host| parse_host(host.as_str()?).ok())
        {
            set.tls_hosts.entry(host).or_insert_with(|| secret_of(tls));
        }
    }
    let mut hosts = BTreeSet::new();
    for (number, rule) in items(&spec["rules"]).iter().enumerate() {
        let place = format!("spec.rules[{number}]");
        let written = rule["host"]
            .as_str()
            .map_or_else(|| rule["host"].to_string(), str::to_owned);
        let host = match parse_host(&written) {
            _ if rule["host"].is_null() || written.is_empty() => RouteHost::Any,
            Ok(name) if rule["host"].is_string() => RouteHost::Name(name),
            parsed => {
                let problem = parsed.map_or_else(|error| error.to_string(), |_| "has to be a string".to_owned());
                set.mistakes.push(format!("{place}.host: {problem}"));
                continue;
            }
        };
        let unreadable = |place: &str, backend: &Value, reason: String| HttpRoute {
            action: RouteAction::BlockHost(format!("the rule cannot be read: {reason}")),
            ..options.route(spec, place, &host, backend)
        };
        let unknown =
            unknown_key(rule, &place, &["host", "http"]).or_else(|| unknown_key(&rule["http"], &place, &["paths"]));
        set.http
            .extend(unknown.map(|reason| unreadable(&place, &Value::Null, reason)));
        for (number, item) in items(&rule["http"]["paths"]).iter().enumerate() {
            if set.is_full() {
                return;
            }
            let (place, backend) = (format!("{place}.http.paths[{number}]"), &item["backend"]);
            let unknown = unknown_key(item, &place, &["path", "pathType", "backend"]);
            let mut route = options.route(spec, &place, &host, backend);
            let narrowed = unknown.map_or_else(|| options.narrow(&mut route, item, reading), Err);
            set.http
                .push(narrowed.map_or_else(|reason| unreadable(&place, backend, reason), |()| route));
        }
        hosts.insert(host);
    }
    if !spec["defaultBackend"].is_null() {
        if items(&spec["rules"]).is_empty() {
            hosts.insert(RouteHost::Any);
        }
        for route in set
            .http
            .iter()
            .filter(|route| route.path == RoutePath::all() && route.matcher.is_none())
        {
            hosts.remove(&route.host);
        }
        let route = |host| options.route(spec, "spec.defaultBackend", host, &spec["defaultBackend"]);
        set.http.extend(hosts.iter().map(route));
    }
    if set.is_empty() {
        let reason = options.blocked.as_deref().unwrap_or("it has no rule with a path");
        set.notes.push(format!("spec: there is no route: {reason}"));
    }
}
