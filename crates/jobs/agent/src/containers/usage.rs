//! The resources that a container uses, from its control group.
//!
//! Rejected: the engine's `stats`, which takes a second or two for each answer and rounds its numbers.

use std::path::Path;

use revoada_system::process_stat::ProcessStat;

use crate::driver::TaskUsage;

/// The mount point of control groups.
const CGROUPS: &str = "/sys/fs/cgroup";

/// Measures the container with this first process; without a control group of its own, only that process. It blocks.
pub(super) fn measure(pid: u32, container_id: &str) -> Option<TaskUsage> {
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let value = |controller: &str, file: &str, key: &str| {
        let folder = groups
            .lines()
            .filter(|line| line.contains(container_id))
            .find_map(|line| {
                let (names, path) = line.split_once(':')?.1.split_once(":/")?;
                let is_wanted = names.split(',').any(|name| name == controller);
                is_wanted.then(|| Path::new(CGROUPS).join(controller).join(path))
            })?;
        let text = std::fs::read_to_string(folder.join(file)).ok()?;
        text.lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse::<u64>().ok())
    };
    let stat = ProcessStat::read(pid).ok()?;
    let tick_ns = 1_000_000_000 / rustix::param::clock_ticks_per_second().max(1);
    let time_ns = |unified: &str, legacy: &str, own_ticks: u64| {
        let ticks = || value("cpuacct", "cpuacct.stat", legacy).unwrap_or(own_ticks);
        let time = value("", "cpu.stat", unified).map(|us| us.saturating_mul(1_000));
        time.unwrap_or_else(|| ticks().saturating_mul(tick_ns))
    };
    let resident = value("", "memory.stat", "anon").or_else(|| value("memory", "memory.stat", "total_rss"));
    Some(TaskUsage {
        resident_bytes: resident.unwrap_or(stat.resident_pages * rustix::param::page_size() as u64),
        user_ns: time_ns("user_usec", "user", stat.user_ticks),
        system_ns: time_ns("system_usec", "system", stat.system_ticks),
    })
}
