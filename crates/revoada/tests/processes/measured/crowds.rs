//! Many machines that join at once.

use std::process::Child;
use std::time::Duration;

use tokio::time::Instant;

use crate::support::{Machine, PATIENCE, POLL_INTERVAL, Site, config_map};

/// Joins 50 real machines to a cluster of one, four at a time, under writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: cargo xtask test --long"]
async fn fifty_machines_join_within_thirty_seconds() {
    let site = Site::new();
    let first = site.first("lab");
    let client = first.client();
    let writes = tokio::spawn(async move {
        let mut longest = Duration::ZERO;
        for number in 0.. {
            let started = Instant::now();
            if client.apply(&config_map(&format!("w{number}"), "x")).await.is_err() {
                break;
            }
            longest = longest.max(started.elapsed());
            if longest > PATIENCE {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        longest
    });
    let machines: Vec<Machine> = (0..50).map(|number| site.machine(&format!("m{number}"))).collect();
    let started = Instant::now();
    for four in machines.chunks(4) {
        let joining: Vec<Child> = four
            .iter()
            .map(|machine| machine.spawn(&["join"], &first.token(&[])))
            .collect();
        for child in joining {
            let output = child.wait_with_output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
    }
    let took = started.elapsed();
    assert!(!writes.is_finished(), "a write failed or stalled during the joins");
    first.kill();
    let longest = writes.await.unwrap();
    println!("50 machines joined within {took:?}; the longest write took {longest:?}");
    assert!(took <= Duration::from_secs(30), "{took:?}");
    assert!(longest <= Duration::from_millis(500), "{longest:?}");
    // The nodes have had the time to log the first joins as refusals.
    for machine in &machines {
        let log = std::fs::read_to_string(machine.folder.join("node.log")).unwrap();
        let is_refusal = |line: &&str| line.contains("a node was refused") || line.contains("refuse each other");
        assert_eq!(log.lines().find(is_refusal), None);
    }
}
