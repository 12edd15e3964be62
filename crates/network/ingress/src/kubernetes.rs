//! The decisions about the Ingresses and LoadBalancer Services of upstream Kubernetes. They do no I/O and read no clock.
//!
//! An Ingress becomes routes like those of a job, and its Pods become their replicas. A LoadBalancer Service needs no proxy:
//! kube-proxy forwards the ports of any address in its status, so the leader only chooses that address.

mod backends;
mod balancers;
mod classes;
mod entrances;
mod ingresses;
mod objects;
mod port_rules;
mod reactions;
#[cfg(test)]
mod tests;

pub(crate) use balancers::BalancerPlan;
pub(crate) use entrances::IngressEntrances;
pub(crate) use ingresses::{KubernetesRoutes, ServedIngress};
pub use objects::{KubernetesObjectMap, KubernetesTrafficOptions};
pub(crate) use objects::{KubernetesObjects, ObjectKind};
pub(crate) use port_rules::port_rules;
pub(crate) use reactions::{KubernetesReactions, ObjectWarning, StatusChange};
