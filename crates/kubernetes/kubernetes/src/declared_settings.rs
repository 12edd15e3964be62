//! Applies the declared settings of components: fields of their configuration files, and the addresses of their metrics.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use revoada_core::declaration::{ComponentConfig, KubernetesOptions, MetricsAddress};
use serde_json::{Value, json};

use super::KubernetesHost;
use super::files::SettingsFile;
use super::flags::{KEYS, SCHEDULER_CONFIG};

impl KubernetesHost {
    /// Returns the services and component settings of the declaration with which this node has started.
    pub(super) fn options(&self) -> &KubernetesOptions {
        self.cluster_file.declaration().face().spec.kubernetes_options()
    }

    /// Returns the duration of the leases of controller manager and scheduler.
    pub(super) fn controller_lease(&self) -> Duration {
        let consensus = &self.cluster_file.declaration().strategy().consensus;
        self.options().lease(consensus.election_timeout)
    }
}

/// Returns the address on which a component serves its metrics on the node at `node`, instead of its usual one on `loopback`.
pub(super) fn metrics_address(declared: Option<MetricsAddress>, node: IpAddr, loopback: SocketAddr) -> SocketAddr {
    let address = match declared {
        None | Some(MetricsAddress::Loopback) => loopback.ip(),
        Some(MetricsAddress::Node) => node,
        Some(MetricsAddress::All) => Ipv4Addr::UNSPECIFIED.into(),
    };
    SocketAddr::new(address, loopback.port())
}

/// Returns a node's own configuration of a component with the declared fields. Objects are merged; other values replace
/// the node's.
pub(super) fn merged(mut own: Value, declared: &ComponentConfig) -> Value {
    merge(&mut own, json!(declared));
    own
}

fn merge(own: &mut Value, declared: Value) {
    match (own, declared) {
        (Value::Object(own), Value::Object(declared)) => {
            for (key, value) in declared {
                merge(own.entry(key).or_insert(Value::Null), value);
            }
        }
        (own, declared) => *own = declared,
    }
}

/// Returns the `KubeSchedulerConfiguration`, if one is declared. With it, the scheduler ignores its flags `--kubeconfig` and
/// `--profiling`, but not those for its lease.
pub(super) fn scheduler_config(options: &KubernetesOptions) -> Option<SettingsFile> {
    let own = json!({
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "clientConnection": {"kubeconfig": format!("{KEYS}/scheduler.kubeconfig")},
        "enableProfiling": false,
    });
    (!options.scheduler.is_empty()).then(|| SettingsFile {
        name: SCHEDULER_CONFIG,
        text: merged(own, &options.scheduler).to_string(),
    })
}

/// Returns the options of a declaration whose API has these fields.
#[cfg(test)]
pub(super) fn options_of(fields: &str) -> KubernetesOptions {
    let text = format!(
        "apiVersion: revoada.dev/v1\nkind: Cluster\nname: lab\nstrategy: homelab-3node\n\
         topology: {{kind: quorum-3m}}\nface: {{kind: kubernetes, {fields}}}\n"
    );
    let declaration = revoada_core::declaration::check(text.as_bytes(), None).unwrap();
    declaration
        .into_result()
        .unwrap()
        .face()
        .spec
        .kubernetes_options()
        .clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_fields_join_the_nodes_own_and_without_them_the_text_stays() {
        let own = json!({"kind": "K", "conntrack": {"maxPerCore": 0, "min": 0}, "list": [1]});
        let options = options_of("kubeProxy: {conntrack: {min: 5}, list: [2], factor: 0.5}");
        assert_eq!(
            merged(own.clone(), &options.kube_proxy).to_string(),
            r#"{"kind":"K","conntrack":{"maxPerCore":0,"min":5},"list":[2],"factor":0.5}"#
        );
        assert_eq!(merged(own.clone(), &options.kubelet).to_string(), own.to_string());
    }

    #[test]
    fn a_declared_scheduler_keeps_its_credentials() {
        assert!(scheduler_config(&options_of("")).is_none());
        let file = scheduler_config(&options_of("scheduler: {clientConnection: {qps: 9}}")).unwrap();
        assert_eq!(
            serde_json::from_str::<Value>(&file.text).unwrap()["clientConnection"],
            json!({"kubeconfig": "keys/scheduler.kubeconfig", "qps": 9})
        );
    }
}
