//! Metrics in the form in which etcd exports them: Prometheus' text format 0.0.4.
//!
//! `prometheus-client` writes OpenMetrics, which differs in three ways that a scraper of etcd would notice: the type line of a
//! counter lacks `_total`, a whole limit of a bucket is `1.0` instead of `1`, and the text ends with a marker.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use revoada_store::DoublingHistogram;

/// The labels of a sample. Their values are not escaped.
pub(super) type MetricLabels = Vec<(&'static str, String)>;

/// The value of a metric with one set of labels.
#[derive(Debug)]
pub(super) enum MetricSample {
    /// Of a gauge or a counter.
    Number(u64),
    /// Of a histogram. `counts` is not cumulative, and has one more bucket than there are limits.
    Durations {
        limits: Vec<Duration>,
        counts: Vec<u64>,
        total: Duration,
    },
}

impl<const FIRST_US: u64, const CLASSES: usize> From<&DoublingHistogram<FIRST_US, CLASSES>> for MetricSample {
    fn from(times: &DoublingHistogram<FIRST_US, CLASSES>) -> Self {
        Self::Durations {
            limits: DoublingHistogram::<FIRST_US, CLASSES>::limits().collect(),
            counts: times.counts.to_vec(),
            total: times.total,
        }
    }
}

impl MetricSample {
    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        match self {
            // Also for counters, whose names have their suffix already.
            Self::Number(number) => encoder.encode_gauge(&i64::try_from(*number).unwrap_or(i64::MAX)),
            Self::Durations { limits, counts, total } => {
                let limits = limits.iter().map(Duration::as_secs_f64).chain([f64::INFINITY]);
                let buckets: Vec<(f64, u64)> = limits.zip(counts.iter().copied()).collect();
                encoder.encode_histogram::<NoLabelSet>(total.as_secs_f64(), counts.iter().sum(), &buckets, None)
            }
        }
    }
}

#[derive(Debug)]
struct MetricFamily {
    name: &'static str,
    kind: MetricType,
    help: &'static str,
    samples: Vec<(MetricLabels, MetricSample)>,
}

impl Collector for MetricFamily {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut family = encoder.encode_descriptor(self.name, self.help, None, self.kind)?;
        for (labels, sample) in &self.samples {
            if labels.is_empty() {
                sample.encode(&mut family)?;
            } else {
                sample.encode(&mut family.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

/// The metrics of one scrape, under exactly the names with which they are added.
#[derive(Default)]
pub(super) struct MetricsText {
    registry: Registry,
    /// The limits of buckets that are whole seconds.
    whole_limits: BTreeSet<u64>,
}

impl MetricsText {
    pub fn family(
        &mut self,
        name: &'static str,
        kind: MetricType,
        help: &'static str,
        samples: impl IntoIterator<Item = (MetricLabels, MetricSample)>,
    ) {
        let samples: Vec<_> = samples.into_iter().collect();
        for (_, sample) in &samples {
            if let MetricSample::Durations { limits, .. } = sample {
                let whole = limits.iter().filter(|limit| limit.subsec_nanos() == 0);
                self.whole_limits.extend(whole.map(Duration::as_secs));
            }
        }
        self.registry.register_collector(Box::new(MetricFamily {
            name,
            kind,
            help,
            samples,
        }));
    }

    pub fn gauge(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.family(
            name,
            MetricType::Gauge,
            help,
            [(Vec::new(), MetricSample::Number(value))],
        );
    }

    pub fn counter(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.family(
            name,
            MetricType::Counter,
            help,
            [(Vec::new(), MetricSample::Number(value))],
        );
    }

    /// Adds a gauge that is always 1 and carries its value in a label.
    pub fn info_gauge(&mut self, name: &'static str, help: &'static str, label: &'static str, value: &str) {
        let sample = (vec![(label, value.to_owned())], MetricSample::Number(1));
        self.family(name, MetricType::Gauge, help, [sample]);
    }

    /// Returns the text, without an end marker.
    pub fn finish(self) -> String {
        let mut text = String::new();
        encode_registry(&mut text, &self.registry).expect("writing numbers to a string does not fail");
        // Prometheus 2 compares `le` as text, so a query for `le="1"` would not find `le="1.0"`.
        for limit in self.whole_limits {
            text = text.replace(&format!("{{le=\"{limit}.0\""), &format!("{{le=\"{limit}\""));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_limits_are_written_as_etcd_writes_them() {
        let mut text = MetricsText::default();
        text.counter("calls_total", "Calls", 3);
        let durations = MetricSample::Durations {
            limits: [100, 1_000_000].map(Duration::from_micros).into(),
            counts: vec![1, 2, 4],
            total: Duration::from_millis(9_500),
        };
        text.family(
            "took",
            MetricType::Histogram,
            "Time",
            [(vec![("To", "a".to_owned())], durations)],
        );
        let expected = r#"# HELP calls_total Calls
# TYPE calls_total counter
calls_total 3
# HELP took Time
# TYPE took histogram
took_sum{To="a"} 9.5
took_count{To="a"} 7
took_bucket{le="0.0001",To="a"} 1
took_bucket{le="1",To="a"} 3
took_bucket{le="+Inf",To="a"} 7
"#;
        assert_eq!(text.finish(), expected);
    }
}
