//! Reads of jobs in a cluster without a majority.

use serde_json::Value;

use super::{JobsRig, raw_job};
use crate::support::{PATIENCE, until};

#[tokio::test]
async fn a_follower_without_a_majority_answers_stale_reads_and_no_others() {
    let mut rig = JobsRig::prepare("quorum-3m", 3);
    rig.start().await;
    rig.submit(0, &raw_job("web", "exec sleep 600")).await;
    let left = (rig.cluster.leader().await + 1) % 3;
    // A linearizable read: the follower has applied the job.
    rig.revoada(left, &["list", "ConfigMap"]);
    for node in (0..3).filter(|node| *node != left) {
        rig.power_off(node);
    }
    let read = |path: &str| rig.call(left, "GET", path, &Value::Null);
    let jobs = until("the jobs are listed", PATIENCE, async || read("/v1/jobs?stale")).await;
    assert_eq!(jobs[0]["ID"], "web");
    assert_eq!(read("/v1/nodes?stale=true").unwrap().as_array().unwrap().len(), 3);
    assert_eq!(read("/v1/job/web?stale&index=1000000&wait=10m").unwrap()["ID"], "web");
    let missing = read("/v1/job/other?stale").unwrap_err();
    assert!(
        missing.contains(" 404 ") && missing.contains("x-nomad-knownleader: false"),
        "{missing}"
    );
    assert!(read("/v1/jobs?stale=false").unwrap_err().contains("No cluster leader"));
}
