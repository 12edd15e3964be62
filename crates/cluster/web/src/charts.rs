//! Small charts and meters, as inline SVG.
//!
//! The content security policy forbids inline styles, so all sizes are attributes. Each shows its value as text too.

use askama::Template;
use askama::filters::HtmlSafe;
use revoada_client::job_reports::{NodeLoad, ResourceUsage};
use revoada_core::text::byte_size;

use crate::parts::PageTone;
use crate::text::span;

/// The size of a chart's coordinates.
const WIDTH: f64 = 100.0;
const HEIGHT: f64 = 30.0;
/// The top of a chart is this much above its peak.
const HEADROOM: f64 = 1.2;
/// The lowest top of a chart of CPU, in percent, so that an idle service does not look busy.
const CPU_TOP_MIN: f64 = 5.0;
/// The loads, in percent, from which a meter changes its colour.
const HIGH_LOAD: f64 = 80.0;
const FULL_LOAD: f64 = 95.0;

/// A value now, and its history as a line that starts at zero.
#[derive(Template)]
#[template(path = "chart.html")]
pub struct UsageChart {
    label: &'static str,
    value: String,
    peak: String,
    period: String,
    points: String,
}

impl UsageChart {
    /// Returns the charts of CPU and of memory; none without a history.
    pub fn pair(now: Option<ResourceUsage>, history: &[ResourceUsage], step_seconds: u64) -> Vec<Self> {
        let chart = |label, number: fn(&ResourceUsage) -> f64, text: fn(ResourceUsage) -> String, top_min: f64| {
            let peak = history
                .iter()
                .chain(&now)
                .max_by(|one, other| number(one).total_cmp(&number(other)))?;
            let values: Vec<f64> = history.iter().map(number).collect();
            Some(Self {
                label,
                value: now.map_or_else(|| "–".to_owned(), text),
                peak: text(*peak),
                period: span(1_000 * step_seconds * history.len() as u64),
                points: points(&values, (number(peak) * HEADROOM).max(top_min))?,
            })
        };
        let cpu = chart("CPU", |usage| usage.cpu_percent, ResourceUsage::cpu_text, CPU_TOP_MIN);
        let memory = chart(
            "Memory",
            |usage| usage.memory_bytes as f64,
            ResourceUsage::memory_text,
            1.0,
        );
        cpu.into_iter().chain(memory).collect()
    }
}

/// Returns the corners of a line over the whole width; none without values.
fn points(values: &[f64], top: f64) -> Option<String> {
    let values = match values {
        [] => return None,
        [only] => &[*only; 2],
        values => values,
    };
    let corners = values.iter().enumerate().map(|(position, value)| {
        let x = WIDTH * position as f64 / (values.len() - 1) as f64;
        format!("{x:.1},{:.1}", HEIGHT * (1.0 - value / top))
    });
    Some(corners.collect::<Vec<_>>().join(" "))
}

/// The share of a machine's CPU or memory that is in use.
#[derive(Template)]
#[template(
    ext = "html",
    source = "<span class=\"meter {{ tone.class() }}\" title=\"{{ detail }}\"><span>{{ label }}</span>\
              <svg viewBox=\"0 0 100 1\" preserveAspectRatio=\"none\" aria-hidden=\"true\">\
              <rect width=\"{{ percent }}\" height=\"1\"></rect></svg><span>{{ percent }}%</span></span>"
)]
pub struct LoadMeter {
    pub label: &'static str,
    pub detail: String,
    percent: u8,
    tone: PageTone,
}

impl LoadMeter {
    /// Returns the meters of CPU and of memory.
    pub fn pair(load: &NodeLoad) -> Vec<Self> {
        let (used, total) = (load.memory_used_bytes, load.memory_total_bytes);
        vec![
            Self::new(
                "CPU",
                load.cpu_percent,
                format!("{:.0}% of all cores", load.cpu_percent),
            ),
            Self::new(
                "RAM",
                100.0 * used as f64 / total.max(1) as f64,
                format!("{} of {}", byte_size(used), byte_size(total)),
            ),
        ]
    }

    fn new(label: &'static str, percent: f64, detail: String) -> Self {
        Self {
            label,
            detail,
            percent: percent.round() as u8,
            tone: match percent {
                FULL_LOAD.. => PageTone::Bad,
                HIGH_LOAD.. => PageTone::Warn,
                _ => PageTone::Accent,
            },
        }
    }
}

impl HtmlSafe for UsageChart {}
impl HtmlSafe for LoadMeter {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_spans_the_chart_and_zero_is_at_its_bottom() {
        assert_eq!(points(&[0.0, 5.0, 10.0], 10.0).unwrap(), "0.0,30.0 50.0,15.0 100.0,0.0");
        assert_eq!(points(&[5.0], 10.0).unwrap(), "0.0,15.0 100.0,15.0");
        assert_eq!(points(&[], 10.0), None);
    }
}
