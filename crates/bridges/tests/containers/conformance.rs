//! The conformance suite of all backends. It uses ConfigMaps, which are returned as they were applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use revoada_bridges::containers::SupervisedSystemdBackend;
use revoada_core::declaration::ContainerRuntime;
use revoada_store::{Capability, StoreBackend, conformance};

use crate::support::on_a_machine;

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn it_does_what_every_backend_does() {
    on_a_machine("conformance::it_does_what_every_backend_does", |world| async move {
        let number = AtomicU32::new(0);
        let report = conformance::run(|| {
            let mut config = world.config(ContainerRuntime::Podman);
            let number = number.fetch_add(1, Ordering::Relaxed);
            config.folders.state = world.folder.join(format!("state-{number}"));
            Box::pin(
                async move { Arc::new(SupervisedSystemdBackend::open(config).await.unwrap()) as Arc<dyn StoreBackend> },
            )
        });
        let report = report.await;
        println!("{report:#?}");
        report.assert_passed(&[Capability::Verbatim, Capability::AnyKind]);
        report.assert_documented();
    });
}
