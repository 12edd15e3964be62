//! The resources that an allocation and the machine use. For Nomad's routes they are measured twice for each request.

use std::path::Path;

use axum::response::Response;
use futures::future::join_all;
use revoada_scheduler::NodeFingerprint;
use revoada_system::mount_table::MountTable;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::AllocationHost;
use super::limits::{MEASURE_TIME_MAX, SAMPLE_TIME};
use super::request::{ClientAnswer, ClientQuery, json_answer, on_disk};
use crate::NodeAgent;
use crate::clock::unix_time_ns;
use crate::driver::RunningTask;
use crate::task::AllocationContext;

/// The load of tasks. The shares are percents of one core.
#[derive(Clone, Copy, Default)]
struct TaskLoad {
    resident_bytes: u64,
    user: f64,
    system: f64,
}

fn percent(part: u64, whole: u64) -> f64 {
    100.0 * part as f64 / whole.max(1) as f64
}

fn core_mhz(machine: &NodeFingerprint) -> f64 {
    machine.cpu_mhz as f64 / machine.cores.max(1) as f64
}

async fn measure(task: &RunningTask) -> Option<TaskLoad> {
    let usage = || timeout(MEASURE_TIME_MAX, task.driver.usage(task));
    let (before, started) = (usage().await.ok()??, Instant::now());
    sleep(SAMPLE_TIME).await;
    let after = usage().await.ok()??;
    let elapsed_ns = started.elapsed().as_nanos().try_into().ok()?;
    Some(TaskLoad {
        resident_bytes: after.resident_bytes,
        user: percent(after.user_ns.saturating_sub(before.user_ns), elapsed_ns),
        system: percent(after.system_ns.saturating_sub(before.system_ns), elapsed_ns),
    })
}

fn usage_json(load: TaskLoad, core_mhz: f64) -> Value {
    let busy = load.user + load.system;
    json!({
        "CpuStats": {
            "Measured": ["System Mode", "User Mode", "Percent"], "Percent": busy, "SystemMode": load.system,
            "UserMode": load.user, "TotalTicks": busy / 100.0 * core_mhz, "ThrottledPeriods": 0, "ThrottledTime": 0,
        },
        "MemoryStats": {
            "Measured": ["RSS"], "RSS": load.resident_bytes, "Cache": 0, "Swap": 0, "Usage": 0, "MaxUsage": 0,
            "MappedFile": 0, "KernelUsage": 0, "KernelMaxUsage": 0,
        },
        "DeviceStats": [],
    })
}

/// Answers with the usage of the tasks that run, or of the one with this name.
pub(super) async fn of_allocation(host: &dyn AllocationHost, of: &AllocationContext, only: Option<&str>) -> Response {
    let wanted = of
        .group
        .tasks
        .iter()
        .filter(|task| only.is_none_or(|name| name == task.name));
    let running: Vec<RunningTask> = wanted
        .filter_map(|task| host.running(of.allocation.id, &task.name))
        .collect();
    let loads = join_all(running.iter().map(measure)).await;
    let (mut tasks, mut sum, core_mhz) = (Map::new(), TaskLoad::default(), core_mhz(&host.machine()));
    for (task, load) in running.iter().zip(loads) {
        let Some(load) = load else { continue };
        sum.resident_bytes += load.resident_bytes;
        sum.user += load.user;
        sum.system += load.system;
        let fields = json!({"ResourceUsage": usage_json(load, core_mhz), "Pids": null, "Timestamp": unix_time_ns()});
        tasks.insert(task.task.spec.name.clone(), fields);
    }
    json_answer(&json!({"ResourceUsage": usage_json(sum, core_mhz), "Tasks": tasks, "Timestamp": unix_time_ns()}))
}

/// Answers with the last measurements of all tasks. Those of the job `history` in `namespace` have their history.
pub(super) fn of_tasks(agent: &NodeAgent, query: &ClientQuery) -> Response {
    let wanted = query.text("namespace").zip(query.text("history"));
    let is_wanted = |of: &AllocationContext| wanted == Some((&*of.allocation.job.namespace, &*of.allocation.job.name));
    let mut runners = agent.shared().all_runners();
    runners.retain(|runner| is_wanted(&runner.context()));
    let usage = agent.usage();
    json_answer(&json!(usage.tasks(&|id| runners.iter().any(|runner| runner.id == id))))
}

