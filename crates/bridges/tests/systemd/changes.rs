//! All kinds of changes, and those that are refused.

use std::fs;
use std::os::unix::net::UnixStream;

use revoada_core::error::ErrorKind;
use revoada_store::{ApplyAction, ApplyRequest, ReadOptions, StoreBackend as _, StoreError};

use crate::support::{Host, PATIENCE, address, apply, get, service, unit, until};

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_drop_in_changes_a_unit_of_somebody_else_and_takes_the_change_with_it() {
    let Some(host) = Host::boot("a_drop_in_changes_a_unit_of_somebody_else_and_takes_the_change_with_it") else {
        return;
    };
    fs::write(
        host.path("units/theirs.service"),
        "[Service]\nExecStart=/bin/sleep 1000\nNice=1\n",
    )
    .unwrap();
    host.call(&["StartUnit", "ss", "theirs.service", "replace"]);
    let backend = host.backend().await;
    let running = get(&backend, "Service", "theirs").await;
    let pid = |got: &revoada_store::StoredResource| got.resource.content["status"]["mainPid"].clone();
    let nice = |value: u8| {
        unit(&format!(
            "kind: DropIn\nmetadata: {{name: 50-nice}}\nspec:\n  of: theirs.service\n  restart: true\n  Service: {{Nice: {value}}}\n"
        ))
    };
    for value in [5, 6] {
        let before = pid(&get(&backend, "Service", "theirs").await);
        apply(&backend, nice(value)).await.unwrap();
        let now = until(&backend, "Service", "theirs", |content| {
            content["status"]["mainPid"].is_number() && content["status"]["mainPid"] != before
        })
        .await;
        let stat = fs::read_to_string(host.path("units/theirs.service")).unwrap();
        assert!(stat.contains("Nice=1"), "their file is as it was: {stat}");
        assert_ne!(pid(&now), pid(&running));
        assert_eq!(host.property("theirs.service", "Service", "Nice"), format!("i {value}"));
    }
    backend.delete(&address("DropIn", "50-nice"), None).await.unwrap();
    assert_eq!(host.property("theirs.service", "Service", "Nice"), "i 1");
    assert!(!host.units().join("theirs.service.d").exists());
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn what_systemd_cannot_load_is_refused_and_taken_back() {
    let Some(host) = Host::boot("what_systemd_cannot_load_is_refused_and_taken_back") else {
        return;
    };
    let backend = host.backend().await;
    apply(&backend, service("web", "/bin/sleep 1000", "")).await.unwrap();
    let is_running = |content: &serde_json::Value| content["status"]["lastJob"] == "done";
    let before = until(&backend, "Service", "web", is_running).await;
    let refused = apply(&backend, service("web", "relative/path", "Type=nonsense"))
        .await
        .unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
    let refused = apply(&backend, service("new", "relative/path", "")).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
    assert!(!host.units().join("new.service").exists());
    // A drop-in that breaks a unit of somebody else is refused, too.
    let breaks = "kind: DropIn\nmetadata: {name: a}\nspec: {of: dbus.service, Service: {ExecStart: null}}\n";
    let refused = apply(&backend, unit(breaks)).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
    let after = get(&backend, "Service", "web").await;
    assert_eq!(after, before, "the old one runs on as if nothing had been");

    let several =
        ["x", "w", "z"].map(|name| service(name, if name == "w" { "not/absolute" } else { "/bin/sleep 9" }, ""));
    let error = backend.apply(ApplyRequest::many(several.into())).await.unwrap_err();
    let StoreError::PartlyApplied(partly) = &error else {
        panic!("{error:?}");
    };
    assert_eq!((partly.applied.len(), &*partly.failed.name), (1, "w"));
    let z = backend.get(&address("Service", "z"), ReadOptions::LINEARIZABLE).await;
    assert_eq!(z.unwrap_err().kind(), ErrorKind::NotFound);
    assert!(!host.units().join("z.service").exists());
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn each_kind_of_unit_does_what_it_is_for() {
    let Some(host) = Host::boot("each_kind_of_unit_does_what_it_is_for") else {
        return;
    };
    let backend = host.backend().await;
    let units = [
        "kind: Slice\nmetadata: {name: mine}\nspec: {Slice: {CPUWeight: 50}}\n",
        "kind: Service\nmetadata: {name: echo@}\nspec:\n  Service: {ExecStart: /bin/cat, StandardInput: socket, Slice: mine.slice}\n",
        "kind: Socket\nmetadata: {name: echo}\nspec:\n  active: true\n  Socket: {ListenStream: /run/echo, Accept: true}\n",
        "kind: Service\nmetadata: {name: tick}\nspec: {Service: {Type: oneshot, ExecStart: /bin/touch /run/ticked}}\n",
        "kind: Timer\nmetadata: {name: tick}\nspec:\n  active: true\n  Timer: {OnActiveSec: 1ms, AccuracySec: 1ms}\n",
        "kind: Mount\nmetadata: {name: run-scratch}\nspec:\n  active: true\n  Mount: {What: tmpfs, Where: /run/scratch, Type: tmpfs}\n",
        "kind: Path\nmetadata: {name: seen}\nspec: {active: true, Path: {PathExists: /run/never, Unit: tick.service}}\n",
        "kind: Target\nmetadata: {name: all}\nspec:\n  Unit: {Wants: tick.timer}\n  Install: {WantedBy: default.target}\n",
    ];
    let applied = backend.apply(ApplyRequest::many(units.map(unit).into())).await.unwrap();
    assert!(applied.iter().all(|one| one.action == ApplyAction::Created));
    let states = [
        ("Socket", "echo", "listening"),
        ("Mount", "run-scratch", "mounted"),
        ("Path", "seen", "waiting"),
        ("Target", "all", "active"),
    ];
    for (kind, name, state) in states {
        until(&backend, kind, name, |content| content["status"]["subState"] == state).await;
    }
    until(&backend, "Service", "tick", |content| {
        content["status"]["lastJob"] == "done"
    })
    .await;
    assert!(host.path("run/ticked").exists());
    assert!(host.units().join("default.target.wants/all.target").is_symlink());

    let mut echo = UnixStream::connect(host.path("run/echo")).unwrap();
    std::io::Write::write_all(&mut echo, b"hello").unwrap();
    let mut said = [0; 5];
    std::io::Read::read_exact(&mut echo, &mut said).unwrap();
    assert_eq!(&said, b"hello");

    for one in applied.iter().rev() {
        backend.delete(&one.reference, None).await.unwrap();
    }
    let left: Vec<_> = fs::read_dir(host.units())
        .unwrap()
        .map(|file| file.unwrap().file_name())
        .collect();
    let is_no_unit = |name: &std::ffi::OsString| name == "default.target.wants" || name == ".revoada-systemd-dbus";
    assert!(left.iter().all(is_no_unit), "{left:?}");
    assert_eq!(
        fs::read_dir(host.units().join("default.target.wants")).map_or(0, Iterator::count),
        0
    );
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn without_reloads_a_changed_unit_waits_for_somebody_elses() {
    let Some(host) = Host::boot("without_reloads_a_changed_unit_waits_for_somebody_elses") else {
        return;
    };
    let mut config = host.config();
    config.auto_reload = false;
    let backend = revoada_bridges::systemd::SystemdDbusBackend::open(config)
        .await
        .unwrap();
    apply(&backend, service("web", "/bin/sleep 1000", "")).await.unwrap();
    let running = until(&backend, "Service", "web", |content| {
        content["status"]["mainPid"].is_number()
    })
    .await;
    apply(&backend, service("web", "/bin/sleep 2000", "")).await.unwrap();
    let waits = get(&backend, "Service", "web").await.resource.content;
    assert_eq!(waits["status"]["needsReload"], true);
    assert_eq!(
        waits["status"]["mainPid"],
        running.resource.content["status"]["mainPid"]
    );
    host.call(&["Reload"]);
    until(&backend, "Service", "web", |content| {
        content["status"].get("needsReload").is_none()
    })
    .await;
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_file_that_somebody_changes_or_removes_is_told_as_it_is() {
    let Some(host) = Host::boot("a_file_that_somebody_changes_or_removes_is_told_as_it_is") else {
        return;
    };
    let backend = host.backend().await;
    let nightly = "kind: Timer\nmetadata: {name: night}\nspec: {Timer: {OnCalendar: 2099-01-01}}\n";
    apply(&backend, unit(nightly)).await.unwrap();
    let file = host.units().join("night.timer");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("=2099", "=2098")).unwrap();
    host.call(&["Reload"]);
    let changed = until(&backend, "Timer", "night", |content| {
        content["spec"]["unit"].is_string()
    })
    .await;
    assert_eq!(
        changed.resource.content["spec"]["unit"],
        "[Timer]\nOnCalendar=2098-01-01\n"
    );
    assert_eq!(
        apply(&backend, unit(nightly)).await.unwrap().action,
        ApplyAction::Updated
    );
    assert_eq!(fs::read_to_string(&file).unwrap(), text);

    fs::remove_file(&file).unwrap();
    assert_eq!(
        apply(&backend, unit(nightly)).await.unwrap().action,
        ApplyAction::Updated
    );
    assert_eq!(fs::read_to_string(&file).unwrap(), text);
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_socket_changes_while_its_service_runs() {
    let Some(host) = Host::boot("a_socket_changes_while_its_service_runs") else {
        return;
    };
    let backend = host.backend().await;
    let unlimited = "[Unit]\nStartLimitIntervalSec=0";
    apply(&backend, service("web", "/bin/sleep 1000", unlimited))
        .await
        .unwrap();
    let pid_after = async |before: &serde_json::Value| {
        let is_new = |content: &serde_json::Value| {
            content["status"]["mainPid"].is_number() && content["status"]["mainPid"] != *before
        };
        until(&backend, "Service", "web", is_new).await.resource.content["status"]["mainPid"].clone()
    };
    let mut pid = pid_after(&serde_json::Value::Null).await;
    for number in 0..10 {
        let socket = format!(
            "kind: Socket\nmetadata: {{name: web}}\nspec:\n  active: true\n  Unit: {{DefaultDependencies: 'no', StartLimitIntervalSec: 0}}\n  Socket: {{ListenStream: /run/{number}.sock}}\n"
        );
        apply(&backend, unit(&socket)).await.unwrap();
        pid = pid_after(&pid).await;
        assert_eq!(host.property("web.socket", "Unit", "ActiveState"), "s \"active\"");
    }
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_drop_in_that_moves_restarts_both_units() {
    let Some(host) = Host::boot("a_drop_in_that_moves_restarts_both_units") else {
        return;
    };
    let backend = host.backend().await;
    let pid_after = async |name: &str, before: &serde_json::Value| {
        let is_new = |content: &serde_json::Value| {
            content["status"]["mainPid"].is_number() && content["status"]["mainPid"] != *before
        };
        until(&backend, "Service", name, is_new).await.resource.content["status"]["mainPid"].clone()
    };
    let nice = |of: &str| {
        unit(&format!(
            "kind: DropIn\nmetadata: {{name: nice}}\nspec: {{of: {of}.service, restart: true, Service: {{Nice: 5}}}}\n"
        ))
    };
    for name in ["old", "new"] {
        apply(&backend, service(name, "/bin/sleep 1000", "")).await.unwrap();
    }
    let old = pid_after("old", &serde_json::Value::Null).await;
    let new = pid_after("new", &serde_json::Value::Null).await;
    apply(&backend, nice("old")).await.unwrap();
    let old = pid_after("old", &old).await;
    apply(&backend, nice("new")).await.unwrap();
    pid_after("old", &old).await;
    let new = pid_after("new", &new).await;
    apply(&backend, nice("template@")).await.unwrap();
    pid_after("new", &new).await;
}

fn drop_in(name: &str, of: &str, restart: bool) -> revoada_core::resource::Resource {
    let spec = format!("{{of: {of}.service, restart: {restart}, Service: {{Nice: 5}}}}");
    unit(&format!("kind: DropIn\nmetadata: {{name: {name}}}\nspec: {spec}\n"))
}

/// Starts a service with more lines in its file, and waits until it runs.
async fn start(backend: &revoada_bridges::systemd::SystemdDbusBackend, name: &str, more: &str) {
    apply(backend, service(name, "/bin/sleep 1000", more)).await.unwrap();
    let runs = |content: &serde_json::Value| content["status"]["activeState"] == "active";
    until(backend, "Service", name, runs).await;
}

/// Waits until systemd has no jobs.
async fn until_jobs_end(host: &Host) {
    let has_no_jobs = async || host.call(&["ListJobs"]).trim() == "a(usssoo) 0";
    test_machines::until("systemd has no jobs", PATIENCE, has_no_jobs).await;
}

/// Starts the service `old`, and waits until it has restarted for the drop-in `nice`.
async fn start_with_drop_in(backend: &revoada_bridges::systemd::SystemdDbusBackend) {
    start(backend, "old", "").await;
    let pid = |content: &serde_json::Value| content["status"]["mainPid"].as_u64();
    let before = until(backend, "Service", "old", |content| pid(content).is_some()).await;
    apply(backend, drop_in("nice", "old", true)).await.unwrap();
    let is_new = |content: &serde_json::Value| {
        let is_active = content["status"]["activeState"] == "active";
        is_active && pid(content).is_some() && pid(content) != pid(&before.resource.content)
    };
    until(backend, "Service", "old", is_new).await;
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_drop_in_leaves_a_unit_that_cannot_restart() {
    let Some(host) = Host::boot("a_drop_in_leaves_a_unit_that_cannot_restart") else {
        return;
    };
    let backend = host.backend().await;
    start_with_drop_in(&backend).await;
    start(&backend, "new", "").await;
    let refusal = host.units().join("old.service.d/refusal.conf");
    fs::write(refusal, "[Unit]\nRefuseManualStop=yes\n").unwrap();
    apply(&backend, drop_in("nice", "new", true)).await.unwrap();
    assert_eq!(host.property("new.service", "Service", "Nice"), "i 5");
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn the_rollback_of_a_move_spares_a_unit_that_did_not_restart() {
    let Some(host) = Host::boot("the_rollback_of_a_move_spares_a_unit_that_did_not_restart") else {
        return;
    };
    let backend = host.backend().await;
    start_with_drop_in(&backend).await;
    start(&backend, "new", "").await;
    start(&backend, "fixed", "[Unit]\nRefuseManualStop=yes").await;
    // A restart shows as a job first, and then as another invocation.
    let state = || ["Job", "InvocationID"].map(|name| host.property("new.service", "Unit", name));
    let before = state();
    let changes = [drop_in("fails", "fixed", true), drop_in("nice", "new", false)];
    let error = backend.apply(ApplyRequest::many(changes.into())).await.unwrap_err();
    assert!(format!("{error:?}").contains("TryRestartUnit"), "{error:?}");
    assert_eq!(state(), before);
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn the_rollback_of_a_new_drop_in_leaves_its_unit_running() {
    let Some(host) = Host::boot("the_rollback_of_a_new_drop_in_leaves_its_unit_running") else {
        return;
    };
    let backend = host.backend().await;
    start(&backend, "extended", "").await;
    start(&backend, "fixed", "[Unit]\nRefuseManualStop=yes").await;
    let changes = [drop_in("fails", "fixed", true), drop_in("nice", "extended", true)];
    let error = backend.apply(ApplyRequest::many(changes.into())).await.unwrap_err();
    assert!(format!("{error:?}").contains("TryRestartUnit"), "{error:?}");
    let property = |interface, name| host.property("extended.service", interface, name);
    until_jobs_end(&host).await;
    assert_eq!(property("Unit", "ActiveState"), "s \"active\"");
    assert_eq!(property("Service", "Nice"), "i 0");
}

fn web_socket(path: &str) -> revoada_core::resource::Resource {
    let spec = format!("{{active: true, Unit: {{DefaultDependencies: 'no'}}, Socket: {{ListenStream: {path}}}}}");
    unit(&format!("kind: Socket\nmetadata: {{name: web}}\nspec: {spec}\n"))
}

/// Starts the service `web` and its socket. The service has no process to wait for, so it stops before a rollback.
async fn start_with_socket(host: &Host, backend: &revoada_bridges::systemd::SystemdDbusBackend) {
    let web = service("web", "/bin/true", "Type=oneshot\nRemainAfterExit=yes");
    for resource in [web, web_socket("/run/old.sock")] {
        apply(backend, resource).await.unwrap();
        until_jobs_end(host).await;
    }
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_socket_is_rolled_back_while_its_service_runs() {
    let Some(host) = Host::boot("a_socket_is_rolled_back_while_its_service_runs") else {
        return;
    };
    let backend = host.backend().await;
    start_with_socket(&host, &backend).await;
    start(&backend, "fixed", "[Unit]\nRefuseManualStop=yes").await;
    let changes = [drop_in("fails", "fixed", true), web_socket("/run/new.sock")];
    let error = backend.apply(ApplyRequest::many(changes.into())).await.unwrap_err();
    assert!(format!("{error:?}").contains("TryRestartUnit"), "{error:?}");
    until_jobs_end(&host).await;
    for name in ["web.socket", "web.service"] {
        assert_eq!(host.property(name, "Unit", "ActiveState"), "s \"active\"", "{name}");
    }
    UnixStream::connect(host.path("run/old.sock")).unwrap();
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn the_rollback_of_a_deleted_drop_in_restarts_its_unit() {
    let Some(host) = Host::boot("the_rollback_of_a_deleted_drop_in_restarts_its_unit") else {
        return;
    };
    let backend = host.backend().await;
    start_with_socket(&host, &backend).await;
    let spec = "{of: web.socket, restart: true, Socket: {ListenStream: /run/more.sock}}";
    let more = unit(&format!("kind: DropIn\nmetadata: {{name: more}}\nspec: {spec}\n"));
    apply(&backend, more).await.unwrap();
    until_jobs_end(&host).await;
    // The deletion restarts the socket, and then fails to start its service again.
    let folder = host.units().join("web.service.d");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("refusal.conf"), "[Unit]\nRefuseManualStart=yes\n").unwrap();
    let error = backend.delete(&address("DropIn", "more"), None).await.unwrap_err();
    assert!(format!("{error:?}").contains("rejected RestartUnit"), "{error:?}");
    until_jobs_end(&host).await;
    UnixStream::connect(host.path("run/more.sock")).unwrap();
}
