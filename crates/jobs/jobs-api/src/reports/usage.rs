//! The CPU and memory of jobs and nodes, which the leader collects from the agents for each request.
//!
//! An agent may be untrusted, so its figures count only for the allocations that the scheduler has placed on its node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use futures::StreamExt as _;
use revoada_client::PathBuilder;
use revoada_client::job_reports::{NodeLoad, ResourceUsage, UsageReport};
use revoada_core::access::AccessVerb;
use revoada_core::access::cluster_resource::NODES;
use revoada_scheduler::{
    Allocation, MeasuredMachine, MeasuredTask, USAGE_STEP, USAGE_STEPS_KEPT, UsageSample, WorkId, WorkNode,
    WorkNodeStatus,
};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::call::{NomadAnswer, NomadCall, read_body, with_index};
use crate::limits::{USAGE_BYTES_MAX, USAGE_NODES_MAX, USAGE_WAIT_MAX};
use crate::permission::{JOBS, NomadPermission};
use crate::query::ALL_NAMESPACES;

/// Answers with the usage of one job, or of the jobs that the caller may list.
pub(crate) async fn of_jobs(call: &mut NomadCall) -> NomadAnswer {
    let job = call.query.get("job").map(|name| call.key(name));
    let needed = match (&job, call.query.namespace()) {
        (Some(job), _) => Some(NomadPermission::on_job(AccessVerb::Get, JOBS, job)),
        (None, ALL_NAMESPACES) => None,
        (None, namespace) => Some(NomadPermission::list_jobs(namespace)),
    };
    let (standing, state) = (call.require_all(needed.as_slice()).await?, call.committed());
    let is_listed = |one: &&Arc<Allocation>| {
        call.query.covers(&one.job.namespace) && NomadPermission::list_jobs(&one.job.namespace).is_granted(&standing)
    };
    let mut allocations: Vec<Arc<Allocation>> = match &job {
        Some(job) => state.allocations_of_job(job).cloned().collect(),
        None => state.all::<Allocation>().filter(is_listed).cloned().collect(),
    };
    let mut path = PathBuilder::new("/v1/client/usage");
    match (&job, call.query.flag("history")?) {
        (Some(job), true) => {
            path = path
                .parameter("namespace", Some(&job.namespace))
                .parameter("history", Some(&job.name))
        }
        _ => allocations.retain(|one| !one.state.status.is_terminal()),
    }
    let is_ready = |node: &WorkId| {
        state
            .get::<WorkNode>(node)
            .is_some_and(|node| node.status == WorkNodeStatus::Ready)
    };
    let nodes = allocations.iter().map(|one| one.node).filter(is_ready).collect();
    let answers = ask_nodes(call, nodes, &path.build()).await;
    let report = call
        .server
        .offload(Box::new(move || Ok(json!(usage_report(&allocations, &answers)))));
    Ok(with_index(call.json(&report.await?), state.index()))
}

fn usage_report(allocations: &[Arc<Allocation>], answers: &BTreeMap<WorkId, Vec<MeasuredTask>>) -> UsageReport {
    let by_id: BTreeMap<WorkId, &Arc<Allocation>> = allocations.iter().map(|one| (one.id, one)).collect();
    let silent = allocations
        .iter()
        .filter(|one| !one.state.status.is_terminal() && !answers.contains_key(&one.node));
    let silent: BTreeSet<String> = silent.map(|one| one.node_name.clone()).collect();
    let mut report = UsageReport {
        step_seconds: USAGE_STEP.as_secs(),
        silent_nodes: silent.into_iter().collect(),
        ..UsageReport::default()
    };
    // Newest first, because all histories end now.
    let mut sums: BTreeMap<&str, Vec<UsageSample>> = BTreeMap::new();
    for (node, tasks) in answers {
        for task in tasks {
            let is_own = |one: &&&Arc<Allocation>| one.node == *node && one.reserved.contains_key(&task.task);
            let Some(allocation) = by_id.get(&task.allocation).filter(is_own) else {
                continue;
            };
            if let Some(sample) = task.current {
                let tasks = report.allocations.entry(allocation.id.to_string()).or_default();
                tasks.insert(task.task.clone(), usage_of(sample));
            }
            for (age, sample) in task.history.iter().rev().take(USAGE_STEPS_KEPT).enumerate() {
                let sum = sums.entry(&allocation.group).or_default();
                sum.resize(sum.len().max(age + 1), UsageSample::default());
                sum[age] = sum[age].plus(*sample);
            }
        }
    }
    for (group, sum) in sums {
        report
            .history
            .insert(group.to_owned(), sum.into_iter().rev().map(usage_of).collect());
    }
    report
}

