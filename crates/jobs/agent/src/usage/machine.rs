//! The load of the whole machine, from `/proc/stat` and `/proc/meminfo` (proc(5)).

use revoada_scheduler::MeasuredMachine;

/// The kernel's counters at one time.
#[derive(Debug, Clone, Copy)]
pub(super) struct MachineReading {
    /// The time of all cores since the boot, and the part in which they were idle or waited for a disk.
    all_ticks: u64,
    idle_ticks: u64,
    memory_total_bytes: u64,
    memory_available_bytes: u64,
}

impl MachineReading {
    /// Reads the counters. It blocks.
    pub fn take() -> Option<Self> {
        let read = |path| std::fs::read_to_string(path).ok();
        Self::parse(&read("/proc/stat")?, &read("/proc/meminfo")?)
    }

    fn parse(stat: &str, meminfo: &str) -> Option<Self> {
        // The later columns are the times of guests, which the first two include.
        let columns = stat.lines().next()?.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = columns.map_while(|column| column.parse().ok()).collect();
        let bytes = |name: &str| {
            let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
            Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
        };
        Some(Self {
            all_ticks: ticks.iter().sum(),
            idle_ticks: ticks.get(3..5)?.iter().sum(),
            memory_total_bytes: bytes("MemTotal:")?,
            memory_available_bytes: bytes("MemAvailable:")?,
        })
    }

    /// Returns the load between an earlier reading and this one.
    pub fn since(&self, before: &Self) -> MeasuredMachine {
        let all = self.all_ticks.saturating_sub(before.all_ticks);
        let idle = self.idle_ticks.saturating_sub(before.idle_ticks);
        MeasuredMachine {
            busy_permille: 1_000 * all.saturating_sub(idle) / all.max(1),
            memory_used_bytes: self.memory_total_bytes.saturating_sub(self.memory_available_bytes),
            memory_total_bytes: self.memory_total_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_disk_is_no_load_and_caches_are_not_in_use() {
        let meminfo = "MemTotal:  4096 kB\nMemFree:  512 kB\nMemAvailable:  3072 kB\n";
        let before = MachineReading::parse("cpu  10 0 10 100 0 0 0 0 5 0\ncpu0 1", meminfo).unwrap();
        let after = MachineReading::parse("cpu  30 0 15 150 25 0 0 0 9 0\ncpu0 1", meminfo).unwrap();
        let expected = MeasuredMachine {
            busy_permille: 250,
            memory_used_bytes: 1 << 20,
            memory_total_bytes: 4 << 20,
        };
        assert_eq!(after.since(&before), expected);
    }
}
