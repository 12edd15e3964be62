//! Tests that measure times. Each has the machine for itself.
//!
//! docs/benchmarks.md has their figures and goals. Where some machines miss a goal, the test has a wider bound, which
//! only a broken mechanism exceeds.

mod addresses;
mod content;
mod crowds;
mod declarations;
mod hand_over;
mod jobs;
mod upgrades;
mod writer;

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
