//! Exclusive work under partitions and power losses.
//!
//! All hosts share this machine's files, so each copy of the task holds one lock for as long as it lives, and one that cannot
//! get the lock writes that down.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use super::{JobsRig, raw_job};
use crate::support::{Hosts, PATIENCE, not_run, until};

/// The leader waits for 24 s.
const MOVES_WITHIN: Duration = Duration::from_secs(90);

async fn never_twice(rounds: usize) {
    if let Some(why) = Hosts::missing() {
        return not_run("jobs::exclusive", &why);
    }
    let hosts = Hosts::new(3);
    let mut rig = JobsRig::prepare_on(&hosts, "quorum-3m");
    rig.start().await;
    let (lock, starts) = (rig.file("lock", ""), rig.file("starts", ""));
    // It ignores its stop signal.
    let script = format!(
        "trap '' INT TERM; exec 9< {}; if flock -n 9; then echo alone; else echo twice; fi >> {}; exec sleep 3600",
        lock.display(),
        starts.display()
    );
    let mut job = raw_job("db", &script);
    job["Meta"] = json!({"exclusive": "true"});
    rig.submit(0, &job).await;
    let mut started = started_after(&starts, 0).await;
    for round in 0..rounds {
        let lost = rig.node_of(&rig.runs(0, "db", 1).await[0]);
        hosts.cut(&[lost]);
        // In turns: a partition, a power loss, and a partition in which the node's process dies too.
        match round % 3 {
            0 => {}
            1 => rig.power_off(lost),
            _ => rig.cluster.nodes[lost].kill(),
        }
        started = started_after(&starts, started).await;
        hosts.heal();
        if !rig.cluster.nodes[lost].is_running() {
            rig.cluster.nodes[lost].start();
        }
        rig.all_are_ready().await;
    }
    println!("{started} starts in {rounds} rounds, none beside another");
}

/// Waits for another start of the task, and returns the number of all. None may have run beside another.
async fn started_after(starts: &Path, before: usize) -> usize {
    until("the task starts elsewhere", MOVES_WITHIN, async || {
        let text = fs::read_to_string(starts).unwrap();
        assert!(!text.contains("twice"), "{text}");
        Some(text.lines().count()).filter(|count| *count > before).ok_or(text)
    })
    .await
}

#[tokio::test]
async fn exclusive_work_of_a_machine_that_is_cut_off_is_dead_before_it_starts_elsewhere() {
    never_twice(1).await;
}

/// A plain file stands for the device, because no test may reset its machine.
#[tokio::test]
async fn a_watchdog_that_cannot_reset_the_machine_holds_back_only_exclusive_work() {
    if let Some(why) = Hosts::missing() {
        return not_run("jobs::exclusive", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on(&hosts, "solo");
    rig.cluster.nodes[0].config.watchdog = Some(rig.file("watchdog", ""));
    rig.start().await;
    let mut job = raw_job("db", "exec sleep 3600");
    job["Meta"] = json!({"exclusive": "true"});
    rig.submit(0, &job).await;
    rig.submit(0, &raw_job("web", "exec sleep 3600")).await;
    rig.runs(0, "web", 1).await;
    until("the events name the watchdog", PATIENCE, async || {
        let events = rig.call(0, "GET", "/v1/job/db/allocations", &Value::Null)?.to_string();
        let is_named = events.contains("needs the watchdog") && events.contains("os error 25");
        is_named.then_some(()).ok_or(events)
    })
    .await;
    assert_eq!(rig.running(0, "db"), Ok(Vec::new()));
    let status = |job| rig.revoada(0, &["job", "status", job]);
    assert!(status("db").contains("is exclusive") && !status("web").contains("is exclusive"));
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn exclusive_work_never_runs_twice_in_thirty_power_losses_and_partitions() {
    never_twice(30).await;
}

#[tokio::test]
async fn the_writer_of_a_shared_volume_waits_until_its_cut_off_node_reports_its_end() {
    if let Some(why) = Hosts::missing() {
        return not_run("jobs::exclusive", &why);
    }
    let hosts = Hosts::new(3);
    let mut rig = JobsRig::prepare_on(&hosts, "quorum-3m");
    let (lock, starts, folder) = (
        rig.file("lock", ""),
        rig.file("starts", ""),
        tempfile::tempdir().unwrap(),
    );
    for node in &mut rig.cluster.nodes {
        let nas = serde_json::from_value(json!({"path": folder.path(), "shared": true})).unwrap();
        node.config
            .jobs
            .get_or_insert_default()
            .volumes
            .insert("nas".to_owned(), nas);
    }
    rig.start().await;
    let script = format!(
        "exec 9< {}; if flock -n 9; then echo alone; else echo twice; fi >> {}; exec sleep 3600",
        lock.display(),
        starts.display()
    );
    let mut job = raw_job("db", &script);
    job["TaskGroups"][0]["Volumes"] = json!({"nas": {"Name": "nas", "Type": "host", "Source": "nas"}});
    rig.submit(0, &job).await;
    let started = started_after(&starts, 0).await;
    let lost = rig.node_of(&rig.runs(0, "db", 1).await[0]);
    hosts.cut(&[lost]);
    until("health names the remedies", MOVES_WITHIN, async || {
        let health = super::rig::printed(&rig.command((lost + 1) % 3, &["health"]).output().unwrap());
        let words = Vec::from_iter(health.split_whitespace()).join(" ");
        words.contains("bring that node back").then_some(()).ok_or(health)
    })
    .await;
    assert_eq!(fs::read_to_string(&starts).unwrap(), "alone\n");
    hosts.heal();
    started_after(&starts, started).await;
}
