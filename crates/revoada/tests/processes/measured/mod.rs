//! Tests that measure times. Each has the machine for itself.

mod addresses;
mod content;
mod crowds;
mod declarations;
mod hand_over;
mod jobs;
mod upgrades;
mod writer;

use crate::support::{PATIENCE, until};

/// Returns a number of the line with this label in one of the kernel's files about a process.
fn kernel_number(pid: u32, file: &str, label: &str, column: usize) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let line = text.lines().find_map(|line| line.trim_start().strip_prefix(label));
    line.unwrap().split_whitespace().nth(column).unwrap().parse().unwrap()
}

/// Returns one of the sizes of a process in proc_pid_status(5).
fn megabytes(pid: u32, label: &str) -> f64 {
    kernel_number(pid, "status", label, 0) * 1024.0 / 1e6
}

/// Waits until a node has released the pages of its start, and lets the kernel forget their peak.
async fn comes_to_rest(pid: u32) {
    until("the node has released the pages of its start", PATIENCE, async || {
        let released = megabytes(pid, "VmHWM:") - megabytes(pid, "VmRSS:");
        (released > 5.0).then_some(()).ok_or(format!("{released} MB"))
    })
    .await;
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
}
