//! Opens the systemd of this machine, or of a user there.

use std::sync::Arc;

use revoada_bridges::systemd::{SystemdBus, SystemdConfig, SystemdDbusBackend};
use revoada_core::declaration::{BackendSpec, FaceSpec};
use revoada_host::{BackendFailure, BackendPlace, OpenedBackend};
use revoada_store::StoreBackend;

use super::machine::{self, BackendOpener, MachineBackend};

/// Opens the units, or waits for another node that serves them.
pub async fn open(
    spec: &BackendSpec,
    user: bool,
    auto_reload: bool,
    address: Option<&str>,
    place: &BackendPlace,
    waits: bool,
) -> Result<OpenedBackend, BackendFailure> {
    let ChosenSystemdBus { bus, suffix } = bus(user, address);
    let config = SystemdConfig {
        auto_reload,
        patient: spec.patient,
        ..SystemdConfig::on(bus)
    };
    let open: BackendOpener<SystemdDbusBackend> = Box::new(move || {
        let opening = SystemdDbusBackend::open(config.clone());
        Box::pin(async move { Ok(Arc::new(opening.await?)) })
    });
    let store = of_machine(spec, &suffix, place, waits, open).await?;
    Ok(OpenedBackend::plain(Arc::new(store)))
}

/// Returns true if the units belong to a user's service manager. The API and the backend may both declare it, and then
/// agree; in clusters from before that rule, the value that is not the default was meant.
pub const fn of_user(declared: Option<bool>, face: &FaceSpec) -> bool {
    matches!(declared, Some(true)) || matches!(face, FaceSpec::Systemd { user_units: true })
}

/// One systemd of this machine.
pub struct ChosenSystemdBus {
    /// Its bus.
    pub bus: SystemdBus,
    /// Distinguishes the name of its lock from those of the others.
    pub suffix: String,
}

/// Returns the bus of a systemd, and a suffix that distinguishes it from the others of this machine.
pub fn bus(user: bool, address: Option<&str>) -> ChosenSystemdBus {
    match address {
        Some(address) => {
            let digest = blake3::hash(address.as_bytes()).to_hex();
            ChosenSystemdBus {
                bus: SystemdBus::At(address.to_owned()),
                suffix: format!("-{}", &digest[..16]),
            }
        }
        None if user => ChosenSystemdBus {
            bus: SystemdBus::User,
            suffix: "-user".to_owned(),
        },
        None => ChosenSystemdBus {
            bus: SystemdBus::System,
            suffix: String::new(),
        },
    }
}

/// Opens a backend that the machine has only once.
pub async fn of_machine<B: StoreBackend + 'static>(
    spec: &BackendSpec,
    what: &str,
    place: &BackendPlace,
    waits: bool,
    open: BackendOpener<B>,
) -> Result<MachineBackend<B>, BackendFailure> {
    let kind = spec.kind();
    let lock = machine::lock_of(&format!("{kind}{what}"));
    MachineBackend::open(kind, &lock, &place.node, waits, open).await
}

#[cfg(test)]
mod tests {
    use revoada_core::declaration::{BackendConfig, BackendKind, ClusterDeclaration, prescribed_for};
    use revoada_host::Backends as _;

    use super::*;
    use crate::{Bridges, open_declared, system};

    #[tokio::test]
    async fn the_machine_lock_is_released_when_the_last_node_closes_its_backend() {
        let folder = tempfile::tempdir().unwrap();
        let address = format!("unix:path={}", folder.path().join("no-bus").display());
        let mut draft = prescribed_for("quorum-3m", 3).unwrap();
        draft.backend = BackendSpec::new(BackendConfig::SystemdDbus {
            user_units: None,
            auto_reload: true,
            address: Some(address.clone()),
        });
        let declaration = ClusterDeclaration::validate(draft).unwrap();
        let place = |node: &str| BackendPlace {
            node: node.to_owned(),
            folder: folder.path().join(node),
            clock_ms: system::clock(),
        };
        let bridges = Bridges::default();
        for node in ["node-1", "node-2"] {
            bridges.open(&declaration, &place(node)).await.unwrap();
        }
        // As another process would.
        let by_another = async || {
            let opened = open_declared(declaration.backend(), &FaceSpec::PureRaft, &place("node-3")).await;
            opened.map(drop).map_err(|error| error.to_string())
        };
        bridges.close(&place("node-1").folder).await;
        let refused = by_another().await.unwrap_err();
        assert!(refused.contains("served by node-1"), "{refused}");
        bridges.close(&place("node-2").folder).await;
        by_another().await.unwrap();
        let what = bus(false, Some(&address)).suffix;
        std::fs::remove_file(machine::lock_of(&format!("{}{what}", BackendKind::SystemdDbus))).unwrap();
    }
}