fn usage_of(sample: UsageSample) -> ResourceUsage {
    ResourceUsage {
        cpu_percent: sample.millicores as f64 / 10.0,
        memory_bytes: sample.memory_bytes,
    }
}

/// Answers with the load of the nodes that the parameters `node` name.
pub(crate) async fn of_nodes(call: &mut NomadCall) -> NomadAnswer {
    call.require(NomadPermission::on_cluster(AccessVerb::Get, NODES))
        .await?;
    let (state, names) = (call.committed(), call.query.all("node").collect::<BTreeSet<_>>());
    let is_asked = |node: &&Arc<WorkNode>| node.status == WorkNodeStatus::Ready && names.contains(&*node.name);
    let nodes = state.all::<WorkNode>().filter(is_asked).map(|node| node.id).collect();
    let answers: BTreeMap<WorkId, MeasuredMachine> = ask_nodes(call, nodes, "/v1/client/load").await;
    let loads = answers.into_iter().filter_map(|(id, machine)| {
        let allocations = state.allocations_of_node(id);
        Some(NodeLoad {
            node: state.get::<WorkNode>(&id)?.name.clone(),
            cpu_percent: machine.busy_permille.min(1_000) as f64 / 10.0,
            memory_used_bytes: machine.memory_used_bytes.min(machine.memory_total_bytes),
            memory_total_bytes: machine.memory_total_bytes,
            allocations: allocations.filter(|one| !one.state.status.is_terminal()).count() as u64,
        })
    });
    Ok(with_index(call.json(&json!(loads.collect::<Vec<_>>())), state.index()))
}

/// Reads a path from the agents of nodes, and returns the answers that arrive in time.
async fn ask_nodes<T: DeserializeOwned>(call: &NomadCall, nodes: BTreeSet<WorkId>, path: &str) -> BTreeMap<WorkId, T> {
    let answers =
        futures::stream::iter(nodes).map(|node| async move { Some((node, ask_node(call, node, path).await?)) });
    let answers = answers
        .buffer_unordered(USAGE_NODES_MAX)
        .take_until(tokio::time::sleep(USAGE_WAIT_MAX));
    let answers: Vec<Option<(WorkId, T)>> = answers.collect().await;
    answers.into_iter().flatten().collect()
}

async fn ask_node<T: DeserializeOwned>(call: &NomadCall, node: WorkId, path: &str) -> Option<T> {
    let request = Request::get(path).body(Body::empty()).ok()?;
    let response = call.cluster().ask_agent(node, request).await.ok()?;
    serde_json::from_slice(&read_body(response.into_body(), USAGE_BYTES_MAX).await.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_are_added_from_their_ends_and_a_node_speaks_only_for_its_own_allocations() {
        let allocation = |id: u128| {
            Arc::new(Allocation {
                id: WorkId(id),
                node: WorkId(id),
                node_name: format!("node-{id}"),
                group: "web".to_owned(),
                reserved: [("t".to_owned(), Default::default())].into(),
                ..Allocation::default()
            })
        };
        let sample = |millicores| UsageSample {
            millicores,
            memory_bytes: 1,
        };
        let measured = |id: u128, history: &[u64]| MeasuredTask {
            allocation: WorkId(id),
            task: "t".to_owned(),
            current: Some(sample(125)),
            history: history.iter().copied().map(sample).collect(),
        };
        let answers = BTreeMap::from([
            (WorkId(1), vec![measured(1, &[10, 20, 30]), measured(3, &[1_000])]),
            (WorkId(2), vec![measured(2, &[100])]),
        ]);
        let report = usage_report(&[1, 2, 3].map(allocation), &answers);
        let history: Vec<f64> = report.history["web"].iter().map(|usage| usage.cpu_percent).collect();
        assert_eq!((history, report.allocations.len()), (vec![1.0, 2.0, 13.0], 2));
        assert_eq!(report.allocations[&WorkId(1).to_string()]["t"].cpu_text(), "12.5%");
        assert_eq!(report.silent_nodes, ["node-3"]);
    }
}
