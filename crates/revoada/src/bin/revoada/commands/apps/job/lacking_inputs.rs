//! Asks before a deploy that lacks a file or a profile of the former one removes a service, a route or its protection.

use std::collections::BTreeSet;

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada_core::text::enumerated;
use revoada_routes::{HttpRoute, Middleware, RouteHost, RouteSet};
use revoada_scheduler::{JobDocument, ProjectInputs, named_middlewares, routes_of_job};
use serde_json::Value;

use super::api::if_found;
use super::input::PreparedJob;
use crate::confirm::confirm_by_flag;
use crate::connect::CommandContext;
use crate::failure::CliError;

const FLAG: &str = "--allow-removal";

/// The flag that answers the question in advance.
#[derive(Debug, Clone, Copy, Args)]
pub struct RemovalAnswer {
    /// Removes services and routes of a file or profile that is left out
    #[arg(long)]
    allow_removal: bool,
}

impl RemovalAnswer {
    /// Asks, if the job of a Compose project needs it. A dry run adds the question to the job's warnings.
    pub async fn check(
        self,
        context: &CommandContext,
        prepared: &mut PreparedJob,
        dry_run: bool,
    ) -> Result<(), CliError> {
        if self.allow_removal {
            return Ok(());
        }
        let Some(question) = question(context, prepared).await? else {
            return Ok(());
        };
        if dry_run {
            prepared.warnings.push(format!("{question}; this needs {FLAG}"));
            return Ok(());
        }
        confirm_by_flag(&question, FLAG, false).await
    }
}

async fn question(context: &CommandContext, prepared: &PreparedJob) -> Result<Option<String>, CliError> {
    let named = &prepared.named;
    let Some(stored) = named.find(context).await? else {
        return Ok(None);
    };
    let request = NomadRequest::get(&["job", &named.name, "submission"]).with("version", &stored.version.to_string());
    let submission: Value = if_found(named.call(context, request).await)?.unwrap_or_default();
    let next = ProjectInputs::of_submission(&prepared.submission);
    let lacking = ProjectInputs::of_submission(&submission).lacking_in(&next);
    if lacking.is_empty() {
        return Ok(None);
    }
    let parse = |job: &Value| {
        JobDocument::parse(job.clone()).map_err(|error| CliError::invalid(format!("cannot compare the jobs: {error}")))
    };
    let removed = removed_parts(&parse(stored.json())?, &parse(&prepared.job)?);
    Ok((!removed.is_empty()).then(|| {
        format!(
            "the former deploy of {} also had {}, and this one removes {}",
            named.name,
            enumerated(&lacking),
            enumerated(&removed)
        )
    }))
}

/// Describes the services, routes and protections that only the former version has.
fn removed_parts(former: &JobDocument, next: &JobDocument) -> Vec<String> {
    let services = |job: &JobDocument| {
        let tasks = job.task_groups.iter().flat_map(|group| &group.tasks);
        tasks.map(|task| task.name.clone()).collect::<BTreeSet<String>>()
    };
    let (before, after) = (services(former), services(next));
    let mut removed: Vec<String> = before
        .difference(&after)
        .map(|name| format!("the service {name}"))
        .collect();
    let routes = routes_of_job(next);
    removed.extend(removed_routes(&routes_of_job(former), &routes));
    // A route that borrows a middleware looks closed here, and only the leader knows which ones protect it.
    if routes.http.iter().any(|route| route.blocked().is_some()) {
        let dropped = &named_middlewares(former) - &named_middlewares(next);
        let names: BTreeSet<String> = dropped.into_iter().map(|(_, name)| name).collect();
        removed.extend(names.iter().map(|name| format!("the middleware {name}")));
    }
    removed
}

fn removed_routes(former: &RouteSet, next: &RouteSet) -> BTreeSet<String> {
    let mut removed = BTreeSet::new();
    // A name below `localhost` only repeats another route.
    for route in former
        .http
        .iter()
        .filter(|one| !matches!(one.host, RouteHost::Local(_)))
    {
        let address = format!("{}{}", route.host.name(), route.path.text());
        let same = || {
            next.http
                .iter()
                .filter(|one| one.host == route.host && one.is_twin_of(route))
        };
        let shares_scheme = |one: &&HttpRoute| (one.http && route.http) || (one.https && route.https);
        if same().next().is_none() {
            removed.insert(format!("the route {address}"));
        } else if route.https && !same().any(|one| one.https) {
            removed.insert(format!("HTTPS of the route {address}"));
        } else if same().filter(shares_scheme).any(|one| !is_as_strict(one, route))
            || !same().any(|one| is_as_strict(one, route))
        {
            removed.insert(format!("the protection of the route {address}"));
        }
    }
    let published = former.ports.iter().map(|port| port.published);
    let closed = published.filter(|port| next.ports.iter().all(|other| other.published != *port));
    removed.extend(closed.map(|port| format!("the port {port}")));
    removed
}

/// Returns true if a route admits no client that the former one kept out. A changed guard counts as a removed one.
fn is_as_strict(route: &HttpRoute, former: &HttpRoute) -> bool {
    let is_kept = |step: &Middleware| !step.is_guard() || route.middlewares.contains(step);
    route.blocked().is_some() || (former.blocked().is_none() && former.middlewares.iter().all(is_kept))
}

#[cfg(test)]
mod tests {
    use revoada_routes::{BackendPort, RouteSource, RoutedService, routes_of};

    use super::*;

    /// Returns the routes of a service whose only route admits these addresses; everybody if there are none.
    fn routes(range: &str) -> RouteSet {
        let mut labels = vec![("traefik.http.routers.web.rule", "Host(`shop.test`)")];
        if !range.is_empty() {
            labels.push(("traefik.http.routers.web.middlewares", "office"));
            labels.push(("traefik.http.middlewares.office.ipallowlist.sourcerange", range));
        }
        routes_of(RouteSource::Services(&[RoutedService {
            name: "web".to_owned(),
            labels: labels
                .into_iter()
                .map(|(key, value)| (key.into(), value.into()))
                .collect(),
            declared_ports: vec![BackendPort::Number(80)],
            ..RoutedService::default()
        }]))
    }

    #[test]
    fn a_route_or_a_guard_that_is_gone_is_named() {
        let removed = |former: &RouteSet, next: &RouteSet| Vec::from_iter(removed_routes(former, next)).concat();
        let (open, office) = (routes(""), routes("10.0.0.0/8"));
        for next in [&open, &routes("0.0.0.0/0")] {
            assert_eq!(removed(&office, next), "the protection of the route shop.test/");
        }
        assert_eq!(removed(&open, &RouteSet::default()), "the route shop.test/");
        assert_eq!([removed(&open, &office), removed(&office, &office)], ["", ""]);
    }
}
