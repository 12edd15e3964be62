//! What `apply` and `deploy` say about routes, beyond the leader's warnings.

use revoada_core::resource::Resource;
use revoada_routes::{RouteSet, RouteSource, is_ingress, routes_of};
use revoada_scheduler::{JobDocument, routes_of_job};

use crate::commands::apps::job::api::NamedJob;
use crate::commands::apps::job::runners::WorkRunners;
use crate::connect::CommandContext;
use crate::output::printable;

fn has_wildcard(routes: &RouteSet) -> bool {
    routes
        .http
        .iter()
        .any(|route| route.https && route.host.name().starts_with("*."))
}

/// Explains why wildcards of a job that was just submitted get no certificate.
pub async fn of_wildcards(context: &CommandContext, named: &NamedJob, job: &serde_json::Value) -> Vec<String> {
    if !JobDocument::parse(job.clone()).is_ok_and(|job| has_wildcard(&routes_of_job(&job))) {
        return Vec::new();
    }
    let routes = super::status(context).await.unwrap_or_default().routes.into_iter();
    let own = routes.filter(|route| (&route.namespace, &route.job) == (&named.namespace, &named.name));
    let wildcards = own.filter(|route| route.host.starts_with("*."));
    wildcards
        .filter_map(|route| Some(format!("{} is not served: {}", route.url, route.certificate_problem?)))
        .collect()
}

/// Warns of the Ingresses among some resources that have no effect, or whose routes answer 503.
pub async fn warn_of_ingresses(context: &CommandContext, resources: &[Resource]) {
    let mut ingresses = resources
        .iter()
        .filter(|one| is_ingress(&one.reference.group, &one.reference.kind))
        .peekable();
    // In any other cluster, an Ingress is data or belongs to Kubernetes itself.
    if ingresses.peek().is_none() || !WorkRunners::of(context).await.is_ok_and(|runners| runners.has_jobs()) {
        return;
    }
    let Ok(status) = super::status_of_any(context).await else {
        return;
    };
    for ingress in ingresses {
        let routes = routes_of(RouteSource::Ingress(&ingress.content));
        // Only the leader knows the declared entry points.
        let is_closed = status.routes.iter().any(|route| {
            let problem = route.problem.as_deref().unwrap_or_default();
            route.ingress == ingress.reference.name && problem.starts_with("answers 503")
        });
        let mut warnings = if is_closed {
            routes.warnings()
        } else {
            routes.notes.clone()
        };
        let unsigned = routes
            .http
            .iter()
            .filter(|route| route.https && route.tls_secret.is_none());
        if unsigned
            .map(|route| route.host.name())
            .any(|host| host.starts_with("*."))
        {
            warnings.push("a wildcard is served only with DNS-01 or with your own certificate".to_owned());
        }
        if !status.enabled {
            warnings = vec!["it is only stored, and has no effect until `revoada ingress enable` has run".to_owned()];
        }
        for warning in warnings {
            context
                .out
                .warn(&printable(&format!("{}: {warning}", ingress.reference)));
        }
    }
}
