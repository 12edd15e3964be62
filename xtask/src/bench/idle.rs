//! Measures what three idle servers cost, with an ingress at a floating address, and then with containers that sleep. It needs root.
//!
//! The processor time is that of the whole machines, so it includes systemd and every call of podman.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::json;
use test_machines::{Machine as _, SystemdMachine, Wire};

use super::page::PromisedBound::{self, AtMost};
use super::{BenchmarkRow, BenchmarkRun};
use crate::application::servers::{self, shell};
use crate::application::{FLOATING_ADDRESS, shop};

const COMMAND: &str = "cargo xtask bench idle";

const PROCESSOR_US: &str = "awk '$1 == \"usage_usec\" { print $2 }' /sys/fs/cgroup/cpu.stat";
/// Leaves out the two processes that a container also has with plain podman.
const PRIVATE_KIB: &str = r#"for process in /proc/[0-9]*; do
  grep -qsx -e conmon -e sleep "$process/comm" || cat "$process/smaps_rollup" 2>/dev/null || true
done | awk '$1 == "Pss_Anon:" { sum += $2 } END { print sum }'"#;

/// The cost of all servers together.
struct IdleCost {
    percent_of_core: f64,
    private_mb: f64,
}

pub fn measure(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    if let Some(reason) = servers::reason_not_to_boot() {
        bail!("it {reason}");
    }
    let wire = Wire::new()?;
    let boot = |number| servers::boot_in_namespaces(&wire, number, &bench.base);
    let all = [boot(0)?, boot(1)?, boot(2)?];
    let [first, second, third] = &all;
    servers::share_program(&bench.binary, first.shared())?;
    shop::share(first.shared(), 2)?;
    for server in &all {
        servers::install(server)?;
        shop::import_image(server, "podman")?;
    }
    servers::form_cluster(&[first, second, third], "lab --api jobs")?;
    shell(
        first,
        &format!("revoada ingress enable --address {FLOATING_ADDRESS} --yes"),
    )?;
    let (containers, span) = (bench.size.idle_containers, bench.size.idle_span);
    let empty = idle_cost(&all, span)?;
    first.does(&["sh", "-c", "cat >/mnt/shared/compose.yaml"], &project(containers))?;
    shell(first, "revoada deploy")?;
    let filled = idle_cost(&all, span)?;

    let row = |what: &str, goal, measured| BenchmarkRow::new(format!("idle: {what}"), goal, measured, COMMAND);
    Ok(vec![
        row(
            "three servers with an ingress, % of a core",
            AtMost(3.0),
            empty.percent_of_core,
        ),
        row(
            &format!("the same with {containers} containers, % of a core"),
            AtMost(6.0),
            filled.percent_of_core,
        ),
        row(
            "private memory of a server with an ingress, MB",
            PromisedBound::None,
            empty.private_mb / all.len() as f64,
        ),
        row(
            "private memory that revoada adds to a container, MB",
            AtMost(4.0),
            (filled.private_mb - empty.private_mb) / containers as f64,
        ),
    ])
}

fn project(containers: usize) -> String {
    let service = json!({
        "image": "localhost/shop:1",
        "command": ["sleep", "1000000"],
        // They have to fit on a small machine.
        "deploy": {"resources": {"reservations": {"memory": "10M", "cpus": "0.005"}}},
    });
    let services = (0..containers).map(|number| (format!("s{number}"), service.clone()));
    json!({"name": "idle", "services": serde_json::Map::from_iter(services)}).to_string()
}

/// Lets the work of a start pass for `span`, and then measures for as long.
fn idle_cost(all: &[SystemdMachine<'_>], span: Duration) -> Result<IdleCost> {
    let sum = |script: &str| -> Result<f64> {
        let number = |server| {
            let text = shell(server, script)?;
            text.trim().parse::<f64>().with_context(|| format!("no number: {text}"))
        };
        all.iter().map(|server| number(server)).sum()
    };
    servers::wait_for_health(&all[0])?;
    thread::sleep(span);
    let (before_us, began) = (sum(PROCESSOR_US)?, Instant::now());
    thread::sleep(span);
    let used_s = (sum(PROCESSOR_US)? - before_us) / 1e6;
    Ok(IdleCost {
        percent_of_core: 100.0 * used_s / began.elapsed().as_secs_f64(),
        private_mb: sum(PRIVATE_KIB)? * 1024.0 / 1e6,
    })
}
