//! A guard whose node is killed.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use revoada_core::error::ErrorChain;
use revoada_core::fencing::{BootTime, FenceLease, FenceTiming, GuardReport, GuardState};

use super::place::{TestCgroup, TestHierarchy, until};
use crate::detached::DetachedCommand;
use crate::guard::{GuardFolder, GuardSetup, boot_time, run};

/// Its presence makes [`a_process_of_this_test`] a guard with this folder.
const FOLDER: &str = "REVOADA_TEST_GUARD";
/// The guard's cgroups.
const CGROUPS: &str = "REVOADA_TEST_CGROUPS";

/// The last lease. It is granted when the node is dead already, so that a slow test cannot miss a renewal.
const HOLD: Duration = Duration::from_millis(300);
/// All others.
const LONG: Duration = Duration::from_secs(600);

/// The guard of the tests below, in a process of its own. Alone it does nothing.
#[test]
fn a_process_of_this_test() {
    let (Some(folder), Some(cgroups)) = (std::env::var_os(FOLDER), std::env::var_os(CGROUPS)) else {
        return;
    };
    let setup = GuardSetup {
        kubelet: Path::new(&folder).join("kubelet.pid"),
        note: Path::new(&folder).join("note"),
        volumes: Path::new(&folder).join("volumes"),
        folder: folder.into(),
        cgroups: cgroups.into(),
        watchdog: None,
        target: Command::new("cat"),
        abort_volumes: crate::guard::AbortVolumes(Box::new(|| ())),
    };
    panic!("{}", ErrorChain(&run(setup).unwrap_err()));
}

/// Starts a shell that starts a guard, as a node would.
fn start_parent(folder: &Path, cgroup: &TestCgroup) -> Child {
    let test = "guard::tests::survival::a_process_of_this_test";
    let log = fs::File::create(folder.join("log")).unwrap();
    Command::new("/bin/sh")
        .args(["-c", &format!("\"$0\" --exact {test} --nocapture & wait")])
        .arg(std::env::current_exe().unwrap())
        .envs([(FOLDER, folder), (CGROUPS, &cgroup.0)])
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap()
}

fn wait_for(folder: &GuardFolder, what: &str, check: impl Fn(&GuardReport) -> bool) -> GuardReport {
    until(what, || folder.report().unwrap().filter(&check))
}

/// Starts what a node would start as its kubelet.
fn start_kubelet(folder: &Path) {
    // It also ends with its folder, if the test fails.
    let script = format!("while [ -e {} ]; do sleep 0.1; done", folder.display());
    let kubelet = DetachedCommand {
        name: "kubelet",
        file: Path::new("/bin/sh"),
        arguments: &["-c".to_owned(), script],
        fingerprint: "1",
        version: "1",
        folder,
        log: Path::new("/dev/null"),
        environment: &[],
    };
    kubelet.start().unwrap();
}

fn check(test: &str, hierarchy: TestHierarchy) {
    let Some(cgroup) = TestCgroup::new(test, hierarchy) else {
        return;
    };
    let place = tempfile::tempdir().unwrap();
    let folder = GuardFolder::open(place.path()).unwrap();
    start_kubelet(place.path());
    let note = place.path().join("note");
    fs::write(&note, "").unwrap();
    // It writes the time at which it runs: that of `CLOCK_BOOTTIME`.
    let beats = place.path().join("beats");
    let script = "while read -r up _ </proc/uptime; do echo \"$up\"; sleep 0.005; done";
    let mut pod = cgroup.start("kubepods/pod1", &format!("{{ {script}; }} >{}", beats.display()));
    let mut node = start_parent(place.path(), &cgroup);
    wait_for(&folder, "the guard's start", |report| report.state == GuardState::Open);
    assert!(
        pod.try_wait().unwrap().is_none(),
        "a guard without a lease kills nothing"
    );

    let grant = |session, hold| {
        let lease = FenceLease {
            session,
            sent: boot_time(),
            timing: FenceTiming::with_hold(hold),
        };
        folder.grant(&lease).unwrap();
        lease
    };
    grant(1, LONG);
    let report = wait_for(&folder, "the lease", |report| report.session == Some(1));
    assert_eq!(report.state, GuardState::Open, "{report:?}");
    node.kill().unwrap();
    node.wait().unwrap();
    let last = grant(1, HOLD);

    wait_for(&folder, "the end", |report| report.state == GuardState::Closed);
    assert!(!pod.wait().unwrap().success());
    assert!(cgroup.processes("kubepods").is_empty());
    let beats = fs::read_to_string(&beats).unwrap();
    let last_beat: f64 = beats.lines().last().unwrap().parse().unwrap();
    let last_beat = BootTime::since_boot(Duration::from_secs_f64(last_beat));
    let ran_for = last_beat.since(last.sent);
    println!("{hierarchy:?}: it ran for {ran_for:?} after the last renewal");
    assert!(ran_for < HOLD, "it ran for {ran_for:?}");
    let kubelet = revoada_system::helper::AdoptedProcess::find(&place.path().join("kubelet.pid")).unwrap();
    assert!(kubelet.is_none(), "the kubelet is running");

    // An answer that comes too late does not open it again, and another session does.
    let late = grant(1, LONG);
    let next = wait_for(&folder, "the next look", |report| report.looked > late.sent);
    assert_eq!(next.state, GuardState::Closed);
    grant(2, LONG);
    let open = |report: &GuardReport| report.state == GuardState::Open && report.session == Some(2);
    wait_for(&folder, "the next session", open);
    assert_eq!(cgroup.processes("revoada-guard").len(), 1);

    // Once its node has left the cluster, it exits with the last lease.
    fs::remove_file(&note).unwrap();
    grant(2, HOLD);
    until("the exit", || {
        cgroup.processes("revoada-guard").is_empty().then_some(())
    });
}

#[test]
fn a_guard_outlives_its_node_and_closes_in_time_with_cgroup_v1() {
    check(
        "guard::a_guard_outlives_its_node_and_closes_in_time_with_cgroup_v1",
        TestHierarchy::Freezer,
    );
}

#[test]
fn a_guard_outlives_its_node_and_closes_in_time_with_cgroup_v2() {
    check(
        "guard::a_guard_outlives_its_node_and_closes_in_time_with_cgroup_v2",
        TestHierarchy::Unified,
    );
}