/// Answers with the usage of the machine.
pub(super) async fn of_machine(host: &dyn AllocationHost) -> ClientAnswer {
    let (folder, core_mhz) = (host.folder(), core_mhz(&host.machine()));
    on_disk(move || {
        let before = kernel_file("stat");
        std::thread::sleep(SAMPLE_TIME);
        let cores = cores_json(&before, &kernel_file("stat"), core_mhz);
        let consumed: f64 = cores.iter().filter_map(|core| core["TotalTicks"].as_f64()).sum();
        let uptime = kernel_file("uptime")
            .split('.')
            .next()
            .and_then(|seconds| seconds.parse::<u64>().ok());
        let disk = disk_json(&folder);
        Ok(json_answer(&json!({
            "Memory": memory_json(&kernel_file("meminfo")), "CPU": cores, "CPUTicksConsumed": consumed,
            "DiskStats": disk.as_slice(), "AllocDirStats": disk, "DeviceStats": null,
            "Uptime": uptime.unwrap_or(0), "Timestamp": unix_time_ns(),
        })))
    })
    .await
}

fn kernel_file(name: &str) -> String {
    std::fs::read_to_string(Path::new("/proc").join(name)).unwrap_or_default()
}

/// Compares two readings of `/proc/stat`.
fn cores_json(before: &str, after: &str, core_mhz: f64) -> Vec<Value> {
    let ticks = |line: &str| -> Vec<u64> { line.split(' ').filter_map(|ticks| ticks.parse().ok()).take(8).collect() };
    let cores = before
        .lines()
        .zip(after.lines())
        .skip(1)
        .take_while(|(line, _)| line.starts_with("cpu"));
    let described = |(before, after): (&str, &str)| {
        let spent: Vec<u64> = ticks(before)
            .iter()
            .zip(ticks(after))
            .map(|(old, new)| new.saturating_sub(*old))
            .collect();
        let &[user, nice, system, idle, waiting, ..] = spent.as_slice() else {
            return None;
        };
        let all = spent.iter().sum();
        let busy = percent(all - idle - waiting, all);
        Some(json!({
            "CPU": after.split(' ').next(), "User": percent(user + nice, all), "System": percent(system, all),
            "Idle": 100.0 - busy, "Total": busy, "TotalPercent": busy, "TotalTicks": busy / 100.0 * core_mhz,
        }))
    };
    cores.filter_map(described).collect()
}

fn memory_json(meminfo: &str) -> Value {
    let bytes = |name: &str| {
        let kib = meminfo
            .lines()
            .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or(0) << 10
    };
    let (total, available) = (bytes("MemTotal:"), bytes("MemAvailable:"));
    json!({"Total": total, "Available": available, "Free": bytes("MemFree:"), "Used": total.saturating_sub(available)})
}

/// Describes the file system of the agent's folder.
fn disk_json(folder: &Path) -> Option<Value> {
    let (space, mounts) = (
        rustix::fs::statvfs(folder).ok()?,
        MountTable::read().unwrap_or_default(),
    );
    let mount = mounts
        .holder_of(&folder.canonicalize().ok()?)
        .cloned()
        .unwrap_or_default();
    let (device, point) = (mount.source.to_string_lossy(), mount.point.to_string_lossy());
    let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
    let (used, available) = (
        bytes(space.f_blocks.saturating_sub(space.f_bfree)),
        bytes(space.f_bavail),
    );
    Some(json!({
        "Device": device, "Mountpoint": point, "Size": bytes(space.f_blocks), "Used": used, "Available": available,
        "UsedPercent": percent(used, used.saturating_add(available)),
        "InodesUsedPercent": percent(space.f_files.saturating_sub(space.f_ffree), space.f_files),
    }))
}
