//! The state of a process, from `/proc/PID/stat` (proc_pid_stat(5)).
//!
//! The second field is the name of the program in parentheses. It may contain spaces, parentheses and bytes that are not
//! UTF-8, so the other fields are counted from the last `)`. Rejected: the crate `procfs`, which is large for one line.

use std::{fs, io};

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
    threads: u64,
    /// Time of its start, since the boot. It exists from the fork on, and never changes.
    pub start_ticks: u64,
    /// Its virtual memory.
    pub virtual_bytes: u64,
    /// Its resident memory.
    pub resident_pages: u64,
}

impl ProcessStat {
    /// Reads the state of a process.
    ///
    /// # Errors
    /// The process does not exist, or has been reaped.
    pub fn read(pid: impl Into<i64>) -> io::Result<Self> {
        let line = fs::read(format!("/proc/{}/stat", pid.into()))?;
        Self::parse(&line).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Parses the content of a `stat` file.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(line);
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        // Numbered as in the manual, where the field after the name is the third.
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Self {
            state: fields.first()?.chars().next()?,
            parent: field(4)?.try_into().ok()?,
            user_ticks: field(14)?,
            system_ticks: field(15)?,
            children_user_ticks: field(16)?,
            children_system_ticks: field(17)?,
            threads: field(20)?,
            start_ticks: field(22)?,
            virtual_bytes: field(23)?,
            resident_pages: field(24)?,
        })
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

/// Returns the id of this boot of the machine. With it, a process id and a start time identify a process.
///
/// # Errors
/// `/proc` is not mounted.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_whatever_the_program_is_called() {
        let line =
            b"7 (a) \xff (c) Z 1 7 7 0 -1 4194560 9 0 0 0 150 50 6 5 20 0 4 0 1000 4096 3 18446744073709551615 1\n";
        let expected = ProcessStat {
            state: 'Z',
            parent: 1,
            user_ticks: 150,
            system_ticks: 50,
            children_user_ticks: 6,
            children_system_ticks: 5,
            threads: 4,
            start_ticks: 1000,
            virtual_bytes: 4096,
            resident_pages: 3,
        };
        assert_eq!(ProcessStat::parse(line), Some(expected));
        assert!(!expected.has_exited());
        assert!(ProcessStat { threads: 1, ..expected }.has_exited());
    }
}
