//! Routes with a pattern of hosts.
//!
//! The ingress looks only at the routes of a request's most specific host. So a pattern serves the hosts without routes, and is
//! copied to those of its own namespace that it matches. It never reaches a host of another namespace.

use std::collections::BTreeMap;

use super::PlannedRoute;
use crate::matcher::{HostFilter, HostOrigin, RouteCondition, RouteMatcher, host_matches};
use crate::route::{HttpRoute, RouteHost};

fn copy_to(host: &str, original: &PlannedRoute, conditions: Vec<RouteCondition>, origin: HostOrigin) -> PlannedRoute {
    PlannedRoute {
        owner: original.owner.clone(),
        route: HttpRoute {
            host: RouteHost::Name(host.to_owned()),
            matcher: Some(RouteMatcher {
                conditions,
                host: origin,
            }),
            ..original.route.clone()
        },
    }
}

/// Copies the patterns to the hosts that they match. `hosts` has the routes by host.
pub(super) fn spread(hosts: &mut BTreeMap<String, Vec<PlannedRoute>>) {
    let hostless = hosts.get(RouteHost::Any.name()).into_iter().flatten();
    let patterns: Vec<_> = hostless.filter(|one| one.route.has_host_pattern()).cloned().collect();
    for pattern @ PlannedRoute { owner, route } in &patterns {
        let Some(matcher) = &route.matcher else { continue };
        let filter = HostFilter::new(matcher);
        // The job's own hosts have these already. On any other one, the pattern would lead around them.
        let wide = hosts
            .iter()
            .filter(|(host, _)| host.starts_with('*'))
            .flat_map(|(_, all)| all);
        let guards = wide.filter(|one| one.owner == *owner && one.route.is_guarded() && !one.route.has_host_pattern());
        let guards: Vec<_> = guards.cloned().collect();
        for (host, routes) in hosts.iter_mut().filter(|(host, _)| *host != RouteHost::Any.name()) {
            let is_in_namespace = routes.iter().all(|one| one.owner.namespace == owner.namespace);
            let Some(conditions) = is_in_namespace.then(|| filter.remaining_on(host)).flatten() else {
                continue;
            };
            let own = || {
                routes
                    .iter()
                    .filter(|one| one.owner == *owner && !one.route.has_host_pattern())
            };
            let origin = match own().any(|one| one.route.service == route.service) {
                true => HostOrigin::Pattern,
                false => HostOrigin::PatternElsewhere,
            };
            let mut copies = vec![copy_to(host, pattern, conditions, origin)];
            for guard in guards.iter().filter(|_| own().next().is_none()) {
                if guard.route.host == RouteHost::Any || host_matches(guard.route.host.name(), host) {
                    let conditions = guard.route.matcher.clone().unwrap_or_default().conditions;
                    copies.push(copy_to(host, guard, conditions, origin));
                }
            }
            copies.retain(|copy| !routes.contains(copy));
            routes.append(&mut copies);
        }
    }
}
