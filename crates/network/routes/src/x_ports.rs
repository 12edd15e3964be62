//! The entries of `x-ports`, in Uncloud's syntax.

use crate::RoutedService;
use crate::host::{InvalidHost, parse_host};
use crate::matcher::{HostFilter, HostOrigin};
use crate::route::{
    BackendPort, BackendProtocol, HttpRoute, PortRoute, PublishedPort, RouteAction, RouteBackend, RouteHost, RouteSet,
};

/// An entry of `x-ports`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortEntry<'a> {
    /// `[HOST:]PORT[/https]` or `[HOST:]PORT/http`.
    Web {
        /// The host name; none for the service's default one.
        host: Option<String>,
        /// The port in the container.
        target: u16,
        /// The route has TLS.
        https: bool,
    },
    /// `PUBLISHED:PORT[/tcp]`, `PORT/tcp`, or the same with `/udp`.
    Forwarded {
        /// The port on every node.
        published: PublishedPort,
        /// The port in the container.
        target: u16,
    },
    /// An entry that ends in `@host`, without that. It has the short syntax of Compose's `ports`, and stays on its node.
    OnHost(&'a str),
}

/// A text is not an entry of `x-ports`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPortEntry {
    /// Its host is not valid.
    #[error(transparent)]
    Host(#[from] InvalidHost),
    /// A port is not valid.
    #[error("{0:?} is not a port from 1 to 65535; an entry looks like shop.example.org:8080/https or 5432:5432/tcp")]
    Port(String),
    /// Its protocol is not known.
    #[error("the protocol {0:?} is not https, http, tcp or udp")]
    Protocol(String),
    /// It has a host and is not for HTTP.
    #[error("a host name needs the protocol https or http; a port on one address ends in @host")]
    HostWithoutHttp,
    /// It has a published port and is for HTTP.
    #[error(
        "HTTP routes share the ports of the ingress: name only the container's port, as in shop.example.org:8080/https"
    )]
    HttpWithPort,
}

fn port(text: &str) -> Result<u16, InvalidPortEntry> {
    let number = text.parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| InvalidPortEntry::Port(text.chars().take(64).collect()))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

impl<'a> PortEntry<'a> {
    /// Reads an entry.
    ///
    /// # Errors
    /// [`InvalidPortEntry`].
    pub fn parse(text: &'a str) -> Result<Self, InvalidPortEntry> {
        if let Some(entry) = text.strip_suffix("@host") {
            return Ok(Self::OnHost(entry));
        }
        if text.contains("://") {
            parse_host(text)?;
        }
        let (before, last) = text
            .rsplit_once(':')
            .map_or((None, text), |(before, last)| (Some(before), last));
        let (target, protocol) = last.split_once('/').unwrap_or((last, ""));
        let target = port(target)?;
        let published = before.filter(|before| is_number(before));
        let host = before.filter(|_| published.is_none());
        match (&*protocol.to_ascii_lowercase(), published) {
            ("http" | "https", Some(_)) => Err(InvalidPortEntry::HttpWithPort),
            (protocol @ ("" | "http" | "https"), None) => Ok(Self::Web {
                host: host.map(parse_host).transpose()?,
                target,
                https: protocol != "http",
            }),
            ("tcp" | "udp", _) if host.is_some() => Err(InvalidPortEntry::HostWithoutHttp),
            (protocol @ ("" | "tcp" | "udp"), _) => Ok(Self::Forwarded {
                published: PublishedPort {
                    number: published.map_or(Ok(target), port)?,
                    is_udp: protocol == "udp",
                },
                target,
            }),
            _ => Err(InvalidPortEntry::Protocol(protocol.chars().take(64).collect())),
        }
    }
}

/// Adds the routes and ports of a service's entries.
pub(crate) fn read(service: &RoutedService, set: &mut RouteSet) {
    for entry in &service.ports {
        if set.is_full() {
            return;
        }
        let place = format!("{}: {entry:.300}", service.place);
        match PortEntry::parse(entry) {
            Ok(PortEntry::Web { host, target, https }) => {
                let host = host.map_or_else(|| RouteHost::InDomain(service.default_host.clone()), RouteHost::Name);
                let action = RouteAction::Forward(RouteBackend {
                    service: service.name.clone(),
                    port: BackendPort::Number(target),
                    protocol: BackendProtocol::Http,
                });
                let route = HttpRoute {
                    http: !https,
                    https,
                    ..HttpRoute::new(&place, &service.name, host, action)
                };
                let is_rival = |other: &&HttpRoute| {
                    (&other.host, other.https) == (&route.host, https) && other.action != route.action
                };
                if let Some(rival) = set.http.iter().find(is_rival) {
                    set.mistakes
                        .push(format!("{place}: its host is that of {} already", rival.place));
                }
                set.http.push(route);
            }
            Ok(PortEntry::Forwarded { published, target }) => set.ports.push(PortRoute {
                place,
                service: service.name.clone(),
                published,
                target,
                proxy_protocol: service.proxy_protocol && !published.is_udp,
            }),
            Ok(PortEntry::OnHost(_)) => set.mistakes.push(format!("{place}: only Compose files have @host")),
            Err(error) => set.mistakes.push(format!("{place}: {error}")),
        }
    }
}

/// Gives a service whose entries all name their hosts a further name for a local cluster. That name gets all of the job's routes
/// for the first of those hosts, so the same paths are protected.
pub(crate) fn add_local_name(service: &RoutedService, set: &mut RouteSet) {
    let host_of = |entry: &String| match PortEntry::parse(entry) {
        Ok(PortEntry::Web { host, .. }) => Some(host),
        _ => None,
    };
    let hosts: Option<Vec<String>> = service.ports.iter().filter_map(host_of).collect();
    let Some(first) = hosts
        .and_then(|hosts| hosts.into_iter().next())
        .filter(|_| !set.is_full())
    else {
        return;
    };
    let original = RouteHost::Name(first);
    let copy = |route: &HttpRoute| {
        let mut matcher = route.matcher.clone();
        if let Some((copied, written)) = matcher.as_mut().zip(route.matcher.as_ref()) {
            copied.conditions = HostFilter::new(written).remaining_on(original.name())?;
            if route.has_host_pattern() && route.service != service.name {
                copied.host = HostOrigin::PatternElsewhere;
            }
        }
        Some(HttpRoute {
            host: RouteHost::Local(service.default_host.clone()),
            matcher,
            ..route.clone()
        })
    };
    let matches =
        |route: &&HttpRoute| route.host == original || route.host == RouteHost::Any && route.has_host_pattern();
    let copies: Vec<_> = set.http.iter().filter(matches).filter_map(copy).collect();
    set.http.extend(copies);
}
