//! Describes all of a node's metrics. Series are registered at startup, so that rate alerts see the first increment.
//!
//! Code that updates a metric repeats its name. A test checks that the code, this list and docs/reference/metrics.md
//! agree.

use metrics::Label;

mod labels;
mod list;

pub use list::METERS;

/// The definition of a metric.
#[derive(Debug, Clone, Copy)]
pub struct Meter {
    pub name: &'static str,
    pub kind: Kind,
    /// Label names, each with the values to register at startup. The list is empty if the values are not known yet.
    pub labels: &'static [(&'static str, &'static [&'static str])],
    /// The description for `# HELP` and the documentation.
    pub help: &'static str,
}

/// The kind of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A value that only grows.
    Counter,
    /// A value that can also fall.
    Gauge,
    /// A distribution; its series appear with the first value.
    Histogram,
}

const fn counter(
    name: &'static str,
    labels: &'static [(&'static str, &'static [&'static str])],
    help: &'static str,
) -> Meter {
    Meter {
        name,
        kind: Kind::Counter,
        labels,
        help,
    }
}

const fn gauge(
    name: &'static str,
    labels: &'static [(&'static str, &'static [&'static str])],
    help: &'static str,
) -> Meter {
    Meter {
        kind: Kind::Gauge,
        ..counter(name, labels, help)
    }
}

/// Describes all metrics and initializes their series to 0. The recorder must already be installed.
pub(super) fn register() {
    for meter in METERS {
        let Meter {
            name, help, kind, ..
        } = *meter;
        match kind {
            Kind::Counter => metrics::describe_counter!(name, help),
            Kind::Gauge => metrics::describe_gauge!(name, help),
            Kind::Histogram => metrics::describe_histogram!(name, help),
        }
        for labels in meter.series() {
            match kind {
                Kind::Counter => metrics::counter!(name, labels).absolute(0),
                Kind::Gauge => metrics::gauge!(name, labels).set(0.0),
                Kind::Histogram => {}
            }
        }
    }
}

impl Meter {
    /// The labels of each series that is registered at the start.
    fn series(&self) -> Vec<Vec<Label>> {
        let mut series = vec![Vec::new()];
        for (name, values) in self.labels {
            let with = |labels: &Vec<Label>, value: &'static str| {
                let mut labels = labels.clone();
                labels.push(Label::from_static_parts(name, value));
                labels
            };
            series = series
                .iter()
                .flat_map(|labels| values.iter().map(move |value| with(labels, value)))
                .collect();
        }
        series
    }

    /// Renders the metric's table row for docs/reference/metrics.md.
    pub fn row(&self) -> String {
        let labels = match self.labels {
            [(name, values)] if !values.is_empty() => format!("{name}: {}", values.join(", ")),
            labels => labels
                .iter()
                .map(|(name, _)| *name)
                .collect::<Vec<_>>()
                .join(", "),
        };
        format!("| `{}` | {labels} | {} |\n", self.name, self.help).replace("|  |", "| |")
    }
}

#[cfg(test)]
mod tests {
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    #[test]
    fn every_series_is_there_from_the_start() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let handle = recorder.handle();
        metrics::with_local_recorder(&recorder, register);
        let text = handle.render();
        for series in [
            r#"hearth_http_requests_total{listener="events",status="503"} 0"#,
            r#"hearth_http_connections{listener="config"} 0"#,
            "hearth_engine_up 0",
            "hearth_store_staleness_seconds 0",
            r#"hearth_gossip_dropped_total{reason="key"} 0"#,
            r#"hearth_actor_restarts_total{actor="executor"} 0"#,
            "# HELP hearth_engine_up 1 while the container engine responds",
            "# TYPE hearth_engine_timeouts_total counter",
        ] {
            assert!(text.contains(series), "{series} is not in\n{text}");
        }
        let counts = |meter: &&Meter| meter.kind != Kind::Histogram && !meter.series().is_empty();
        for meter in METERS.iter().filter(counts) {
            assert!(
                text.contains(&format!("\n{}", meter.name)),
                "{}",
                meter.name
            );
        }
    }
}
