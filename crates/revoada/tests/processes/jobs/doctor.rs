//! The checks of a machine, with a real trial volume.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::Value;

use super::JobsRig;
use super::rig::{declare_steady, printed};
use crate::support::{PATIENCE, missing, not_run, until};

/// Stands in for mke2fs. It counts its runs, fails while the file `broken` exists, and waits while `held` does.
const FORMATTER: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
echo >> runs
while [ -e held ]; do sleep 0.1; done
[ ! -e broken ] || { echo out of order >&2; exit 1; }
PATH=/usr/sbin:/sbin exec mke2fs "$@"
"#;

/// Returns the number of trials and of their engines that run for a node below this folder.
fn trial_processes(folder: &Path) -> usize {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|process| fs::read_to_string(process.path().join("cmdline")).ok());
    lines
        .filter(|line| line.contains("\0mirror\0trial") && line.contains(folder.to_str().unwrap()))
        .count()
}

#[tokio::test]
async fn a_failed_trial_is_shown_and_repeated_and_a_killed_one_leaves_nothing() {
    let probe = [
        "unshare",
        "--mount",
        "test",
        "-w",
        "/dev/fuse",
        "-a",
        "-w",
        "/dev/loop-control",
    ];
    if let Some(why) = missing(&["mke2fs", "e2fsck", "resize2fs"], &probe) {
        return not_run("jobs::doctor", &why);
    }
    let mut rig = JobsRig::prepare_as("solo", 1, declare_steady);
    let folder = rig.cluster.path().to_owned();
    fs::set_permissions(rig.file("mke2fs", FORMATTER), fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap());
    rig.cluster.nodes[0].environment.push(("PATH".to_owned(), path));
    let runs = || fs::read(folder.join("runs")).unwrap_or_default().len();
    let mount_check = |rig: &JobsRig| {
        let output = rig.command(0, &["doctor", "-o", "json"]).output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", printed(&output)));
        let mut checks = report["items"][0]["checks"].as_array().unwrap().iter();
        (
            checks.find(|check| check["name"] == "mount").unwrap().clone(),
            output.status.code(),
        )
    };

    let held = rig.file("held", "");
    rig.start().await;
    until("the trial has begun", 3 * PATIENCE, async || {
        (runs() == 1).then_some(()).ok_or_else(String::new)
    })
    .await;
    assert_eq!(trial_processes(&folder), 2);
    rig.cluster.nodes[0].kill();
    until("the trial has ended", 3 * PATIENCE, async || {
        (trial_processes(&folder) == 0).then_some(()).ok_or_else(String::new)
    })
    .await;

    let broken = rig.file("broken", "");
    fs::remove_file(held).unwrap();
    rig.start().await;
    let (check, code) = mount_check(&rig);
    assert_eq!((&check["state"], code), (&"failed".into(), Some(1)), "{check}");
    assert!(
        check["detail"].as_str().unwrap().contains("out of order") && check["remedy"].is_string(),
        "{check}"
    );

    fs::remove_file(broken).unwrap();
    until("the trial passes", 3 * PATIENCE, async || {
        let check = mount_check(&rig).0;
        (check["state"] == "passed").then_some(()).ok_or(check.to_string())
    })
    .await;
    assert_eq!(trial_processes(&folder), 0);
}
