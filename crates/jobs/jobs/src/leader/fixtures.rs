//! A scheduler's state for the tests of the leader.

use revoada_jobspec::{JobTarget, admit_job};
use revoada_scheduler::{DriverHealth, JobRegistration, MetaEntry, NodeFingerprint, WorkCommand, WorkId, WorkState};
use serde_json::json;

/// Returns a state with the untrusted nodes `n1`, `n2` and so on, whose ids are their numbers.
pub fn cluster(nodes: u128) -> WorkState {
    let mut state = WorkState::default();
    state.take_over(1);
    for number in 1..=nodes {
        let driver = DriverHealth {
            healthy: true,
            ..DriverHealth::default()
        };
        let join = WorkCommand::RegisterNode {
            node: WorkId(number),
            name: format!("n{number}"),
            trusted: false,
            fingerprint: NodeFingerprint {
                cpu_mhz: 1 << 30,
                memory_mb: 1 << 30,
                disk_mb: 1 << 30,
                drivers: [("docker".to_owned(), driver)].into(),
                ..NodeFingerprint::default()
            },
        };
        state.execute(join, 1).unwrap();
    }
    state
}

/// Returns the submission of a job with `count` allocations on each of `nodes`, which are separated by spaces.
pub fn register(name: &str, count: u32, nodes: &str, has_group_names: bool) -> WorkCommand {
    let group = |node: &str| {
        json!({
            "Name": node,
            "Count": count,
            "Constraints": [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": node}],
            "Tasks": [{"Name": "main", "Driver": "docker", "Config": {"image": "web"}}],
        })
    };
    let mut job = json!({"ID": name, "TaskGroups": nodes.split(' ').map(group).collect::<Vec<_>>()});
    if has_group_names {
        MetaEntry::FromCompose.write_to(&mut job);
    }
    let target = JobTarget {
        region: "global",
        namespace: None,
    };
    WorkCommand::Register(JobRegistration {
        job: admit_job(job, target).unwrap().job,
        ..JobRegistration::default()
    })
}
