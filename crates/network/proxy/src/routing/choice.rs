//! The choice among the routes of one host and scheme.
//!
//! Of the routes without a matcher, the longest path wins. Those with one then compete with that route and with each other by
//! rank, as in Traefik. But a mistake in a rank must not publish a service: a closed route beats a guarded one, and that beats
//! an open one. Where several guarded routes match, the request has to pass the guards of each that the winner displaces.

use std::borrow::Cow;
use std::sync::Arc;

use revoada_routes::HostOrigin;

use crate::conditions::{Conditions, RequestFacts};
use crate::middleware::Step;
use crate::router::{HostPaths, Precedence};
use crate::routing::Route;
use crate::table::{HttpRoute, PathMatch};

/// How well a route keeps clients from its service, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protection {
    Open,
    Guarded,
    /// It redirects to HTTPS, where it is guarded or closed.
    OnlyWithTls,
    Closed,
}

/// What decides between a route and others that match the same request.
#[derive(Clone, Copy)]
pub struct RouteStanding {
    pub protection: Protection,
    rank: i64,
    path_bytes: usize,
    /// Only a pattern has brought it to the host of another service.
    is_guest: bool,
}

impl RouteStanding {
    /// Returns that of a route while it is closed.
    pub fn of(route: &HttpRoute) -> Self {
        let (PathMatch::Exact(path) | PathMatch::Segments(path) | PathMatch::Prefix(path)) = &route.path;
        Self {
            protection: Protection::Closed,
            rank: route.rank.unwrap_or_default(),
            path_bytes: path.len(),
            is_guest: (route.matcher.as_ref()).is_some_and(|matcher| matcher.host == HostOrigin::PatternElsewhere),
        }
    }

    /// Counts the plain start of a regular expression as the route's path.
    pub fn narrowed_by(self, conditions: Option<&Conditions>) -> Self {
        let start_bytes = conditions.map_or(0, |conditions| conditions.path_start.len());
        Self {
            path_bytes: self.path_bytes.max(start_bytes),
            ..self
        }
    }

    /// Returns that of the route's redirect to HTTPS. An open one takes only the requests that no other route wants.
    pub fn of_redirect(self) -> Self {
        match self.protection {
            Protection::Open => Self { rank: i64::MIN, ..self },
            _ => Self {
                protection: Protection::OnlyWithTls,
                ..self
            },
        }
    }

    /// Returns true if a route without a matcher keeps a request from one that has a matcher. As among the former, a longer
    /// open path beats a shorter guarded one.
    fn keeps_from(self, rival: Self) -> bool {
        self.rank >= rival.rank && (self.protection >= rival.protection || self.path_bytes > rival.path_bytes)
    }
}

/// The routes of one host and scheme.
#[derive(Default)]
pub struct HostRoutes {
    plain: HostPaths<Arc<Route>>,
    /// The same by their paths in lower case, if the host has a route with a matcher.
    folded: HostPaths<Arc<Route>>,
    /// Those with a matcher, by the start of their paths in lower case.
    conditional: HostPaths<(Arc<Conditions>, Arc<Route>)>,
}

/// The route of a request.
pub struct RouteChoice<'a> {
    pub route: &'a Route,
    /// The guards of the routes that it has displaced. They come before its own steps.
    pub further_guards: Vec<&'a Step>,
}

impl PartialEq for RouteChoice<'_> {
    fn eq(&self, other: &Self) -> bool {
        let guards = |choice: &Self| Vec::from_iter(choice.further_guards.iter().map(|step| std::ptr::from_ref(*step)));
        std::ptr::eq(self.route, other.route) && guards(self) == guards(other)
    }
}

impl HostRoutes {
    pub fn insert(
        &mut self,
        route: &HttpRoute,
        conditions: Option<Arc<Conditions>>,
        precedence: Precedence,
        target: Arc<Route>,
    ) {
        match conditions {
            None => {
                if route.rank.is_some() {
                    let mut path = route.path.clone();
                    let (PathMatch::Exact(text) | PathMatch::Segments(text) | PathMatch::Prefix(text)) = &mut path;
                    text.make_ascii_lowercase();
                    let strength = match target.standing.protection {
                        Protection::Open => Precedence::Service,
                        _ => Precedence::Refusal,
                    };
                    self.folded.insert(&path, route.priority, strength, target.clone());
                }
                self.plain.insert(&route.path, route.priority, precedence, target);
            }
            Some(conditions) => {
                let start = PathMatch::Prefix(conditions.path_start.clone());
                self.conditional.insert(&start, 0, precedence, (conditions, target));
            }
        }
    }

    pub fn choose(&self, request: &RequestFacts<'_>) -> Option<RouteChoice<'_>> {
        let plain = self.plain.find(request.path).map(Arc::as_ref);
        if self.conditional.is_empty() {
            return plain.map(|route| RouteChoice::of(route, &[]));
        }
        let lower_path = match request.path.bytes().any(|byte| byte.is_ascii_uppercase()) {
            true => Cow::Owned(request.path.to_ascii_lowercase()),
            false => Cow::Borrowed(request.path),
        };
        let (mut rivals, mut ignores_case) = (Vec::<&Route>::new(), false);
        for (conditions, route) in self.conditional.matching(&lower_path) {
            if conditions.are_met_by(request) {
                rivals.push(route.as_ref());
                ignores_case |= conditions.ignores_case;
            }
        }
        // A route that ignores the case must not lead around a guard that minds it.
        if ignores_case
            && let Some(folded) = self.folded.find(&lower_path).map(Arc::as_ref)
            && folded.standing.protection != Protection::Open
        {
            rivals.push(folded);
        }
        rivals.extend(plain);
        // Guests take part only if one of them has the highest rank.
        let highest = (rivals.iter()).max_by_key(|route| (route.standing.rank, !route.standing.is_guest))?;
        if !highest.standing.is_guest {
            rivals.retain(|route| !route.standing.is_guest);
        }
        if let Some(plain) = plain.filter(|plain| rivals.iter().all(|rival| plain.standing.keeps_from(rival.standing)))
        {
            let displaced: &[&Route] = if plain.guards.is_empty() { &[] } else { &rivals };
            return Some(RouteChoice::of(plain, displaced));
        }
        let best = (rivals.iter()).max_by_key(|route| (route.standing.protection, route.standing.rank))?;
        Some(RouteChoice::of(best, &rivals))
    }
}

impl<'a> RouteChoice<'a> {
    fn of(route: &'a Route, rivals: &[&'a Route]) -> Self {
        let (mut further_guards, mut added) = (Vec::new(), Vec::new());
        for rival in rivals.iter().filter(|_| route.service.is_some()) {
            for (at, guard) in &rival.guards {
                if route.guards.iter().all(|(_, own)| own != guard) && !added.contains(&guard) {
                    further_guards.push(&rival.steps[*at]);
                    added.push(guard);
                }
            }
        }
        Self { route, further_guards }
    }
}
