//! Tables that are made of labels and Ingresses, as a leader makes them.

use revoada_routes::{
    OwnerKind, RouteClaimant, RouteClaims, RouteOwner, RouteRules, RouteSet, RouteSource, RoutedService, plan_routes,
    routes_of,
};

use super::rig::{EchoReplica, TestProxy};
use crate::table::{HttpRoute, Replica, RouteAction};
use crate::translation::RouteTranslation;

/// The header line of the user of [`PASSWORD`].
pub const LOGIN: &str = "Authorization: Basic YWRhOnNlY3JldA==\r\n";
/// The user `ada` with the password `secret`.
pub const PASSWORD: &str = "ada:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=";

/// A job or an Ingress whose author had host access.
pub struct TestOwner(RouteOwner, RouteSet);

impl TestOwner {
    pub fn of_services(name: &str, services: &[RoutedService]) -> Self {
        Self::new(name, OwnerKind::Job, routes_of(RouteSource::Services(services)))
    }

    /// Makes the job `NAMESPACE/NAME` of services whose labels are lines below `traefik.http.`.
    pub fn job(name: &str, services: &[(&str, &[&str])]) -> Self {
        let label = |line: &&str| {
            let (key, value) = line.split_once('=').unwrap();
            (format!("traefik.http.{key}"), value.to_owned())
        };
        let service = |(name, lines): &(&str, &[&str])| RoutedService {
            name: (*name).to_owned(),
            place: (*name).to_owned(),
            labels: lines.iter().map(label).collect(),
            ..RoutedService::default()
        };
        Self::of_services(name, &Vec::from_iter(services.iter().map(service)))
    }

    pub fn ingress(name: &str, document: &serde_json::Value) -> Self {
        Self::new(name, OwnerKind::Ingress, routes_of(RouteSource::Ingress(document)))
    }

    fn new(name: &str, kind: OwnerKind, routes: RouteSet) -> Self {
        let (namespace, name) = name.split_once('/').unwrap();
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        Self(RouteOwner { namespace, kind, name }, routes)
    }
}

/// Returns the routes of some owners. Each service, and each server of an authentication, is the replica of its name.
pub fn planned(owners: &[TestOwner], replicas: &[&Replica]) -> Vec<HttpRoute> {
    let claims = owners.iter().zip(1..).map(|(TestOwner(_, routes), now)| {
        let mut claims = RouteClaims {
            granted: routes.host_options(),
            https_by_default: true,
            ..RouteClaims::default()
        };
        claims.follow(routes, now);
        claims
    });
    let claims: Vec<_> = claims.collect();
    let claimants = owners.iter().zip(&claims);
    let claimants = claimants.map(|(TestOwner(owner, routes), claims)| RouteClaimant { owner, routes, claims });
    let plan = plan_routes(&Vec::from_iter(claimants), &RouteRules::default());
    assert!(plan.refusals.is_empty(), "{:?}", plan.refusals);
    let named = |name: &str| Vec::from_iter(replicas.iter().copied().filter(|one| one.id == name).cloned());
    let translation = RouteTranslation::new(&plan, true);
    let routes = plan.http.iter().map(|one| {
        let find_auth = |server: &revoada_routes::AuthServer| server.is_service().then(|| Ok(named(&server.host)));
        let action = RouteTranslation::action(one, named(&one.route.service), &find_auth);
        translation.route(
            &one.route,
            one.route.place.clone(),
            action.unwrap_or(RouteAction::Unavailable),
        )
    });
    routes.collect()
}

/// Starts a proxy whose services `web` and `api` describe the requests that they get.
pub async fn proxy_of(owners: &[TestOwner]) -> TestProxy {
    let (web, api) = (EchoReplica::start("web").await, EchoReplica::start("api").await);
    TestProxy::start(planned(owners, &[&web.replica, &api.replica])).await
}
