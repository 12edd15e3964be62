//! Kubernetes' Ingress.

use serde_json::Value;

use crate::host::parse_host;
use crate::route::{
    BackendPort, BackendProtocol, HttpRoute, RouteAction, RouteBackend, RouteHost, RoutePath, RouteSet,
};
use crate::traefik::schemes_of;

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
    /// A route with TLS also serves plain HTTP.
    keeps_http: bool,
    protocol: BackendProtocol,
}

impl IngressOptions {
    fn read(ingress: &Value) -> Self {
        let (mut options, spec) = (Self::default(), &ingress["spec"]);
        for (key, value) in ingress["metadata"]["annotations"].as_object().into_iter().flatten() {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            if !is_bookkeeping(key) && !options.take(key, &text) {
                let reason = format!("the annotation {key:.200} is not known, or not with this value");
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

    /// Takes an annotation. Returns false unless the ingress does what it asks for.
    fn take(&mut self, key: &str, value: &str) -> bool {
        let traefik = key.strip_prefix("traefik.ingress.kubernetes.io/router.");
        match (traefik, key.strip_prefix("nginx.ingress.kubernetes.io/"), value) {
            (.., class) if key == "kubernetes.io/ingress.class" => return CLASSES.contains(&class),
            (Some("entrypoints"), _, names) => match schemes_of(names.split(',').map(str::trim)) {
                Ok((http, https)) => (self.keeps_http, self.has_tls) = (http && https, self.has_tls || https),
                Err(_) => return false,
            },
            (Some("tls"), _, "true") | (Some("tls.certresolver"), ..) => self.has_tls = true,
            (_, Some("force-ssl-redirect"), "true") => self.has_tls = true,
            (_, Some("ssl-redirect"), "false") => self.keeps_http = true,
            (_, Some("backend-protocol"), "GRPC") => self.protocol = BackendProtocol::H2c,
            (_, Some("backend-protocol"), "HTTPS" | "GRPCS") => self.protocol = BackendProtocol::Https,
            (_, Some("backend-protocol"), "HTTP")
            | (_, Some("ssl-redirect"), "true")
            | (_, Some("force-ssl-redirect"), "false")
            | (_, Some("proxy-body-size"), "0") => {}
            _ => return false,
        }
        true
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
        let https = (tls.is_some() || self.has_tls) && *host != RouteHost::Any;
        let service = backend["service"]["name"].as_str().unwrap_or_default();
        let action = self
            .blocked
            .clone()
            .map_or_else(|| self.action(place, backend), RouteAction::Block);
        let secret = tls
            .and_then(|tls| tls["secretName"].as_str())
            .filter(|name| !name.is_empty());
        HttpRoute {
            http: !https || self.keeps_http,
            https,
            tls_secret: secret.map(str::to_owned),
            ..HttpRoute::new(place, service, host.clone(), action)
        }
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
                protocol: self.protocol,
            }),
            _ => RouteAction::Block(
                "its backend needs service.name, and service.port with a number or a name".to_owned(),
            ),
        }
    }
}

/// Returns the paths of an item of `http.paths`, or else the reason why they are not known.
fn path_of(item: &Value) -> Result<RoutePath, String> {
    let text = match &item["path"] {
        Value::Null => "/",
        path => path
            .as_str()
            .map_or("?", |text| if text.is_empty() { "/" } else { text }),
    };
    if !RoutePath::is_plain(text) {
        return Err(format!("{:?} is not a plain path", format!("{text:.64}")));
    }
    match (item["pathType"].as_str(), text.trim_end_matches('/')) {
        (Some("Exact"), _) => Ok(RoutePath::Exact(text.to_owned())),
        (Some("Prefix"), "") => Ok(RoutePath::all()),
        (Some("Prefix"), segments) => Ok(RoutePath::Segments(segments.to_owned())),
        (Some("ImplementationSpecific") | None, _) => Ok(RoutePath::Prefix(text.to_owned())),
        (Some(other), _) => Err(format!("the pathType {other:.64} is not known")),
    }
}

/// Adds the routes of an Ingress.
pub(crate) fn read(ingress: &Value, set: &mut RouteSet) {
    let (options, spec) = (IngressOptions::read(ingress), &ingress["spec"]);
    let mut hosts = std::collections::BTreeSet::new();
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
            set.http.push(match unknown.map_or_else(|| path_of(item), Err) {
                Ok(path) => HttpRoute {
                    path,
                    ..options.route(spec, &place, &host, backend)
                },
                Err(reason) => unreadable(&place, backend, reason),
            });
        }
        hosts.insert(host);
    }
    if !spec["defaultBackend"].is_null() {
        if items(&spec["rules"]).is_empty() {
            hosts.insert(RouteHost::Any);
        }
        for route in set.http.iter().filter(|route| route.path == RoutePath::all()) {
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
