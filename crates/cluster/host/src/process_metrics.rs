//! The metrics that Prometheus' client libraries export about every process, read from proc(5).

use std::{fmt, fs};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use revoada_system::process_stat::ProcessStat;

/// Returns the metrics `process_*` in Prometheus' text format, without those that cannot be read. The text has no end
/// marker, so more metrics can follow.
pub(crate) fn text() -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ProcessMetrics));
    let mut text = String::new();
    encode_registry(&mut text, &registry).expect("writing numbers to a string does not fail");
    text
}

#[derive(Debug)]
struct ProcessMetrics;

impl Collector for ProcessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, value) in measure() {
            let (kind, help) = describe(name);
            // `encode_counter` would add `_total` to the sample alone, which only OpenMetrics' parsers understand.
            let mut sample = encoder.encode_descriptor(name, help, None, kind)?;
            if value as i64 as f64 == value {
                sample.encode_gauge(&(value as i64))?;
            } else {
                sample.encode_gauge(&value)?;
            }
        }
        Ok(())
    }
}

fn measure() -> Vec<(&'static str, f64)> {
    let read = |file: &str| fs::read_to_string(format!("/proc/{file}")).ok();
    let open_fds = fs::read_dir("/proc/self/fd").ok().map(Iterator::count);
    let mut metrics = Vec::new();
    let stat = read("self/stat").and_then(|line| ProcessStat::parse(line.as_bytes()));
    if let (Some(stat), Some(boot)) = (stat, read("stat")) {
        metrics.extend(of_stat(
            &stat,
            &boot,
            rustix::param::clock_ticks_per_second() as f64,
            rustix::param::page_size() as f64,
        ));
    }
    if let Some(limits) = read("self/limits") {
        metrics.extend(of_limits(&limits));
    }
    // Reading the folder opens it.
    metrics.extend(open_fds.map(|count| ("process_open_fds", count.saturating_sub(1) as f64)));
    metrics
}

fn describe(name: &str) -> (MetricType, &'static str) {
    match name {
        "process_cpu_seconds_total" => (MetricType::Counter, "Total user and system CPU time, in seconds"),
        "process_start_time_seconds" => (MetricType::Gauge, "Start time of the process since 1970, in seconds"),
        "process_resident_memory_bytes" => (MetricType::Gauge, "Resident memory, in bytes"),
        "process_virtual_memory_bytes" => (MetricType::Gauge, "Virtual memory, in bytes"),
        "process_virtual_memory_max_bytes" => (MetricType::Gauge, "Maximum of virtual memory, in bytes"),
        "process_max_fds" => (MetricType::Gauge, "Maximum number of open file descriptors"),
        _ => (MetricType::Gauge, "Number of open file descriptors"),
    }
}

/// Returns the metrics of `/proc/self/stat`. `boot` is `/proc/stat`, which has the time of the boot.
fn of_stat(stat: &ProcessStat, boot: &str, ticks_per_second: f64, page_bytes: f64) -> Vec<(&'static str, f64)> {
    let booted = boot
        .lines()
        .find_map(|line| line.strip_prefix("btime ")?.trim().parse::<f64>().ok());
    let seconds = |ticks: u64| ticks as f64 / ticks_per_second;
    let mut metrics = vec![(
        "process_cpu_seconds_total",
        seconds(stat.user_ticks + stat.system_ticks),
    )];
    metrics.extend(booted.map(|booted| ("process_start_time_seconds", booted + seconds(stat.start_ticks))));
    metrics.push(("process_virtual_memory_bytes", stat.virtual_bytes as f64));
    metrics.push(("process_resident_memory_bytes", stat.resident_pages as f64 * page_bytes));
    metrics
}

/// Reads `/proc/self/limits`.
fn of_limits(limits: &str) -> Vec<(&'static str, f64)> {
    let soft = |name: &str| {
        let limit = limits.lines().find_map(|line| line.strip_prefix(name))?;
        match limit.split_whitespace().next()? {
            // As Prometheus' libraries write it: the largest value of the system call.
            "unlimited" => Some(u64::MAX as f64),
            limit => limit.parse().ok(),
        }
    };
    let metrics = [
        ("process_max_fds", soft("Max open files")),
        ("process_virtual_memory_max_bytes", soft("Max address space")),
    ];
    metrics
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_the_kernel_are_read_whatever_the_program_is_called() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 9 0 0 0 150 50 0 0 20 0 4 0 1000 4096 3 18446744073709551615 1";
        assert_eq!(
            of_stat(
                &ProcessStat::parse(stat.as_bytes()).unwrap(),
                "cpu 1 2\nbtime 100\n",
                100.0,
                4096.0
            ),
            [
                ("process_cpu_seconds_total", 2.0),
                ("process_start_time_seconds", 110.0),
                ("process_virtual_memory_bytes", 4096.0),
                ("process_resident_memory_bytes", 12_288.0),
            ]
        );
        let limits = "Limit  Soft Limit  Hard Limit  Units\nMax open files  1024  4096  files\n\
                      Max address space  unlimited  unlimited  bytes\n";
        assert_eq!(
            of_limits(limits),
            [
                ("process_max_fds", 1024.0),
                ("process_virtual_memory_max_bytes", u64::MAX as f64)
            ]
        );
    }

    #[test]
    fn each_sample_has_the_name_of_its_type_line_and_no_end_marker_follows() {
        let text = text();
        assert_eq!(text.matches("# TYPE process_").count(), 7);
        assert!(
            text.contains("# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total "),
            "{text}"
        );
        assert!(!text.contains("# EOF"), "{text}");
    }
}
