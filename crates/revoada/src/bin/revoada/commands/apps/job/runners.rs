//! Decides whether anything in a cluster runs a resource.
//!
//! The declaration says so: its API, and its backend. The status names both, because not every user may read the declaration.
//! Kubernetes on the nodes reads its own keys and not the resources of the
//! native API, so it runs none of them. Rejected: waiting for signs of life, which a slow image does not give either.

use revoada_bridges::systemd::document as systemd;
use revoada_core::declaration::{BackendKind, FaceKind};
use revoada_core::error::ErrorKind;
use revoada_core::resource::Resource;
use revoada_jobspec::runs_as_job;

use crate::connect::CommandContext;
use crate::failure::CliError;

/// The parts of a declaration that run work.
#[derive(Debug, Clone, Copy)]
pub struct WorkRunners {
    face: FaceKind,
    /// Another system stores the resources, and runs them.
    is_bridge: bool,
    is_kubernetes_bridge: bool,
}

impl WorkRunners {
    /// Asks the cluster.
    pub async fn of(context: &CommandContext) -> Result<Self, CliError> {
        let summary = context.find().await?.status.cluster;
        let face = FaceKind::ALL.into_iter().find(|kind| kind.name() == summary.api);
        let backend = BackendKind::ALL.into_iter().find(|kind| kind.name() == summary.backend);
        let (face, backend) = face.zip(backend).ok_or_else(|| {
            let message = "this version of revoada does not know the cluster's API or backend";
            CliError::new(ErrorKind::Unsupported, message)
                .hint("use the version that the nodes run, which `revoada upgrade status` shows")
        })?;
        Ok(Self::declared(face, backend))
    }

    /// Returns those of a cluster with this API and backend.
    pub fn declared(face: FaceKind, backend: BackendKind) -> Self {
        use BackendKind as B;
        Self {
            face,
            is_bridge: match backend {
                B::KubeApiserver | B::NomadHttp | B::SystemdDbus | B::SupervisedSystemd => true,
                B::Openraft | B::Memory | B::Folder | B::Etcd => false,
            },
            is_kubernetes_bridge: backend == B::KubeApiserver,
        }
    }

    /// Returns true if the nodes run jobs.
    pub const fn has_jobs(self) -> bool {
        matches!(self.face, FaceKind::Nomad)
    }

    /// Returns true if the nodes keep volumes and routes: for jobs, or for their own Kubernetes.
    pub const fn has_volumes_and_routes(self) -> bool {
        self.has_jobs() || self.runs_kubernetes()
    }

    /// Returns true if the nodes run Kubernetes.
    pub const fn runs_kubernetes(self) -> bool {
        matches!(self.face, FaceKind::Kubernetes)
    }

    /// Returns true if the cluster runs Kubernetes, or stores its resources in one.
    pub const fn has_kubernetes(self) -> bool {
        matches!(self.face, FaceKind::Kubernetes) || self.is_kubernetes_bridge
    }

    /// Returns true if a stored resource is work that nothing runs.
    pub fn leave_idle(self, resource: &Resource) -> bool {
        let reference = &resource.reference;
        let is_run = if self.has_jobs() {
            let api_version = resource.content["apiVersion"].as_str().unwrap_or_default();
            runs_as_job(api_version, &reference.kind)
        } else if self.is_kubernetes_bridge {
            reference.group != systemd::GROUP
        } else {
            // These refuse what they do not run.
            self.is_bridge
        };
        is_work(resource) && !is_run
    }
}

/// Returns true for the kinds that describe programs to run. People leave out `apiVersion`, so the core group counts for all.
pub fn is_work(resource: &Resource) -> bool {
    is_work_kind(&resource.reference.group, &resource.reference.kind)
}

/// As [`is_work`], for a group and a kind.
pub fn is_work_kind(group: &str, kind: &str) -> bool {
    match (group, kind) {
        (systemd::GROUP, kind) => kind != systemd::DROP_IN,
        ("", "Pod" | "ReplicationController")
        | ("" | "apps", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet")
        | ("extensions", "Deployment" | "DaemonSet" | "ReplicaSet")
        | ("" | "batch", "Job" | "CronJob") => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::resource::ResourceFormat;
    use serde_json::json;

    use super::*;

    #[test]
    fn work_is_idle_unless_the_api_or_the_backend_runs_its_kind() {
        use {BackendKind as B, FaceKind as F};
        for (face, backend, api_version, kind, is_idle) in [
            (F::PureRaft, B::Openraft, "apps/v1", "Deployment", true),
            (F::PureRaft, B::Openraft, "v1", "ConfigMap", false),
            (F::PureRaft, B::Openraft, "example.org/v1", "Job", false),
            (F::PureRaft, B::Etcd, systemd::API_VERSION, "Service", true),
            (F::Kubernetes, B::Openraft, "v1", "Pod", true),
            (F::PureRaft, B::KubeApiserver, "batch/v1", "CronJob", false),
            (F::BareMetalSupervisor, B::SupervisedSystemd, "v1", "Pod", false),
            (F::Nomad, B::Openraft, "apps/v1", "Deployment", false),
            (F::Nomad, B::Openraft, "batch/v1", "CronJob", false),
            (F::Nomad, B::Openraft, "apps/v1", "DaemonSet", true),
        ] {
            let content = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}});
            let resource = Resource::from_content(content, ResourceFormat::Json).unwrap();
            let idle = WorkRunners::declared(face, backend).leave_idle(&resource);
            assert_eq!(idle, is_idle, "{face} {kind}");
        }
    }
}
