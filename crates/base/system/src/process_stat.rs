//! The processes of this machine and their states, from `/proc/PID/stat` (proc_pid_stat(5)).
//!
//! Supervisors and guards read all processes again and again. So this opens only that file, and not the folder of each process
//! as `procfs::all_processes` does.

use std::{fs, io};

use procfs::FromRead as _;
use procfs::process::Stat;

/// Fields of a process's `stat`. Times are in clock ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessStat {
    /// The letter of its state, such as `R` or `Z`.
    state: char,
    /// Id of its parent.
    pub parent: i32,
    /// Its time in user mode.
    pub user_ticks: u64,
    /// Its time in the kernel.
    pub system_ticks: u64,
    /// Time in user mode of the children that it has reaped.
    pub children_user_ticks: u64,
    /// Their time in the kernel.
    pub children_system_ticks: u64,
    /// Number of its threads.
    threads: i64,
    /// Time of its start, since the boot. It exists from the fork on, and never changes.
    pub start_ticks: u64,
    /// Its resident memory.
    pub resident_pages: u64,
}

impl ProcessStat {
    /// Reads the state of a process.
    ///
    /// # Errors
    /// The process does not exist, or has been reaped.
    pub fn read(pid: impl Into<i64>) -> io::Result<Self> {
        let stat = Stat::from_file(format!("/proc/{}/stat", pid.into()));
        stat.map(|stat| Self::of(&stat)).map_err(io::Error::other)
    }

    fn of(stat: &Stat) -> Self {
        Self {
            state: stat.state,
            parent: stat.ppid,
            user_ticks: stat.utime,
            system_ticks: stat.stime,
            children_user_ticks: stat.cutime.unsigned_abs(),
            children_system_ticks: stat.cstime.unsigned_abs(),
            threads: stat.num_threads,
            start_ticks: stat.starttime,
            resident_pages: stat.rss,
        }
    }

    /// Returns true if all its threads have exited. A process whose first thread alone has exited is a zombie, too.
    pub fn has_exited(&self) -> bool {
        matches!(self.state, 'Z' | 'X') && self.threads <= 1
    }

    /// Returns true if a signal or a debugger has stopped it.
    pub fn is_stopped(&self) -> bool {
        matches!(self.state, 'T' | 't')
    }
}

/// Returns the ids of all processes that this one sees. It blocks.
pub fn process_ids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns the id of this boot of the machine. With it, a process id and a start time identify a process.
///
/// # Errors
/// `/proc` is not mounted.
pub fn boot_id() -> io::Result<String> {
    procfs::sys::kernel::random::boot_id().map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_whatever_the_program_is_called() {
        let line = b"7 (a) \xff (c) Z 1 7 7 0 -1 4194560 9 0 0 0 150 50 6 5 20 0 4 0 1000 4096 3 18446744073709551615 \
              1 0 0 0 0 0 0 0 0 0 0 0 17\n";
        let expected = ProcessStat {
            state: 'Z',
            parent: 1,
            user_ticks: 150,
            system_ticks: 50,
            children_user_ticks: 6,
            children_system_ticks: 5,
            threads: 4,
            start_ticks: 1000,
            resident_pages: 3,
        };
        assert_eq!(ProcessStat::of(&Stat::from_read(&line[..]).unwrap()), expected);
        assert!(!expected.has_exited());
        assert!(ProcessStat { threads: 1, ..expected }.has_exited());
    }
}
