//! Process trees that fork all the time, in each kind of hierarchy.

use std::fs;

use super::place::{TestCgroup, TestHierarchy, until};
use crate::guard::PodGroups;

/// A process that starts the next one and exits, so that no list of processes is up to date; and two that fork all the
/// time. All end when their file is removed.
const FORKS: &str = "\
case $1 in
next) sh \"$0\" next & ;;
loop) while [ -e \"$0\" ]; do (: & ) ; done ;;
*) sh \"$0\" loop & sh \"$0\" loop & sh \"$0\" next & wait ;;
esac
";

fn check(test: &str, hierarchy: TestHierarchy) {
    let Some(cgroup) = TestCgroup::new(test, hierarchy) else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("forks.sh");
    fs::write(&file, FORKS).unwrap();
    let mut first = cgroup.start(
        "kubepods/burstable/pod1/container",
        &format!("exec sh {}", file.display()),
    );
    let mut other = cgroup.start("system", "exec sleep 600");
    until("a tree of processes", || {
        (cgroup.processes("kubepods").len() > 3 && !cgroup.processes("system").is_empty()).then_some(())
    });

    let pods = PodGroups::find(&cgroup.0).unwrap();
    let mut kills = 0;
    until("the kill", || {
        kills += 1;
        (pods.kill().unwrap() == 0).then_some(())
    });
    assert!(cgroup.processes("kubepods").is_empty());
    assert!(file.exists(), "nothing else ended them");
    println!("{hierarchy:?}: nothing is left after {kills} kills");
    assert!(!first.wait().unwrap().success());
    assert!(other.try_wait().unwrap().is_none(), "it is no Pod's");
    other.kill().unwrap();
    other.wait().unwrap();
}

#[test]
fn a_tree_that_forks_all_the_time_is_killed_in_cgroup_v1() {
    check(
        "guard::a_tree_that_forks_all_the_time_is_killed_in_cgroup_v1",
        TestHierarchy::Freezer,
    );
}

#[test]
fn a_tree_that_forks_all_the_time_is_killed_where_it_cannot_be_frozen() {
    check(
        "guard::a_tree_that_forks_all_the_time_is_killed_where_it_cannot_be_frozen",
        TestHierarchy::Pids,
    );
}

#[test]
fn a_tree_that_forks_all_the_time_is_killed_in_cgroup_v2() {
    check(
        "guard::a_tree_that_forks_all_the_time_is_killed_in_cgroup_v2",
        TestHierarchy::Unified,
    );
}

#[test]
fn a_paused_container_is_killed_in_cgroup_v1() {
    let test = "guard::a_paused_container_is_killed_in_cgroup_v1";
    let Some(cgroup) = TestCgroup::new(test, TestHierarchy::Freezer) else {
        return;
    };
    let mut paused = cgroup.start("kubepods/pod1", "exec sleep 600");
    until("the process", || {
        (!cgroup.processes("kubepods").is_empty()).then_some(())
    });
    fs::write(cgroup.0.join("kubepods/pod1/freezer.state"), "FROZEN").unwrap();
    let pods = PodGroups::find(&cgroup.0).unwrap();
    until("the kill", || (pods.kill().unwrap() == 0).then_some(()));
    assert!(!paused.wait().unwrap().success());
}

#[test]
fn a_group_of_threads_does_not_hide_other_processes() {
    let test = "guard::a_group_of_threads_does_not_hide_other_processes";
    let Some(cgroup) = TestCgroup::new(test, TestHierarchy::Unified) else {
        return;
    };
    let mut process = cgroup.start("kubepods/pod1", "exec sleep 600");
    until("the process", || {
        (!cgroup.processes("kubepods").is_empty()).then_some(())
    });
    let threads = cgroup.0.join("kubepods/pod1/threads");
    fs::create_dir(&threads).unwrap();
    fs::write(threads.join("cgroup.type"), "threaded").unwrap();
    assert!(fs::read_to_string(threads.join("cgroup.procs")).is_err());
    let pods = PodGroups::find(&cgroup.0).unwrap();
    until("the kill", || (pods.kill().unwrap() == 0).then_some(()));
    assert!(!process.wait().unwrap().success());
}

#[test]
fn the_groups_of_pods_are_found_by_the_names_of_both_drivers_at_any_depth() {
    let root = tempfile::tempdir().unwrap();
    let make = |group: &str| fs::create_dir_all(root.path().join(group)).unwrap();
    let pods = [
        "memory/kubepods",
        "pids/kubepods",
        "systemd/kubepods.slice",
        "systemd/own.slice/own-kubepods.slice",
    ];
    pods.iter().for_each(|group| make(&format!("{group}/pod1")));
    ["memory/own-kubepods", "systemd/kubepods.service", "pids/user"]
        .into_iter()
        .for_each(make);
    std::os::unix::fs::symlink("memory", root.path().join("link")).unwrap();
    let found = PodGroups::find(root.path()).unwrap();
    let mut found: Vec<_> = found
        .trees()
        .map(|tree| tree.strip_prefix(root.path()).unwrap().to_owned())
        .collect();
    found.sort();
    assert_eq!(found, pods.map(std::path::PathBuf::from));
}
