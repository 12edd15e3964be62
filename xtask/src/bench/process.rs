//! Figures of a process from the kernel.

use std::fs;

use anyhow::{Context, Result};

/// The kernel counts processor time for user space in hundredths of a second (`USER_HZ`).
const TICK_US: f64 = 10_000.0;
/// The fields of proc_pid_stat(5) with a time in user mode. The time in the kernel follows each.
const OWN_TIMES: usize = 14;
const CHILDREN_TIMES: usize = 16;

/// The processor time that a process took until now, its threads' included, in microseconds.
pub fn cpu_us(pid: u32) -> Result<f64> {
    read_cpu_us(pid, OWN_TIMES)
}

/// The processor time of all children that a process has waited for, and of theirs, in microseconds.
pub fn children_cpu_us(pid: u32) -> Result<f64> {
    read_cpu_us(pid, CHILDREN_TIMES)
}

fn read_cpu_us(pid: u32, field: usize) -> Result<f64> {
    let path = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    parse_cpu_us(&text, field).with_context(|| format!("cannot parse {path}: {text}"))
}

/// Adds a field and the next one. Field 2 is a name in brackets, which may have blanks.
fn parse_cpu_us(stat: &str, field: usize) -> Option<f64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(field - 3);
    let mut ticks = || fields.next()?.parse::<f64>().ok();
    Some((ticks()? + ticks()?) * TICK_US)
}

/// A field of `/proc/PID/status`, in bytes: `VmRSS`, `RssAnon`.
pub fn memory_bytes(pid: u32, field: &str) -> Result<f64> {
    counted(&format!("/proc/{pid}/status"), field).map(|kibibytes| kibibytes * 1024.0)
}

/// The number of bytes that a process has written to disk.
pub fn written_bytes(pid: u32) -> Result<f64> {
    counted(&format!("/proc/{pid}/io"), "write_bytes")
}

fn counted(path: &str, field: &str) -> Result<f64> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let number = line.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("{path} has no {field}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_knows_its_processor_time_and_memory() {
        let stat = "12 (a ) b) S 1 12 12 0 -1 4194560 100 0 0 0 250 50 7 2 20 0 3 0 7 1 2";
        assert_eq!(parse_cpu_us(stat, OWN_TIMES), Some(3_000_000.0));
        assert_eq!(parse_cpu_us(stat, CHILDREN_TIMES), Some(90_000.0));
        let own = std::process::id();
        assert!(cpu_us(own).is_ok() && memory_bytes(own, "VmRSS").unwrap() > 0.0 && written_bytes(own).is_ok());
    }
}
