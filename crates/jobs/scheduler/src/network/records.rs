//! The stored records of the network, and the commands that change them.

use core::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::{ContainerRange, PodIdentity};
use crate::{Allocation, JobRecord, NamespacedName, PortProtocol, RecordIndexes, StringMap, WorkId, WorkState};

/// The settings of the network. A cluster has one such record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NetworkSettings {
    /// Its indexes.
    pub indexes: RecordIndexes,
    /// The range of all addresses.
    pub range: ContainerRange,
    /// An administrator has set the range. Otherwise the cluster may take another one while no allocation uses it.
    pub is_chosen: bool,
}

/// Identifies a set of replicas that has a name: a group of a job, or a Service of Kubernetes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServiceKey {
    /// Its namespace.
    pub namespace: String,
    /// Its job; empty for a Service of Kubernetes.
    pub job: String,
    /// The name of the group or the Service.
    pub name: String,
}

impl ServiceKey {
    /// Returns the key of a group.
    pub fn of_group(job: &NamespacedName, group: &str) -> Self {
        Self {
            namespace: job.namespace.clone(),
            job: job.name.clone(),
            name: group.to_owned(),
        }
    }

    /// Returns the key of a Service of Kubernetes.
    pub fn of_pods(service: &NamespacedName) -> Self {
        Self {
            namespace: service.namespace.clone(),
            job: String::new(),
            name: service.name.clone(),
        }
    }

    pub(crate) fn is_of_job(&self, job: &NamespacedName) -> bool {
        self.namespace == job.namespace && self.job == job.name
    }
}

/// The user of an address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AddressOwner {
    /// An allocation.
    Allocation(WorkId),
    /// A node, which connects from this address to any allocation on behalf of the ingress and of node ports.
    Gateway(WorkId),
    /// A service.
    Service(ServiceKey),
}

/// An address that is in use, or was until recently.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AddressLease {
    /// The address.
    pub address: Ipv4Addr,
    /// Its indexes.
    pub indexes: RecordIndexes,
    /// Its user. One that has released it gets it back, as long as the record exists.
    pub owner: AddressOwner,
    /// The time from which a full range gives it to another user; none while it is in use.
    pub reusable_ns: Option<u64>,
}

/// A Service of Kubernetes, for Pods that run as jobs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodService {
    /// Its namespace and name.
    pub key: NamespacedName,
    /// Its indexes.
    pub indexes: RecordIndexes,
    /// The namespace of the resource as it is stored, which may be empty.
    pub stored_namespace: String,
    /// The revision of the resource.
    pub revision: u64,
    /// The labels that its Pods have. An empty selector selects none.
    pub selector: StringMap,
    /// It has no address, and its name leads to the addresses of its Pods.
    pub is_headless: bool,
    /// Pods count before they are ready.
    pub includes_unready: bool,
    /// Its ports.
    pub ports: Vec<PodServicePort>,
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodServicePort {
    /// Its name; may be empty.
    pub name: String,
    /// Its protocol.
    pub protocol: PortProtocol,
    /// Its number at the Service's address.
    pub port: u16,
    /// The port of the Pods.
    pub target: TargetPort,
    /// Its number on the nodes, if they open one. In a command, 0 asks for any.
    pub node_port: Option<u16>,
}

/// The port of a Pod to which a port of a Service leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TargetPort {
    /// This number.
    Number(u16),
    /// The `containerPort` with this name.
    Name(String),
}

impl PodService {
    /// Returns true if it selects a Pod of its namespace.
    pub fn selects(&self, pod: &PodIdentity) -> bool {
        let has_label = |(key, value)| pod.labels.get(key) == Some(value);
        !self.selector.is_empty() && self.selector.iter().all(has_label)
    }
}

impl PodServicePort {
    /// Returns the port of a Pod to which it leads; none if the Pod has no port of that name.
    pub fn target_in(&self, pod: &PodIdentity) -> Option<u16> {
        match &self.target {
            TargetPort::Number(number) => Some(*number),
            TargetPort::Name(name) => pod.ports.get(&PodIdentity::port_key(name, self.protocol))?.parse().ok(),
        }
    }
}

/// A change of the network's records.
#[derive(Debug, Clone)]
pub enum NetworkCommand {
    /// Chooses a range, unless there is one. A leader that runs jobs sends it before it schedules anything.
    Enable,
    /// Sets the range. It is refused while an allocation has an address, and if a machine has a route into the range.
    SetRange(ContainerRange),
    /// Creates or changes a Service. An older revision than the recorded one changes nothing.
    PutService(PodService),
    /// Deletes a Service. One that does not exist is no error.
    DeleteService(NamespacedName),
    /// Records the properties of the Pods of a job that version 0.7.0 has submitted.
    IdentifyPods {
        /// The job.
        job: NamespacedName,
        /// The properties, from the job's resource.
        pod: PodIdentity,
    },
}

impl WorkState {
    /// Returns the range of the addresses; none in a cluster that serves the Kubernetes API, and before
    /// [`NetworkCommand::Enable`].
    pub fn network_range(&self) -> Option<ContainerRange> {
        self.get::<NetworkSettings>(&()).map(|settings| settings.range)
    }

    /// Returns the Services of a namespace.
    pub fn pod_services_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a PodService> {
        let services = self.range::<PodService>(NamespacedName::new(namespace, "")..);
        let services = services.map(|service| &**service);
        services.take_while(move |service| service.key.namespace == namespace)
    }

    /// Returns the properties by which Services select an allocation; none unless it is a Pod.
    pub fn pod_identity_of(&self, allocation: &Allocation) -> Option<&PodIdentity> {
        let group = self.version_of(allocation)?.job.group(&allocation.group)?;
        let of_resource = || self.get::<JobRecord>(&allocation.job)?.resource.as_ref()?.pod.as_ref();
        let of_newest = || {
            let newest = self.newest_version(&allocation.job)?;
            newest.job.group(&allocation.group)?.pod_identity()
        };
        group.pod_identity().or_else(of_resource).or_else(of_newest)
    }
}
