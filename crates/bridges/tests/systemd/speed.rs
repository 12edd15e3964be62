//! Measurement: speed of the bridge, compared with the goals. The figures are printed with `--nocapture`.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant, SystemTime};

use futures::StreamExt as _;
use futures::future::{join_all, try_join_all};
use revoada_bridges::systemd::SystemdBus;
use revoada_bridges::systemd::manager::{SystemdClient, UnitOperation};
use revoada_core::resource::Resource;
use revoada_store::{ApplyRequest, KindFilter, StoreBackend as _, WatchEvent, WatchRequest};
use tokio::time::interval;

use crate::support::{Host, apply, service, unit, until};

const UNITS: usize = 1_000;
/// Number of writers during the measurement of the mirror's delay, the interval of their changes, and the number of
/// changes.
const WRITERS: usize = 32;
const CHANGES_EVERY: Duration = Duration::from_millis(8);
const CHANGES: usize = 1_500;

fn names() -> impl Iterator<Item = String> {
    (0..UNITS).map(|number| format!("n{number:04}"))
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_thousand_units_are_applied_within_twenty_seconds() {
    let Some(host) = Host::boot("a_thousand_units_are_applied_within_twenty_seconds") else {
        return;
    };
    let backend = host.backend().await;
    // Services that something else starts, so that all of the measured time is the bridge's.
    let services = |command: &str| -> Vec<Resource> {
        let spec = format!("spec: {{Service: {{ExecStart: {command}}}}}");
        names()
            .map(|name| unit(&format!("kind: Service\nmetadata: {{name: {name}}}\n{spec}\n")))
            .collect()
    };
    let began = Instant::now();
    let applied = backend.apply(ApplyRequest::many(services("/bin/true"))).await.unwrap();
    let together = began.elapsed();
    assert_eq!(applied.len(), UNITS);
    let began = Instant::now();
    let each = services("/bin/false")
        .into_iter()
        .map(|service| apply(&backend, service));
    try_join_all(each).await.unwrap();
    let apart = began.elapsed();
    println!("{UNITS} units: applied in one request in {together:.2?}, changed by as many at once in {apart:.2?}");
    assert!(together.max(apart) <= Duration::from_secs(20));
}

#[tokio::test]
#[ignore = "long: needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_thousand_services_that_are_to_run_all_do() {
    let Some(host) = Host::boot("a_thousand_services_that_are_to_run_all_do") else {
        return;
    };
    // For comparison: systemd alone with the same services, wanted by one target.
    let wants: String = names().map(|name| format!("Wants=own-{name}.service\n")).collect();
    fs::write(host.units().join("own.target"), format!("[Unit]\n{wants}")).unwrap();
    for name in names() {
        let file = host.units().join(format!("own-{name}.service"));
        fs::write(file, "[Service]\nExecStart=/bin/sleep 1000\n").unwrap();
    }
    host.call(&["Reload"]);
    let backend = host.backend().await;
    let began = Instant::now();
    host.call(&["StartUnit", "ss", "own.target", "replace"]);
    for name in names() {
        until(&backend, "Service", &format!("own-{name}"), |content| {
            content["status"]["subState"] == "running"
        })
        .await;
    }
    let by_itself = began.elapsed();

    let began = Instant::now();
    let services = names().map(|name| service(&name, "/bin/sleep 1000", "")).collect();
    backend.apply(ApplyRequest::many(services)).await.unwrap();
    let applied = began.elapsed();
    for name in names() {
        until(&backend, "Service", &name, |content| {
            content["status"]["subState"] == "running"
        })
        .await;
    }
    let running = began.elapsed();
    println!(
        "{UNITS} services: applied in {applied:.2?}, running after {running:.2?}; systemd by itself {by_itself:.2?}"
    );
}

#[tokio::test]
#[ignore = "long: needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn reads_come_from_a_mirror_that_is_behind_by_less_than_a_tenth_of_a_second() {
    let Some(host) = Host::boot("reads_come_from_a_mirror_that_is_behind_by_less_than_a_tenth_of_a_second") else {
        return;
    };
    let backend = host.backend().await;
    // Another client starts and stops them. Targets run nothing, so that systemd can keep up with so many changes.
    let unit_of = |writer: usize| format!("t{writer}");
    for writer in 0..WRITERS {
        let (name, spec) = (unit_of(writer), "{Unit: {DefaultDependencies: false}}");
        let target = unit(&format!("kind: Target\nmetadata: {{name: {name}}}\nspec: {spec}\n"));
        apply(&backend, target).await.unwrap();
    }
    let manager = SystemdClient::connect(&SystemdBus::At(host.address())).await.unwrap();
    let write = |writer| {
        let (manager, unit) = (&manager, format!("{}.target", unit_of(writer)));
        async move {
            let mut turn = interval(CHANGES_EVERY * WRITERS as u32);
            for verb in [UnitOperation::Start, UnitOperation::Stop].into_iter().cycle() {
                turn.tick().await;
                manager.queue(verb, &unit).await.unwrap();
            }
        }
    };
    let request = WatchRequest::of(KindFilter::of("systemd.revoada.dev", "Target"));
    let mut watch = backend.watch(request).await.unwrap();
    let began = SystemTime::now();
    let measured = async {
        let (mut behind, mut last) = (Vec::new(), BTreeMap::new());
        while behind.len() < CHANGES {
            let event = watch.next().await.unwrap().unwrap();
            let now = SystemTime::now();
            let WatchEvent::Modified(got) = event else { continue };
            let Some(since) = got.resource.content["status"]["since"].as_str() else {
                continue;
            };
            let since = humantime::parse_rfc3339(since).unwrap();
            // Other events are not about the state.
            let before = last.insert(got.resource.reference.name.clone(), since);
            if since > before.unwrap_or(began) {
                behind.push(now.duration_since(since).unwrap_or_default());
            }
        }
        behind
    };
    let mut behind = tokio::select! {
        behind = measured => behind,
        _ = join_all((0..WRITERS).map(write)) => unreachable!("they write for ever"),
    };
    let rate = CHANGES as f64 / began.elapsed().unwrap().as_secs_f64();
    behind.sort_unstable();
    let (middle, p99) = (behind[CHANGES / 2], behind[CHANGES * 99 / 100]);
    println!("behind systemd: {middle:.2?} in the middle, {p99:.2?} at p99, under {rate:.0} changes/s");
    assert!(rate >= 100.0, "{rate:.0} changes/s are too few to say anything");
    assert!(p99 <= Duration::from_millis(100));
}
