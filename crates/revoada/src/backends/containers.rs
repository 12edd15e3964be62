//! Opens the Pods of this machine.

use std::sync::Arc;

use revoada_bridges::containers::{SupervisedSystemdBackend, SupervisedSystemdConfig};
use revoada_core::declaration::{BackendSpec, ContainerRuntime, FaceSpec};
use revoada_host::{BackendFailure, BackendPlace, OpenedBackend};

use super::machine::BackendOpener;
use super::pod_routes;
use super::systemd::{ChosenSystemdBus, bus, of_machine};
use crate::system;

/// Opens the Pods, or waits for another node that serves them.
pub async fn open(
    spec: &BackendSpec,
    runtime: ContainerRuntime,
    hostname: Option<String>,
    address: Option<&str>,
    place: &BackendPlace,
    waits: bool,
) -> Result<OpenedBackend, BackendFailure> {
    let hostname = hostname.unwrap_or_else(system::hostname);
    let ChosenSystemdBus { bus, suffix } = bus(false, address);
    let path = std::env::var_os("PATH");
    let config = SupervisedSystemdConfig {
        bus,
        patient: spec.patient,
        ..SupervisedSystemdConfig::system(runtime, hostname, path.as_deref())
    };
    let open: BackendOpener<SupervisedSystemdBackend> = Box::new(move || {
        let opening = SupervisedSystemdBackend::open(config.clone());
        Box::pin(async move { Ok(Arc::new(opening.await?)) })
    });
    let store = Arc::new(of_machine(spec, &suffix, place, waits, open).await?);
    Ok(OpenedBackend {
        routes: pod_routes::routes(Arc::clone(&store)),
        store,
    })
}

/// Returns the container runtime. The API and the backend may both declare it, and then agree; in clusters from before
/// that rule, the value that is not the default was meant.
pub fn runtime_of(declared: Option<ContainerRuntime>, face: &FaceSpec) -> ContainerRuntime {
    let usual = ContainerRuntime::default();
    match (declared, face) {
        (Some(runtime), _) if runtime != usual => runtime,
        (_, FaceSpec::BareMetalSupervisor { runtime }) => *runtime,
        _ => usual,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtime_that_only_the_face_names_is_used_also_where_an_older_cluster_has_the_default_beside_it() {
        use ContainerRuntime::{Docker, Podman};
        let face = |runtime| FaceSpec::BareMetalSupervisor { runtime };
        let cases = [
            (None, face(Docker), Docker),
            (Some(Podman), face(Docker), Docker),
            (Some(Docker), face(Podman), Docker),
            (Some(Docker), FaceSpec::PureRaft, Docker),
            (None, FaceSpec::PureRaft, Podman),
        ];
        for (declared, face, expected) in cases {
            assert_eq!(runtime_of(declared, &face), expected, "{declared:?} {face:?}");
        }
    }
}
