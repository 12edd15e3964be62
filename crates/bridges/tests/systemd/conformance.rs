//! The conformance suite of all backends, for systemd units.

use std::fs;
use std::sync::Arc;

use revoada_core::resource::Resource;
use revoada_store::Capability::{AnyKind, Verbatim};
use revoada_store::StoreBackend;
use revoada_store::conformance::{ResourceDialect, run_in};

use crate::support::{Host, unit};

/// Timers that nothing starts: systemd has none with these names, and they do nothing until 2099.
const TIMERS: ResourceDialect = ResourceDialect {
    resource: |name, value, tier| {
        unit(&format!(
            "kind: Timer\nmetadata: {{name: {name}, labels: {{tier: {tier}}}}}\nspec:\n  Unit: {{Description: \"{value}\"}}\n  Timer: {{OnCalendar: 2099-01-01}}\n"
        ))
    },
    value: |there| there.content["spec"]["Unit"]["Description"].as_str().map(str::to_owned),
    holds,
    quiet: true,
};

/// Returns true if the document is as it was applied, whatever its status.
fn holds(there: &Resource, applied: &Resource) -> bool {
    let mut content = there.content.clone();
    content.as_object_mut().unwrap().remove("status");
    content == applied.content
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn every_case_of_the_suite_holds() {
    let Some(host) = Host::boot("every_case_of_the_suite_holds") else {
        return;
    };
    let host = Arc::new(host);
    let report = run_in(&TIMERS, || {
        let host = Arc::clone(&host);
        Box::pin(async move {
            for file in fs::read_dir(host.units()).unwrap() {
                fs::remove_file(file.unwrap().path()).unwrap();
            }
            host.call(&["Reload"]);
            host.backend().await as Arc<dyn StoreBackend>
        })
    })
    .await;
    report.assert_passed(&[Verbatim, AnyKind]);
    report.assert_documented();
}
