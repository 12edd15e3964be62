//! The load of the whole machine, from `/proc/stat` and `/proc/meminfo` (proc(5)).

use procfs::{CpuTime, Current as _, CurrentSI as _, KernelStats, Meminfo};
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
        let (kernel, memory) = (KernelStats::current().ok()?, Meminfo::current().ok()?);
        Some(Self::new(&kernel.total, memory.mem_total, memory.mem_available?))
    }

    fn new(cpu: &CpuTime, memory_total_bytes: u64, memory_available_bytes: u64) -> Self {
        let idle_ticks = cpu.idle + cpu.iowait.unwrap_or(0);
        // The times of guests are part of `user` and `nice`.
        let others: u64 = [cpu.irq, cpu.softirq, cpu.steal].into_iter().flatten().sum();
        Self {
            all_ticks: cpu.user + cpu.nice + cpu.system + idle_ticks + others,
            idle_ticks,
            memory_total_bytes,
            memory_available_bytes,
        }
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
    use procfs::FromBufReadSI as _;

    use super::*;

    #[test]
    fn waiting_for_a_disk_is_no_load() {
        let reading = |ticks: &str| {
            let stat = format!("cpu  {ticks}\nctxt 1\nbtime 1\nprocesses 1\n");
            let kernel = KernelStats::from_buf_read(stat.as_bytes(), procfs::current_system_info()).unwrap();
            MachineReading::new(&kernel.total, 4 << 20, 3 << 20)
        };
        let (before, after) = (reading("10 0 10 100 0 0 0 0 5 0"), reading("30 0 15 150 25 0 0 0 9 0"));
        let expected = MeasuredMachine {
            busy_permille: 250,
            memory_used_bytes: 1 << 20,
            memory_total_bytes: 4 << 20,
        };
        assert_eq!(after.since(&before), expected);
    }

    #[test]
    fn the_counters_of_this_machine_can_be_read() {
        let reading = MachineReading::take().unwrap();
        assert!(reading.all_ticks > 0 && reading.memory_available_bytes < reading.memory_total_bytes);
    }
}
