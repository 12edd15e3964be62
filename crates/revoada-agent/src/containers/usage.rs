//! The resources that a container uses, from its control group.
//!
//! Rejected: the engine's `stats`, which takes a second or two for each answer and rounds its numbers.

use std::path::Path;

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
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The fields after the program's name begin with the third.
    let field = |number: usize| {
        stat.rsplit_once(") ")?
            .1
            .split(' ')
            .nth(number - 3)?
            .parse::<u64>()
            .ok()
    };
    let tick_ns = 1_000_000_000 / rustix::param::clock_ticks_per_second().max(1);
    let time_ns = |unified: &str, legacy: &str, number: usize| {
        let ticks = || value("cpuacct", "cpuacct.stat", legacy).or_else(|| field(number));
        let time = value("", "cpu.stat", unified).map(|us| us.saturating_mul(1_000));
        time.or_else(|| Some(ticks()?.saturating_mul(tick_ns)))
    };
    let resident = value("", "memory.stat", "anon").or_else(|| value("memory", "memory.stat", "total_rss"));
    Some(TaskUsage {
        resident_bytes: resident.or_else(|| Some(field(24)? * rustix::param::page_size() as u64))?,
        user_ns: time_ns("user_usec", "user", 14)?,
        system_ns: time_ns("system_usec", "system", 15)?,
    })
}
