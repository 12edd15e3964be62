//! The choice among the routes of one host.
//!
//! Afterwards the longest matching path wins, so the ingress needs no priorities. Where two routes could take a request, the
//! one that protects its service does. Routes with a matcher stay as they are, because only a request can decide about them.

use super::PlannedRoute;
use crate::middleware::Middleware;
use crate::route::{HttpRoute, RouteAction};

/// Returns true if `winner` takes all requests of `loser` in the schemes that both have.
fn beats(winner: &HttpRoute, loser: &HttpRoute, is_earlier: bool) -> bool {
    let strength = |route: &HttpRoute| (route.blocked().is_some(), route.is_guarded());
    let is_higher = |one: &HttpRoute, other: &HttpRoute| one.priority.zip(other.priority).is_some_and(|(a, b)| a > b);
    if winner.matcher.is_some() || loser.matcher.is_some() {
        return false;
    } else if winner.path != loser.path {
        return is_higher(winner, loser) && strength(winner) >= strength(loser) && winner.path.covers(&loser.path);
    }
    (strength(winner), winner.priority, is_earlier) > (strength(loser), loser.priority, false)
}

pub(super) fn redirects_to_https(route: &HttpRoute) -> bool {
    (route.middlewares.iter()).any(|step| matches!(step, Middleware::RedirectScheme { https: true, .. }))
}

/// Settles the routes of one host.
pub(super) fn settle(routes: &mut Vec<PlannedRoute>) {
    let has_https = routes.iter().any(|planned| planned.route.https);
    let orders_certificate = (routes.iter()).any(|planned| planned.route.https && !planned.route.has_host_pattern());
    for planned in routes.iter_mut() {
        planned.route.orders_certificate = orders_certificate;
    }
    let is_unreadable = |planned: &PlannedRoute| matches!(planned.route.action, RouteAction::BlockHost(_));
    if routes.iter().any(is_unreadable) {
        for planned in routes {
            if !is_unreadable(planned) {
                planned.route.action = RouteAction::Block("another rule of its host cannot be read".to_owned());
            }
            (planned.route.http, planned.route.https) = (true, has_https);
        }
        return;
    }
    // A route that protects a path in one scheme must not leave it to a shorter route in the other.
    for at in 0..routes.len() {
        let route = &routes[at].route;
        if route.is_guarded() {
            let twins = || {
                routes
                    .iter()
                    .map(|other| &other.route)
                    .filter(|other| other.is_twin_of(route))
            };
            let https = route.https || (has_https && !twins().any(|twin| twin.https));
            let is_redirected = twins().any(|twin| twin.http && redirects_to_https(twin));
            let http = route.http || (route.blocked().is_some() && !is_redirected);
            (routes[at].route.http, routes[at].route.https) = (http, https);
        }
    }
    let schemes = routes.iter().enumerate().map(|(at, PlannedRoute { route, .. })| {
        let others = routes.iter().map(|other| &other.route).enumerate();
        let winners = others.filter(|(other, winner)| *other != at && beats(winner, route, *other < at));
        winners.fold((route.http, route.https), |(http, https), (_, winner)| {
            (http && !winner.http, https && !winner.https)
        })
    });
    for (schemes, planned) in schemes.collect::<Vec<_>>().into_iter().zip(&mut *routes) {
        (planned.route.http, planned.route.https) = schemes;
    }
    routes.retain(|planned| planned.route.http || planned.route.https);
}
