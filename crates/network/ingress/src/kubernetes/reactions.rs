//! What the leader writes to Kubernetes: its class, statuses and Events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use super::balancers::{BalancerPlan, BalancerRefusal};
use super::classes::IngressClasses;
use super::entrances::IngressEntrances;
use super::objects::{
    FIELD_MANAGER, KubernetesObjects, KubernetesTrafficOptions, ObjectKind, has_foreign_status, name_of, namespace_of,
    status_of,
};
use crate::status::{IngressStatus, RouteStatus};

/// A new list of addresses in a status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StatusChange {
    pub path: String,
    /// A merge patch, which fails if the object has changed since the decision.
    pub patch: Value,
}

/// An Event that says why an Ingress or a Service is not served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObjectWarning {
    pub object: Arc<Value>,
    pub reason: &'static str,
    pub message: String,
}

/// The writes that one state calls for.
#[derive(Debug, Default)]
pub(crate) struct KubernetesReactions {
    /// The IngressClass to create.
    pub class: Option<Value>,
    /// Statuses that lose their addresses. They come first, because another Service may get their ports.
    pub withdrawals: Vec<StatusChange>,
    pub grants: Vec<StatusChange>,
    pub warnings: Vec<ObjectWarning>,
    /// As [`BalancerPlan::holders`].
    pub holders: BTreeSet<String>,
}

/// The state of the routes of one Ingress.
#[derive(Default)]
struct IngressReport<'a> {
    routes: Vec<&'a RouteStatus>,
    refusals: Vec<&'a String>,
}

impl KubernetesReactions {
    /// Decides them. There are no `entrances` while the ingress is disabled. `status` has the routes and their certificates.
    pub fn of(
        objects: &KubernetesObjects,
        entrances: Option<&IngressEntrances>,
        options: &KubernetesTrafficOptions,
        status: &IngressStatus,
    ) -> Self {
        let plan = BalancerPlan::of(objects, entrances, options);
        let mut reactions = Self {
            holders: plan.holders,
            ..Self::default()
        };
        for service in &plan.services {
            // A switch that is off leaves the statuses alone, unless their Service is refused.
            if !options.serves_load_balancers && service.addresses.is_ok() {
                continue;
            }
            reactions.set_status(("/api/v1", "services"), &service.object, service.status());
            if let Err(refusal) = &service.addresses {
                reactions.warn(&service.object, refusal.reason(), refusal.to_string());
            }
        }
        if options.serves_ingresses {
            reactions.follow_ingresses(objects, entrances, status);
        }
        reactions
    }

    fn warn(&mut self, object: &Arc<Value>, reason: &'static str, message: String) {
        let object = object.clone();
        self.warnings.push(ObjectWarning {
            object,
            reason,
            message,
        });
    }

    fn set_status(&mut self, (group, resource): (&str, &str), object: &Value, addresses: Vec<Value>) {
        if status_of(object) == addresses || has_foreign_status(object) {
            return;
        }
        let (namespace, name) = (namespace_of(object), name_of(object));
        let (list, addresses) = match addresses.is_empty() {
            true => (&mut self.withdrawals, Value::Null),
            false => (&mut self.grants, addresses.into()),
        };
        list.push(StatusChange {
            path: format!("{group}/namespaces/{namespace}/{resource}/{name}/status?fieldManager={FIELD_MANAGER}"),
            patch: json!({
                "metadata": {"resourceVersion": object["metadata"]["resourceVersion"]},
                "status": {"loadBalancer": {"ingress": addresses}},
            }),
        });
    }

    fn follow_ingresses(
        &mut self,
        objects: &KubernetesObjects,
        entrances: Option<&IngressEntrances>,
        status: &IngressStatus,
    ) {
        const INGRESSES: (&str, &str) = ("/apis/networking.k8s.io/v1", "ingresses");
        let classes = IngressClasses::of(objects);
        // A default class is entered into new Ingresses for good, so it waits until it serves them.
        self.class = entrances.and_then(|_| classes.to_create());
        let mut reports = BTreeMap::<(&str, &str), IngressReport<'_>>::new();
        for route in &status.routes {
            let report = reports.entry((&route.namespace, &route.ingress)).or_default();
            report.routes.push(route);
        }
        for problem in &status.problems {
            let report = reports.entry((&problem.namespace, &problem.name)).or_default();
            report.refusals.push(&problem.message);
        }
        let addresses = entrances.iter().flat_map(|entrances| entrances.of_routes());
        let addresses: Vec<Value> = addresses.map(|ip| json!({"ip": ip})).collect();
        for ingress in objects.all(ObjectKind::Ingress) {
            if !classes.has(ingress) {
                self.set_status(INGRESSES, ingress, Vec::new());
                if let Some(class) = classes.unknown_class(ingress) {
                    let message = format!("the IngressClass {class:?} does not exist; use the class revoada");
                    self.warn(ingress, "UnknownClass", message);
                }
            } else if entrances.is_none() {
                self.set_status(INGRESSES, ingress, Vec::new());
                let refusal = BalancerRefusal::Disabled;
                self.warn(ingress, refusal.reason(), refusal.to_string());
            } else if let Some(report) = reports.get(&(namespace_of(ingress), name_of(ingress))) {
                let own = addresses.iter().filter(|_| !report.routes.is_empty());
                self.set_status(INGRESSES, ingress, own.cloned().collect());
                self.warn_about_routes(ingress, report, status);
            }
        }
    }

    /// Adds one warning of each reason, so that an Ingress with many routes causes few Events.
    fn warn_about_routes(&mut self, ingress: &Arc<Value>, report: &IngressReport<'_>, status: &IngressStatus) {
        let routes = || report.routes.iter();
        let failing = routes().filter_map(|route| Some(format!("{}: {}", route.url, route.problem.as_ref()?)));
        let uncertified = routes().filter(|route| route.protocol == "https").filter_map(|route| {
            let error = status.certificates.hosts.get(&route.host)?.error.as_ref()?;
            Some(format!("{}: {error}", route.host))
        });
        let problems: [(_, Vec<String>); 3] = [
            ("RouteRefused", report.refusals.iter().copied().cloned().collect()),
            ("RouteUnavailable", failing.collect()),
            ("CertificateFailed", uncertified.collect()),
        ];
        for (reason, mut messages) in problems {
            messages.dedup();
            match &messages[..] {
                [] => {}
                [only] => self.warn(ingress, reason, only.clone()),
                [first, ..] => self.warn(ingress, reason, format!("{first}; `revoada ingress` shows more")),
            }
        }
    }
}
