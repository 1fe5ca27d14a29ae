//! Writes metrics in the two text formats that Prometheus reads. Must not know: which metrics there are.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::collections::BTreeSet;
use std::fmt;

pub type Labels = Vec<(&'static str, String)>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// Version 0.0.4, the only one that promtool and many collectors read.
    Prometheus,
    OpenMetrics,
}

impl Format {
    pub fn accepted_by(accept_header: Option<&str>) -> Self {
        let is_asked_for = accept_header.is_some_and(|accepted| accepted.contains("application/openmetrics-text"));
        if is_asked_for { Self::OpenMetrics } else { Self::Prometheus }
    }

    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

#[derive(Debug)]
pub enum Value {
    Gauge(f64),
    Counter(f64),
    /// `buckets` are upper bounds in rising order, with cumulative counts.
    Histogram {
        sum: f64,
        count: u64,
        buckets: Vec<(f64, u64)>,
    },
}

impl Value {
    const fn kind(&self) -> MetricType {
        match self {
            Self::Gauge(_) => MetricType::Gauge,
            Self::Counter(_) => MetricType::Counter,
            Self::Histogram { .. } => MetricType::Histogram,
        }
    }

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Gauge(value) => ConstGauge::new(*value).encode(encoder),
            Self::Counter(value) => ConstCounter::new(*value).encode(encoder),
            Self::Histogram { sum, count, buckets } => {
                // The library accumulates the counts itself.
                let mut below = 0;
                let each = buckets.iter().copied().chain([(f64::INFINITY, *count)]);
                let each = each.map(|(bound, all)| (bound, all.saturating_sub(std::mem::replace(&mut below, all))));
                encoder.encode_histogram::<NoLabelSet>(*sum, *count, &each.collect::<Vec<_>>(), None)
            }
        }
    }
}

/// One name with its values. Without any, it is left out.
#[derive(Debug)]
pub struct Metric {
    pub name: &'static str,
    pub help: &'static str,
    pub values: Vec<(Labels, Value)>,
}

#[derive(Debug)]
struct Metrics(Vec<Metric>);

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for Metric { name, help, values } in &self.0 {
            let Some((_, first)) = values.first() else { continue };
            let mut metric = encoder.encode_descriptor(name, help, None, first.kind())?;
            if let [(labels, value)] = &values[..]
                && labels.is_empty()
            {
                value.encode(metric)?;
                continue;
            }
            // Paths that are not UTF-8 can look alike, and a series must not appear twice.
            let mut written = BTreeSet::new();
            for (labels, value) in values.iter().filter(|(labels, _)| written.insert(labels)) {
                value.encode(metric.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

pub fn text(metrics: Vec<Metric>, format: Format) -> String {
    let is_counter = |metric: &&Metric| matches!(metric.values.first(), Some((_, Value::Counter(_))));
    let counters: Vec<&str> = metrics.iter().filter(is_counter).map(|metric| metric.name).collect();
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Metrics(metrics)));
    let mut text = String::new();
    // Writing to a String cannot fail.
    let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
    if format == Format::OpenMetrics {
        return text;
    }
    // The older format differs in that it describes a counter under the name of its samples. The library's encoder of that format
    // writes the bound 1.0 as `le="1"`, which is another series than OpenMetrics has and than users have stored.
    let line = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", keyword, name, rest] if counters.contains(&name) => format!("# {keyword} {name}_total {rest}"),
        _ => line.to_owned(),
    };
    text.split_inclusive('\n').map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(label: &str, value: fn() -> Value, format: Format) -> String {
        let series = || (vec![("path", label.to_owned())], value());
        text(vec![Metric { name: "m", help: "Help", values: vec![series(), series()] }], format)
    }

    #[test]
    fn labels_are_escaped_once_and_each_format_names_a_counter_its_way() {
        let counter = |format| of("a\"b\\c\nd", || Value::Counter(2.0), format);
        let sample = "m_total{path=\"a\\\"b\\\\c\\nd\"} 2.0\n# EOF\n";
        assert_eq!(counter(Format::Prometheus), format!("# HELP m_total Help\n# TYPE m_total counter\n{sample}"));
        assert_eq!(counter(Format::OpenMetrics), format!("# HELP m Help\n# TYPE m counter\n{sample}"));
    }

    #[test]
    fn the_buckets_of_a_histogram_are_cumulative_and_end_with_its_count() {
        let histogram = || Value::Histogram { sum: 9.0, count: 7, buckets: vec![(0.5, 2), (1.0, 5)] };
        let text = of("p", histogram, Format::Prometheus);
        let buckets = text.lines().filter(|line| line.starts_with("m_bucket"));
        assert_eq!(buckets.filter_map(|line| line.rsplit(' ').next()).collect::<Vec<_>>(), ["2", "5", "7"]);
        assert!(text.contains("le=\"1.0\"") && text.contains("le=\"+Inf\""), "{text}");
    }
}
