//! Faults: a bus that fails under load, a bridge that is killed, and missing permissions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use revoada_bridges::systemd::SystemdDbusBackend;
use revoada_core::error::ErrorKind;
use revoada_core::resource::Resource;
use revoada_store::{KindFilter, StoreBackend as _, WatchEvent, WatchRequest};

use crate::support::{Host, PATIENCE, apply, get, service, unit, until};

fn counter(name: &str, value: u32) -> Resource {
    unit(&format!(
        "kind: Timer\nmetadata: {{name: {name}}}\nspec:\n  Unit: {{Description: \"{value}\"}}\n  Timer: {{OnCalendar: 2099-01-01}}\n"
    ))
}

fn value_of(resource: &Resource) -> u32 {
    let value = resource.content["spec"]["Unit"]["Description"].as_str().unwrap();
    value.parse().unwrap()
}

/// Results of all writes to one counter.
#[derive(Default)]
struct Written {
    /// Value and revision.
    confirmed: Vec<(u32, u64)>,
    refused: Vec<u32>,
    unknown: Vec<u32>,
}

/// Writes increasing values until `is_over`; repeats none. Adds the confirmed ones to `count`.
async fn write(backend: &SystemdDbusBackend, name: &str, count: &AtomicUsize, is_over: &AtomicBool) -> Written {
    let mut written = Written::default();
    let mut value = 0;
    while !is_over.load(Ordering::Relaxed) {
        value += 1;
        match apply(backend, counter(name, value)).await {
            Ok(applied) => {
                written.confirmed.push((value, applied.revision));
                count.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => match error.kind() {
                ErrorKind::Unavailable => {
                    written.refused.push(value);
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                ErrorKind::OutcomeUnknown => written.unknown.push(value),
                _ => panic!("{name} = {value}: {error:?}"),
            },
        }
    }
    written
}

const KILLS: usize = 20;

#[tokio::test]
#[ignore = "long: needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_bus_that_is_killed_twenty_times_under_load_costs_no_event_and_doubles_none() {
    let test = "a_bus_that_is_killed_twenty_times_under_load_costs_no_event_and_doubles_none";
    let Some(host) = Host::boot(test) else {
        return;
    };
    let backend = host.backend().await;
    let mut watch = backend
        .watch(WatchRequest::of(KindFilter::named("Timer")))
        .await
        .unwrap();
    let (count, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let names = ["a", "b", "c"];
    let kill = async {
        for round in 1..=KILLS {
            let began = Instant::now();
            // During writes, each time at another point.
            while count.load(Ordering::Relaxed) < round * 10 {
                assert!(
                    began.elapsed() < PATIENCE,
                    "it does not come back: {:?}",
                    backend.health().await
                );
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            host.kill_bus();
        }
        is_over.store(true, Ordering::Relaxed);
    };
    let writers = futures::future::join_all(names.map(|name| write(&backend, name, &count, &is_over)));
    let (written, ()) = tokio::join!(writers, kill);
    let end = loop {
        if let Ok(applied) = apply(&backend, counter("end", 1)).await {
            break applied.revision;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };

    let mut told: BTreeMap<String, Vec<(u32, u64)>> = BTreeMap::new();
    let mut last = 0;
    while last < end {
        match watch.next().await.unwrap().unwrap() {
            WatchEvent::Bookmark { .. } => {}
            WatchEvent::Added(got) | WatchEvent::Modified(got) => {
                // All changes that are found after an interruption share one revision; the revisions of one name still
                // differ, which is checked below.
                assert!(got.revision >= last, "revision {} after {last}", got.revision);
                last = got.revision;
                let name = got.resource.reference.name.clone();
                told.entry(name)
                    .or_default()
                    .push((value_of(&got.resource), got.revision));
            }
            other => panic!("{other:?}"),
        }
    }
    let mut sums = [0; 3];
    for (name, written) in names.iter().zip(&written) {
        let told = told.remove(*name).unwrap_or_default();
        assert!(
            told.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1),
            "{name} was told twice or in another order: {told:?}"
        );
        for one in &written.confirmed {
            assert!(
                told.contains(one),
                "{name} = {one:?} was confirmed and not told: {told:?}"
            );
        }
        for (value, _) in &told {
            assert!(
                !written.refused.contains(value),
                "{name} = {value} was refused and told"
            );
        }
        sums[0] += written.confirmed.len();
        sums[1] += written.refused.len();
        sums[2] += written.unknown.len();
    }
    println!(
        "{KILLS} kills: {} writes confirmed, {} refused, {} unknown",
        sums[0], sums[1], sums[2]
    );
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_new_bridge_finds_what_was_applied_and_leaves_it_running() {
    let Some(host) = Host::boot("a_new_bridge_finds_what_was_applied_and_leaves_it_running") else {
        return;
    };
    let backend = host.backend().await;
    apply(
        &backend,
        service("web", "/bin/sleep 1000", "[Install]\nWantedBy=default.target\n"),
    )
    .await
    .unwrap();
    let is_up = |content: &serde_json::Value| content["status"]["lastJob"] == "done";
    let before = until(&backend, "Service", "web", is_up).await;
    drop(backend);
    let backend = host.backend().await;
    let after = get(&backend, "Service", "web").await;
    assert_eq!(after.resource.content["spec"], before.resource.content["spec"]);
    assert_eq!(
        after.resource.content["status"]["mainPid"],
        before.resource.content["status"]["mainPid"]
    );
    assert!(
        after.revision > before.revision,
        "{} after {}",
        after.revision,
        before.revision
    );
    // Earlier watches cannot be resumed.
    let all = WatchRequest::of(KindFilter::ANY).after(before.revision);
    let event = backend.watch(all).await.unwrap().next().await.unwrap().unwrap();
    assert_eq!(event.name(), "reset");
}

/// Returns the error for an apply by a user without permissions, who owns the folder of units, so that only systemd can
/// refuse.
fn refused_to_nobody(host: &Arc<Host>) -> String {
    std::os::unix::fs::chown(host.units(), Some(65534), None).unwrap();
    let its = Arc::clone(host);
    let nobody = std::thread::spawn(move || {
        // For this thread, and those that it starts.
        let uid = rustix::process::Uid::from_raw(65534);
        rustix::thread::set_thread_uid(uid).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let backend = its.backend().await;
            // This user may read everything.
            get(&backend, "Service", "dbus").await;
            apply(&backend, counter("a", 1)).await.unwrap_err()
        })
    });
    let refused = nobody.join().unwrap();
    assert_eq!(refused.kind(), ErrorKind::Denied, "{refused:?}");
    let left = std::fs::read_dir(host.units()).unwrap();
    let left: Vec<_> = left.map(|file| file.unwrap().file_name()).collect();
    assert!(left.iter().all(|name| name == ".revoada-systemd-dbus"), "{left:?}");
    refused.to_string()
}

#[test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
fn who_may_not_change_units_is_denied_and_changes_nothing() {
    let Some(host) = Host::boot("who_may_not_change_units_is_denied_and_changes_nothing") else {
        return;
    };
    // There is no polkit here, so systemd refuses by itself.
    let refused = refused_to_nobody(&Arc::new(host));
    assert!(refused.starts_with("polkit denied"), "{refused}");
}

#[test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv, pkcheck"]
fn polkit_is_named_where_it_is_what_denies() {
    let Some(host) = Host::boot("polkit_is_named_where_it_is_what_denies") else {
        return;
    };
    std::os::unix::fs::symlink("/lib/systemd/system/polkit.service", host.path("units/polkit.service")).unwrap();
    host.call(&["Reload"]);
    let host = Arc::new(host);
    let refused = refused_to_nobody(&host);
    assert!(
        refused.starts_with("polkit denied") && refused.contains("Interactive authentication required"),
        "{refused}"
    );
    assert_eq!(host.property("polkit.service", "Unit", "ActiveState"), "s \"active\"");
}

#[tokio::test]
async fn a_bus_that_is_not_there_is_waited_for_or_refused_as_the_config_says() {
    use revoada_bridges::systemd::{OpenSystemdError, SystemdBus, SystemdConfig};

    let mut config = SystemdConfig::on(SystemdBus::At("unix:path=/nowhere/bus".to_owned()));
    let backend = SystemdDbusBackend::open(config.clone()).await.unwrap();
    let refused = apply(&backend, counter("a", 1)).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unavailable);
    let health = backend.health().await;
    assert!(
        !health.is_healthy() && health.checks[0].detail.contains("/nowhere/bus"),
        "{health:?}"
    );

    config.patient = false;
    config.patience = Duration::from_millis(100);
    let refused = SystemdDbusBackend::open(config).await.err().unwrap();
    assert!(
        matches!(&refused, OpenSystemdError::NotRead { why, .. } if why.contains("/nowhere/bus")),
        "{refused}"
    );
    let refused = SystemdDbusBackend::open(SystemdConfig::on(SystemdBus::At("nonsense".to_owned())))
        .await
        .err()
        .unwrap();
    assert!(matches!(refused, OpenSystemdError::Address { .. }), "{refused}");
}
