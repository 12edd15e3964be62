//! Which Ingresses are ours.
//!
//! Unlike a cluster of jobs, Kubernetes may run other controllers, so an Ingress of any other class is left to them.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::objects::{KubernetesObjects, ObjectKind, has_foreign_status, name_of};

/// The name of the class that the leader creates.
const OWN_CLASS: &str = "revoada";
/// The controller that our classes name.
const CONTROLLER: &str = "revoada.dev/ingress";
const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
/// The older way to name a class.
pub(super) const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The IngressClasses of a cluster. Ours counts even before it is created.
pub(super) struct IngressClasses<'a> {
    own: BTreeSet<&'a str>,
    foreign: BTreeSet<&'a str>,
    /// One of ours is the default, and no other class is.
    is_default: bool,
    is_missing: bool,
}

impl<'a> IngressClasses<'a> {
    pub fn of(objects: &'a KubernetesObjects) -> Self {
        // Parameters might restrict who reaches a class, and none is known.
        let is_own =
            |class: &&Value| class["spec"]["controller"] == CONTROLLER && class["spec"]["parameters"].is_null();
        let (own, foreign): (Vec<&Value>, Vec<&Value>) = objects
            .all(ObjectKind::IngressClass)
            .map(|class| &**class)
            .partition(is_own);
        let has_default = |classes: &[&Value]| {
            let mut annotations = classes.iter().map(|class| &class["metadata"]["annotations"]);
            annotations.any(|annotations| annotations[IS_DEFAULT] == "true")
        };
        let is_missing = objects.get(ObjectKind::IngressClass, OWN_CLASS).is_none();
        Self {
            is_default: !has_default(&foreign) && (is_missing || has_default(&own)),
            own: (own.into_iter().map(name_of))
                .chain(is_missing.then_some(OWN_CLASS))
                .collect(),
            foreign: foreign.into_iter().map(name_of).collect(),
            is_missing,
        }
    }

    /// Returns our class, if it has to be created. An existing one is never changed.
    pub fn to_create(&self) -> Option<Value> {
        let annotations = self.is_default.then(|| json!({IS_DEFAULT: "true"}));
        self.is_missing.then(|| {
            json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
                "metadata": {"name": OWN_CLASS, "annotations": annotations},
                "spec": {"controller": CONTROLLER},
            })
        })
    }

    /// Returns true if an Ingress is ours. One without a class is not if another controller has given it an address.
    pub fn has(&self, ingress: &Value) -> bool {
        let named = [
            &ingress["spec"]["ingressClassName"],
            &ingress["metadata"]["annotations"][CLASS_ANNOTATION],
        ];
        match named.map(Value::as_str) {
            [None, None] => self.is_default && !has_foreign_status(ingress),
            named => named.into_iter().flatten().all(|class| self.own.contains(class)),
        }
    }

    /// Returns the class that an Ingress names, if that does not exist and no controller serves the Ingress.
    pub fn unknown_class<'b>(&self, ingress: &'b Value) -> Option<&'b str> {
        let class = ingress["spec"]["ingressClassName"].as_str()?;
        let exists = self.own.contains(class) || self.foreign.contains(class);
        (!exists && !has_foreign_status(ingress)).then_some(class)
    }
}
