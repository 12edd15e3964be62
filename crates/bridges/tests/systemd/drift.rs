//! Changes of this bridge's units by others, including other processes of revoada.

use std::fs;

use futures::future::{join, try_join_all};
use revoada_bridges::systemd::SystemdDbusBackend;
use revoada_core::error::ErrorKind;
use revoada_core::resource::Resource;
use revoada_store::{ApplyAction, ApplyRequest, StoreBackend as _, StoreError, StoredResource};

use crate::support::{Host, address, apply, get, service, unit, until};

const INSTALLED: &str = "kind: Service\nmetadata: {name: web}\nspec:\n  Service: {ExecStart: /bin/sleep 1000}\n  Install: {WantedBy: default.target}\n";

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_unit_that_somebody_stopped_or_disabled_is_as_it_was_applied_when_it_is_applied_again() {
    let Some(host) =
        Host::boot("a_unit_that_somebody_stopped_or_disabled_is_as_it_was_applied_when_it_is_applied_again")
    else {
        return;
    };
    let backend = host.backend().await;
    let is_running = |content: &serde_json::Value| content["status"]["subState"] == "running";
    let is_stopped = |content: &serde_json::Value| content["status"]["activeState"] == "inactive";
    let link = host.units().join("default.target.wants/web.service");
    apply(&backend, unit(INSTALLED)).await.unwrap();
    until(&backend, "Service", "web", is_running).await;
    assert!(link.is_symlink());
    assert_eq!(
        apply(&backend, unit(INSTALLED)).await.unwrap().action,
        ApplyAction::Unchanged
    );

    host.call(&["StopUnit", "ss", "web.service", "replace"]);
    until(&backend, "Service", "web", is_stopped).await;
    assert_eq!(
        apply(&backend, unit(INSTALLED)).await.unwrap().action,
        ApplyAction::Updated
    );
    until(&backend, "Service", "web", is_running).await;

    host.call(&["DisableUnitFiles", "asb", "1", "web.service", "true"]);
    assert!(!link.is_symlink());
    assert_eq!(
        apply(&backend, unit(INSTALLED)).await.unwrap().action,
        ApplyAction::Updated
    );
    assert!(link.is_symlink());

    let idle = "kind: Service\nmetadata: {name: idle}\nspec: {active: false, Service: {ExecStart: /bin/sleep 1000}}\n";
    apply(&backend, unit(idle)).await.unwrap();
    host.call(&["StartUnit", "ss", "idle.service", "replace"]);
    until(&backend, "Service", "idle", is_running).await;
    assert_eq!(apply(&backend, unit(idle)).await.unwrap().action, ApplyAction::Updated);
    until(&backend, "Service", "idle", is_stopped).await;
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn of_two_processes_that_change_what_they_have_seen_one_is_refused() {
    let Some(host) = Host::boot("of_two_processes_that_change_what_they_have_seen_one_is_refused") else {
        return;
    };
    let (one, other) = (host.backend().await, host.backend().await);
    let timer = |year: usize| {
        unit(&format!(
            "kind: Timer\nmetadata: {{name: night}}\nspec: {{Timer: {{OnCalendar: {year}-01-01}}}}\n"
        ))
    };
    apply(&one, timer(2099)).await.unwrap();
    for round in 0..20 {
        let file = fs::read_to_string(host.units().join("night.timer")).unwrap();
        let year = file.rsplit_once("OnCalendar=").unwrap().1[..4].to_owned();
        let is_newest = |content: &serde_json::Value| content["spec"].to_string().contains(&year);
        // Both before either changes it: a process sees the newest state, and not every one on the way.
        let seen = [
            until(&one, "Timer", "night", is_newest).await,
            until(&other, "Timer", "night", is_newest).await,
        ];
        let change = async |backend: &SystemdDbusBackend, seen: &StoredResource, year| {
            let request = ApplyRequest {
                if_revision: Some(seen.revision),
                ..ApplyRequest::one(timer(year))
            };
            backend.apply(request).await
        };
        let (one, other) = join(
            change(&one, &seen[0], 2100 + 2 * round),
            change(&other, &seen[1], 2101 + 2 * round),
        )
        .await;
        let refused: Vec<StoreError> = [one, other].into_iter().filter_map(Result::err).collect();
        assert_eq!(refused.len(), 1, "round {round}: {refused:?}");
        assert_eq!(refused[0].kind(), ErrorKind::Conflict, "{}", refused[0]);
    }
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn what_is_to_run_runs_after_a_boot_and_revisions_go_on_though_the_clock_was_set_back() {
    let Some(host) = Host::boot("what_is_to_run_runs_after_a_boot_and_revisions_go_on_though_the_clock_was_set_back")
    else {
        return;
    };
    let backend = host.backend().await;
    apply(&backend, service("web", "/bin/sleep 1000", "")).await.unwrap();
    let running = |content: &serde_json::Value| content["status"]["mainPid"].is_number();
    until(&backend, "Service", "web", running).await;
    let kept = host.units().join(".revoada-systemd-dbus");
    let written = fs::read_to_string(&kept).unwrap();
    let (limit, began) = written.trim().split_once(' ').unwrap();
    assert!(limit.parse::<u64>().unwrap() > get(&backend, "Service", "web").await.revision);
    assert_ne!(began, "0");
    drop(backend);

    // systemd forgets inactive units. Until the next boot it stays stopped.
    host.call(&["StopUnit", "ss", "web.service", "replace"]);
    let stopped = "s \"inactive\"";
    while host.property("web.service", "Unit", "ActiveState") != stopped {
        tokio::task::yield_now().await;
    }
    let backend = host.backend().await;
    apply(&backend, service("other", "/bin/sleep 1000", "")).await.unwrap();
    until(&backend, "Service", "other", running).await;
    assert_eq!(host.property("web.service", "Unit", "ActiveState"), stopped);
    drop(backend);

    // State after another boot, with a clock that was a century ahead before it.
    let ahead = 4_000_000_000_000_000_u64;
    fs::write(&kept, format!("{ahead} 1\n")).unwrap();
    let backend = host.backend().await;
    let web = until(&backend, "Service", "web", running).await;
    assert!(web.revision > ahead);
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn units_that_take_long_to_start_hold_up_nobody_else() {
    let Some(host) = Host::boot("units_that_take_long_to_start_hold_up_nobody_else") else {
        return;
    };
    let backend = host.backend().await;
    // More jobs than systemd gets at once; the last of them wait.
    let last = 299;
    let slow = |number: usize| {
        service(
            &format!("slow{number}"),
            "/bin/sleep 1000",
            "Type=oneshot\nTimeoutStopSec=1",
        )
    };
    let all: Vec<Resource> = (0..=last).map(slow).collect();
    backend.apply(ApplyRequest::many(all)).await.unwrap();
    apply(
        &backend,
        unit("kind: Timer\nmetadata: {name: night}\nspec: {Timer: {OnCalendar: 2099-01-01}}\n"),
    )
    .await
    .unwrap();
    let waits = get(&backend, "Service", &format!("slow{last}")).await;
    assert_eq!(waits.resource.content["status"]["activeState"], "inactive");
    // Deleted units make room.
    let addresses: Vec<_> = (0..100)
        .map(|number| address("Service", &format!("slow{number}")))
        .collect();
    try_join_all(addresses.iter().map(|address| backend.delete(address, None)))
        .await
        .unwrap();
    until(&backend, "Service", &format!("slow{last}"), |content| {
        content["status"]["activeState"] == "activating"
    })
    .await;
}
