//! The networks that a group joins, and the names that it has there.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{JobSpec, PortProtocol, StringMap, TaskGroup, TaskSpec};

/// The network that the Pods and the Nomad groups of a namespace share.
pub const NAMESPACE_NETWORK: &str = "revoada";

/// The name of the `${…}` with an allocation's address, or with its node's if it has none.
pub const ADDRESS_VALUE: &str = "alloc.address";

/// The settings of a group for the network between containers. Nomad does not have them.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct GroupConnectivity {
    /// Its networks; none for the default of its kind of job.
    pub networks: Vec<NetworkAttachment>,
    /// Its names lead to the addresses of its replicas, and not to one address for all.
    pub headless: bool,
    /// The properties by which Kubernetes' Services find it.
    pub pod: Option<PodIdentity>,
}

/// A network that a group joins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkAttachment {
    /// The name of the network in the job's namespace.
    pub name: String,
    /// The group's names in it.
    pub aliases: Vec<String>,
    /// The network has no way out.
    pub internal: bool,
}

/// The properties of a Pod that Services refer to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PodIdentity {
    /// Its labels.
    pub labels: StringMap,
    /// The numbers of its named ports, by `NAME/PROTOCOL` with the protocol in lower case.
    pub ports: StringMap,
    /// The Service below whose name its host name is in DNS; may be empty.
    pub subdomain: String,
}

impl PodIdentity {
    /// Returns the key of a named port in [`Self::ports`].
    pub fn port_key(name: &str, protocol: PortProtocol) -> String {
        format!("{name}/{}", protocol.name())
    }
}

/// Returns the name of a Compose project's default network.
pub fn default_network_of(project: &str) -> String {
    format!("{project}_default")
}

/// Returns true if a task is a container without a network mode of its own.
fn joins_its_group(task: &TaskSpec) -> bool {
    let mode = task.config.get("network_mode").and_then(Value::as_str);
    matches!(task.driver.as_str(), "docker" | "podman") && matches!(mode, None | Some("" | "bridge" | "default"))
}

impl TaskGroup {
    /// Returns the properties of the Pod that it was made of. Version 0.7.0 did not record them.
    pub fn pod_identity(&self) -> Option<&PodIdentity> {
        self.connectivity.as_ref()?.pod.as_ref()
    }

    /// Returns true if it is in bridge mode, and all its tasks run in its network.
    pub fn is_all_in_bridge(&self) -> bool {
        self.has_mode("bridge") && self.tasks.iter().all(joins_its_group)
    }

    fn has_mode(&self, mode: &str) -> bool {
        self.networks.iter().any(|network| network.mode == mode)
    }

    /// Returns true if allocations of another version of the group are in the same networks, under the same names.
    pub(crate) fn connects_like(&self, other: &Self) -> bool {
        match (&self.connectivity, &other.connectivity) {
            (Some(own), Some(other)) => own.networks == other.networks,
            (own, other) => own == other,
        }
    }
}

impl JobSpec {
    /// Returns true if the allocations of a group take part in the network between containers.
    pub fn is_networked(&self, group: &TaskGroup) -> bool {
        (self.is_from_compose() || group.has_mode("bridge"))
            && !group.has_mode("none")
            && group.tasks.iter().any(joins_its_group)
    }

    /// Returns the networks of a group, each with all of the group's names there, in lower case.
    ///
    /// A Compose service is named after its group, and a Nomad group after its services. A Pod has only the names of the
    /// Services that select it.
    pub fn networks_of(&self, group: &TaskGroup) -> Vec<NetworkAttachment> {
        if !self.is_networked(group) {
            return Vec::new();
        }
        let stated = group.connectivity.as_ref().map(|stated| stated.networks.clone());
        let mut networks = stated.unwrap_or_default();
        if networks.is_empty() {
            networks.push(self.default_network(group));
        }
        for network in &mut networks {
            let names = &mut network.aliases;
            if self.is_from_compose() {
                // The second is the name that Swarm gives a service of a stack.
                names.extend([group.name.clone(), format!("{}_{}", self.id, group.name)]);
            } else if !group.meta.is_pod {
                let of_tasks = group.tasks.iter().flat_map(|task| &task.services);
                let services = group.services.iter().chain(of_tasks);
                names.extend(services.map(|service| service.name.clone()));
            }
            names.retain(|name| is_host_name(name));
            names.iter_mut().for_each(|name| name.make_ascii_lowercase());
            names.sort();
            names.dedup();
        }
        networks
    }

    fn default_network(&self, group: &TaskGroup) -> NetworkAttachment {
        NetworkAttachment {
            name: match self.is_from_compose() {
                true => default_network_of(&self.id),
                false => NAMESPACE_NETWORK.to_owned(),
            },
            aliases: group.meta.aliases.clone(),
            internal: false,
        }
    }
}

/// Returns true for a name that Docker accepts for a host or a network.
pub fn is_host_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.len() <= 253 && name.chars().all(is_allowed)
}
