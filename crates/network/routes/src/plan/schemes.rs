//! HTTPS for the routes whose files do not ask for it themselves.

use std::collections::BTreeMap;

use super::precedence::redirects_to_https;
use super::{OwnerKind, PlannedRoute, RouteClaimant};
use crate::route::{HttpRoute, HttpsSource, RouteAction, RouteHost};

/// The hosts that Ingresses list under `tls`, by namespace and name, each with its Secret.
pub(super) struct TlsHosts<'a>(BTreeMap<(&'a str, &'a str), Option<&'a String>>);

impl<'a> TlsHosts<'a> {
    pub fn of(claimants: &[RouteClaimant<'a>]) -> Self {
        let mut hosts = BTreeMap::<_, Option<&String>>::new();
        for RouteClaimant { owner, routes, .. } in claimants {
            for (host, secret) in &routes.tls_hosts {
                let known = hosts.entry((&*owner.namespace, &**host)).or_default();
                *known = known.or(secret.as_ref());
            }
        }
        Self(hosts)
    }
}

/// Returns true if a router without entry points has to leave HTTPS to a route that asks for it.
///
/// It must not open a way around that route's guards. And a router that only redirects has never led to its service, whose
/// other routers decide what is public.
fn yields_to(route: &PlannedRoute, other: &PlannedRoute) -> bool {
    let is_same_service = (&route.owner, &route.route.service) == (&other.owner, &other.route.service);
    let (route, other) = (&route.route, &other.route);
    let is_covered = other.path.covers(&route.path) && !other.has_host_pattern();
    other.is_twin_of(route)
        || other.is_guarded() && other.covers(route)
        || redirects_to_https(route) && (is_covered || is_same_service)
}

/// Returns true if another route guards the same requests, perhaps only over plain HTTP. HTTPS would lead around it.
fn has_guarded_twin(route: &HttpRoute, routes: &[PlannedRoute]) -> bool {
    routes.iter().map(|other| &other.route).any(|other| {
        let is_peer = route.is_guarded() && other.https_source == HttpsSource::Default;
        other.is_guarded() && other.is_twin_of(route) && !is_peer
    })
}

/// Returns true if a route leads to a service of its own on its host.
fn may_have_https(route: &HttpRoute) -> bool {
    let is_catch_all = route.has_host_pattern() && redirects_to_https(route);
    route.host != RouteHost::Any && route.action != RouteAction::Answer && !is_catch_all
}

/// Gives HTTPS to those routes of one host that get it by default, or from another Ingress.
pub(super) fn add_https(routes: &mut [PlannedRoute], tls_hosts: &TlsHosts<'_>) {
    let secure: Vec<usize> = (0..routes.len()).filter(|at| routes[*at].route.https).collect();
    let has_secure_ingress = secure.iter().any(|at| routes[*at].owner.kind == OwnerKind::Ingress);
    for at in 0..routes.len() {
        let planned @ PlannedRoute { owner, route } = &routes[at];
        match route.https_source {
            HttpsSource::Written => {}
            HttpsSource::Default => {
                let is_free = may_have_https(route)
                    && !has_guarded_twin(route, routes)
                    && !secure.iter().any(|other| yields_to(planned, &routes[*other]));
                let route = &mut routes[at].route;
                match is_free {
                    true => route.https = true,
                    false => route.https_source = HttpsSource::Written,
                }
            }
            HttpsSource::OtherIngress { keeps_http } => {
                let listed = tls_hosts.0.get(&(&*owner.namespace, route.host.name())).copied();
                let secret = listed.flatten().filter(|_| !has_secure_ingress).cloned();
                if has_secure_ingress || listed.is_some() {
                    let route = &mut routes[at].route;
                    (route.http, route.https, route.tls_secret) = (keeps_http, true, secret);
                }
            }
        }
    }
}
