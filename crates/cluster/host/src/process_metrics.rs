//! The metrics that Prometheus' client libraries export about every process, read from proc(5).

use std::{fmt, fs};

use procfs::process::{LimitValue, Limits, Process, Stat};
use procfs::{CurrentSI as _, KernelStats};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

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
    let open_fds = fs::read_dir("/proc/self/fd").ok().map(Iterator::count);
    let mut metrics = Vec::new();
    if let Ok(own) = Process::myself() {
        metrics.extend(own.stat().iter().flat_map(of_stat));
        metrics.extend(own.limits().iter().flat_map(of_limits));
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

fn of_stat(stat: &Stat) -> Vec<(&'static str, f64)> {
    let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
    let started = KernelStats::current().map(|kernel| kernel.btime as f64 + seconds(stat.starttime));
    let mut metrics = vec![("process_cpu_seconds_total", seconds(stat.utime + stat.stime))];
    metrics.extend(started.ok().map(|started| ("process_start_time_seconds", started)));
    metrics.push(("process_virtual_memory_bytes", stat.vsize as f64));
    metrics.push(("process_resident_memory_bytes", (stat.rss * procfs::page_size()) as f64));
    metrics
}

fn of_limits(limits: &Limits) -> [(&'static str, f64); 2] {
    let number = |limit: &LimitValue| match limit {
        // As Prometheus' libraries write it: the largest value of the system call.
        LimitValue::Unlimited => u64::MAX as f64,
        LimitValue::Value(value) => *value as f64,
    };
    [
        ("process_max_fds", number(&limits.max_open_files.soft_limit)),
        (
            "process_virtual_memory_max_bytes",
            number(&limits.max_address_space.soft_limit),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::UNIX_EPOCH;

    use rustix::process::{Resource, getrlimit};

    use super::*;

    #[test]
    fn the_values_are_in_seconds_and_bytes_and_the_limits_are_the_soft_ones() {
        let metrics = BTreeMap::from_iter(measure());
        let age = UNIX_EPOCH.elapsed().unwrap().as_secs_f64() - metrics["process_start_time_seconds"];
        assert!((-2.0..3_600.0).contains(&age), "{metrics:?}");
        let resident = metrics["process_resident_memory_bytes"];
        assert!(
            (1e6..metrics["process_virtual_memory_bytes"]).contains(&resident),
            "{metrics:?}"
        );
        for (name, resource) in [
            ("process_max_fds", Resource::Nofile),
            ("process_virtual_memory_max_bytes", Resource::As),
        ] {
            assert_eq!(metrics[name], getrlimit(resource).current.unwrap_or(u64::MAX) as f64);
        }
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
