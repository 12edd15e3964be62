//! The routes of the ingress, with their replicas, certificates, requests and errors.

use askama::Template;
use revoada_client::Failure;
use revoada_scheduler::DEFAULT_NAMESPACE;
use serde::Deserialize;

use super::applications::has_volumes_and_routes;
use super::jobs::switched_off;
use crate::parts::{ListPager, PageTone, StateBadge};
use crate::paths::JobAddress;
use crate::visit::{PageView, PageVisit, ViewUpdates};

/// The parts of `/v1/ingress` that the page shows.
#[derive(Default, Deserialize)]
#[serde(default)]
struct IngressAnswer {
    enabled: bool,
    routes: Vec<ListedRoute>,
    problems: Vec<UnservedRoute>,
    nodes: Vec<ServingNode>,
    floating: Option<FloatingHolder>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ListedRoute {
    url: String,
    protocol: String,
    host: String,
    namespace: String,
    job: String,
    ingress: String,
    service: String,
    ready: u32,
    replicas: u32,
    problem: Option<String>,
    certificate: Option<String>,
    certificate_problem: Option<String>,
    requests: u64,
    errors: u64,
}

#[derive(Deserialize)]
struct UnservedRoute {
    name: String,
    message: String,
}

#[derive(Deserialize)]
struct ServingNode {
    name: String,
    problems: Vec<String>,
}

#[derive(Deserialize)]
struct FloatingHolder {
    address: String,
    node: Option<String>,
}

struct RouteRow<'a> {
    of: &'a ListedRoute,
    /// A browser can open it.
    is_link: bool,
    service: String,
    job_href: Option<String>,
    ready: StateBadge,
    certificate: &'a str,
    problems: Vec<&'a String>,
}

#[derive(Template)]
#[template(path = "routes.html")]
struct RoutesPage<'a> {
    is_enabled: bool,
    filter: &'a str,
    routes: Vec<RouteRow<'a>>,
    remarks: Vec<String>,
    pager: ListPager,
}

pub async fn show(visit: &PageVisit) -> Result<PageView, Failure> {
    if !has_volumes_and_routes(visit) {
        return switched_off("Routes");
    }
    let mut answer: IngressAnswer = visit.request.calls.read("/v1/ingress").await?;
    let filter = visit.get("filter");
    let wanted = filter.trim().to_lowercase();
    answer.routes.retain(|route| {
        let words = [&route.url, &route.namespace, &route.job, &route.ingress, &route.service];
        words.iter().any(|word| word.to_lowercase().contains(&wanted))
    });
    let floating = answer
        .floating
        .iter()
        .map(|one| format!("{} is on {}", one.address, one.node.as_deref().unwrap_or("no node")));
    let unserved = answer
        .problems
        .iter()
        .map(|problem| format!("{}: {}", problem.name, problem.message));
    let of_nodes = answer
        .nodes
        .iter()
        .flat_map(|node| node.problems.iter().map(|problem| format!("{}: {problem}", node.name)));
    let page = RoutesPage {
        is_enabled: answer.enabled,
        filter,
        remarks: floating.chain(of_nodes).chain(unserved).collect(),
        pager: ListPager::keep(&mut answer.routes, &visit.request.query, "/ui/routes"),
        routes: answer.routes.iter().map(row).collect(),
    };
    PageView::of("Routes", "revoada ingress -o wide", ViewUpdates::Slow, &page)
}

fn row(route: &ListedRoute) -> RouteRow<'_> {
    let tone = match route.problem {
        Some(_) => PageTone::Bad,
        None if route.ready < route.replicas => PageTone::Warn,
        None => PageTone::Good,
    };
    let namespace = (route.namespace != DEFAULT_NAMESPACE).then(|| format!(" in {}", route.namespace));
    // The port of a LoadBalancer Service has neither a job nor an Ingress.
    let owner = Some(format!("{}{}/", route.job, route.ingress)).filter(|owner| owner != "/");
    RouteRow {
        of: route,
        is_link: route.protocol.starts_with("http") && route.url.starts_with("http") && !route.host.starts_with('*'),
        service: format!(
            "{}{}{}",
            owner.unwrap_or_default(),
            route.service,
            namespace.unwrap_or_default()
        ),
        job_href: (!route.job.is_empty()).then(|| JobAddress::new(&route.job, &route.namespace).link("/ui/job", &[])),
        ready: tone.badge(&format!("{}/{} ready", route.ready, route.replicas)),
        certificate: route.certificate.as_deref().unwrap_or_default(),
        problems: route.problem.iter().chain(&route.certificate_problem).collect(),
    }
}
