//! The Ingresses that the cluster serves, with everything that their routes need.
//!
//! The leader commits these values, so its successor makes the same table without any API server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use revoada_routes::{
    AuthServer, BackendPort, Middleware, OwnerKind, RouteAction, RouteBackend, RouteClaimant, RouteClaims, RouteOwner,
    RoutePlan, RouteRules, RouteSet, RouteSettings, RouteSource, plan_routes, routes_in,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::backends::{BackendFinder, ServiceBackend};
use super::classes::{CLASS_ANNOTATION, IngressClasses};
use super::objects::{KubernetesObjects, ObjectKind, name_of, namespace_of};
use crate::endpoints::ServiceEndpoints;
use crate::limits::INGRESS_PODS_MAX;

/// An Ingress of our class.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServedIngress {
    pub owner: RouteOwner,
    /// Its annotations and its spec, without its class.
    document: Value,
    claims: RouteClaims,
    /// The settings with which its document is read.
    #[serde(default, skip_serializing_if = "RouteSettings::is_empty")]
    settings: RouteSettings,
    /// Its backends, by [`backend_key`] or [`auth_key`].
    backends: BTreeMap<String, ServiceBackend>,
    /// The routes of the document.
    #[serde(skip)]
    routes: Arc<RouteSet>,
}

impl ServedIngress {
    /// Reads its JSON.
    pub fn parse(stored: &[u8]) -> Result<Self, serde_json::Error> {
        let mut ingress: Self = serde_json::from_slice(stored)?;
        ingress.routes = Arc::new(routes_in(RouteSource::Ingress(&ingress.document), &ingress.settings));
        Ok(ingress)
    }
}

fn backend_key(backend: &RouteBackend) -> String {
    match &backend.port {
        BackendPort::Number(number) => format!("{}:{number}", backend.service),
        BackendPort::Name(name) => format!("{}:{name}", backend.service),
        BackendPort::Only => backend.service.clone(),
    }
}

fn auth_key(server: &AuthServer) -> String {
    format!("auth {}:{}", server.host, server.port)
}

fn owner_of(ingress: &Value) -> RouteOwner {
    RouteOwner {
        namespace: namespace_of(ingress).to_owned(),
        kind: OwnerKind::Ingress,
        name: name_of(ingress).to_owned(),
    }
}

/// Returns the parts of an Ingress that its routes follow from. An administrator's class may have any name, which the
/// translation would not know.
fn document_of(ingress: &Value) -> Value {
    let without = |part: &Value, key: &str| {
        let mut fields = part.as_object().cloned().unwrap_or_default();
        fields.remove(key);
        fields
    };
    json!({
        "metadata": {"annotations": without(&ingress["metadata"]["annotations"], CLASS_ANNOTATION)},
        "spec": without(&ingress["spec"], "ingressClassName"),
    })
}

/// All Ingresses of our class. A cluster of jobs has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KubernetesRoutes(pub BTreeMap<RouteOwner, Arc<ServedIngress>>);

impl KubernetesRoutes {
    /// Returns them after a change of the objects. No route leads to one of the `reserved_ports` of a machine.
    ///
    /// A new host or path ranks after all that are known, whatever the age of its Ingress.
    pub fn following(
        &self,
        objects: &KubernetesObjects,
        reserved_ports: &BTreeSet<u16>,
        settings: &RouteSettings,
    ) -> Self {
        let (classes, finder) = (IngressClasses::of(objects), BackendFinder::new(objects, reserved_ports));
        let ranks = self.0.values().flat_map(|known| known.claims.since.values());
        let first_rank = ranks.max().map_or(0, |last| last + 1);
        let mut own = objects.oldest_first(ObjectKind::Ingress);
        own.retain(|ingress| classes.has(ingress));
        let served = own.into_iter().zip(first_rank..).map(|(ingress, rank)| {
            let (owner, document) = (owner_of(ingress), document_of(ingress));
            let known = self.0.get(&owner);
            let mut claims = known.map(|known| known.claims.clone()).unwrap_or_default();
            let routes = match known.filter(|known| known.document == document && known.settings == *settings) {
                Some(known) => known.routes.clone(),
                None => Arc::new(routes_in(RouteSource::Ingress(&document), settings)),
            };
            claims.follow(&routes, rank);
            let targets = routes.http.iter().filter_map(|route| match &route.action {
                RouteAction::Forward(to) => Some((backend_key(to), (&*owner.namespace, &*to.service, to.port.clone()))),
                _ => None,
            });
            // The plan decides whether it may ask them.
            let steps = routes.http.iter().flat_map(|route| route.middlewares.iter());
            let auth_servers = steps.filter_map(|step| {
                let Middleware::ForwardAuth { server, .. } = step else {
                    return None;
                };
                let (namespace, name) = server.kubernetes_service(&owner.namespace)?;
                Some((auth_key(server), (namespace, name, BackendPort::Number(server.port))))
            });
            let targets: BTreeMap<_, _> = targets.chain(auth_servers).collect();
            let pods_max = INGRESS_PODS_MAX / targets.len().max(1);
            let backends = targets
                .into_iter()
                .map(|(key, (namespace, name, port))| (key, finder.find(namespace, name, &port, pods_max)));
            let next = ServedIngress {
                backends: backends.collect(),
                owner: owner.clone(),
                document,
                claims,
                settings: settings.clone(),
                routes,
            };
            let same = known.filter(|known| ***known == next).cloned();
            (owner, same.unwrap_or_else(|| Arc::new(next)))
        });
        Self(served.collect())
    }

    /// Decides between their routes; none if there is no such Ingress.
    pub fn plan(&self, rules: &RouteRules) -> Option<RoutePlan> {
        let claimants = self.0.values().map(|ingress| RouteClaimant {
            owner: &ingress.owner,
            routes: &ingress.routes,
            claims: &ingress.claims,
        });
        (!self.0.is_empty()).then(|| plan_routes(&claimants.collect::<Vec<_>>(), rules))
    }

    /// Returns the parts of them that lead to no route.
    pub fn notes(&self) -> impl Iterator<Item = (&RouteOwner, &String)> {
        let all = self.0.iter();
        all.flat_map(|(owner, ingress)| ingress.routes.notes.iter().map(move |note| (owner, note)))
    }

    /// Returns the replicas of a route; none unless one of these Ingresses has it. `down` has the names of dead nodes.
    pub fn endpoints(
        &self,
        owner: &RouteOwner,
        target: &RouteBackend,
        down: &BTreeSet<&str>,
    ) -> Option<ServiceEndpoints> {
        let backend = self.0.get(owner)?.backends.get(&backend_key(target))?;
        Some(backend.endpoints(&target.service, down))
    }

    /// The same for the Service of a forward authentication.
    pub fn auth_endpoints(
        &self,
        owner: &RouteOwner,
        server: &AuthServer,
        down: &BTreeSet<&str>,
    ) -> Option<ServiceEndpoints> {
        let backend = self.0.get(owner)?.backends.get(&auth_key(server))?;
        Some(backend.endpoints(&server.host, down))
    }
}
