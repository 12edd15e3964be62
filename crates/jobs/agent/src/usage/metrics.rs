//! The metrics of the node's tasks, in Prometheus' text format.

use revoada_scheduler::TaskPhase;

use super::meter::TaskMeter;
use super::{NodeUsage, TaskKey};
use crate::allocation::AgentShared;

/// The values of one task.
struct TaskMetrics {
    labels: String,
    cpu_ns: u64,
    memory_bytes: u64,
    restarts: u32,
    is_healthy: bool,
}

/// A metric that every task has.
struct TaskMetric {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    value: fn(&TaskMetrics) -> f64,
}

const METRICS: [TaskMetric; 4] = [
    TaskMetric {
        name: "revoada_task_cpu_seconds_total",
        kind: "counter",
        help: "User and system CPU time of a task, in seconds",
        value: |task| task.cpu_ns as f64 / 1e9,
    },
    TaskMetric {
        name: "revoada_task_memory_bytes",
        kind: "gauge",
        help: "Resident memory of a task, in bytes",
        value: |task| task.memory_bytes as f64,
    },
    TaskMetric {
        name: "revoada_task_restarts_total",
        kind: "counter",
        help: "Restarts of a task in its allocation",
        value: |task| task.restarts.into(),
    },
    TaskMetric {
        name: "revoada_task_healthy",
        kind: "gauge",
        help: "1 if a task runs and the checks of its allocation pass",
        value: |task| u8::from(task.is_healthy).into(),
    },
];

/// Returns the metrics of the tasks of all allocations that have not ended. The text has no end marker, so more metrics can
/// follow.
pub(crate) fn text(agent: &AgentShared, usage: &NodeUsage) -> String {
    let (states, mut tasks) = (agent.states.borrow().clone(), Vec::new());
    for runner in agent.all_runners() {
        let Some(state) = states.get(&runner.id).filter(|state| !state.status.is_terminal()) else {
            continue;
        };
        let (context, id) = (runner.context(), runner.id.to_string());
        let (allocation, meters) = (&context.allocation, usage.tasks.lock());
        for (name, task) in &state.tasks {
            let meter = meters.get(&TaskKey {
                allocation: runner.id,
                task: name.clone(),
            });
            tasks.push(TaskMetrics {
                // Prometheus sets the label `job` itself, to the name of the scrape.
                labels: labels(&[
                    ("namespace", &allocation.job.namespace),
                    ("job_name", &allocation.job.name),
                    ("group", &allocation.group),
                    ("task", name),
                    ("allocation", &id),
                ]),
                cpu_ns: meter.map_or(0, |meter| meter.cpu_total_ns),
                memory_bytes: meter.and_then(TaskMeter::current).unwrap_or_default().memory_bytes,
                restarts: task.restarts,
                is_healthy: task.phase == TaskPhase::Running && state.services.iter().all(|service| service.healthy),
            });
        }
    }
    render(&tasks)
}

fn labels(pairs: &[(&str, &str)]) -> String {
    let escaped = |value: &str| value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let pairs = pairs
        .iter()
        .map(|(name, value)| format!("{name}=\"{}\"", escaped(value)));
    pairs.collect::<Vec<_>>().join(",")
}

fn render(tasks: &[TaskMetrics]) -> String {
    let mut text = String::new();
    for metric in METRICS.iter().filter(|_| !tasks.is_empty()) {
        let name = metric.name;
        text += &format!("# HELP {name} {}.\n# TYPE {name} {}\n", metric.help, metric.kind);
        for task in tasks {
            text += &format!("{name}{{{}}} {}\n", task.labels, (metric.value)(task));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_end_its_label_or_its_line() {
        let text = render(&[TaskMetrics {
            labels: labels(&[("job_name", "a\"} 1\nb\\")]),
            cpu_ns: 1_500_000_000,
            memory_bytes: 4_096,
            restarts: 2,
            is_healthy: false,
        }]);
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"revoada_task_cpu_seconds_total{job_name="a\"} 1\nb\\"} 1.5"#,
            r#"revoada_task_memory_bytes{job_name="a\"} 1\nb\\"} 4096"#,
            r#"revoada_task_restarts_total{job_name="a\"} 1\nb\\"} 2"#,
            r#"revoada_task_healthy{job_name="a\"} 1\nb\\"} 0"#,
        ];
        assert_eq!(samples, expected);
    }
}
