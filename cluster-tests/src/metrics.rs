//! Reads a node's metrics. A wrong name fails the test, so that a check for 0 cannot pass by mistake.

use reqwest::Method;

use crate::node::Node;

/// The metrics that a node declares. A test of the node keeps this page equal to its list.
const REFERENCE: &str = include_str!("../../docs/reference/metrics.md");

impl Node {
    /// The sum of a metric over the series that have `label`: a value, `name="value"`, or empty for all series.
    ///
    /// # Panics
    /// When the node does not serve its metrics, or has no such series. Only the series of a declared histogram or of a space may be
    /// absent, since they appear with their first value.
    pub async fn metric(&self, name: &str, label: &str) -> f64 {
        let answer = self.config(Method::GET, "/metrics", None).await;
        assert_eq!(answer.status, 200, "metrics of {}: {answer:?}", self.name());
        sum(&answer.body, name, label)
            .unwrap_or_else(|| panic!("{} declares no series {name}{{{label}}}", self.name()))
    }
}

fn sum(text: &str, name: &str, label: &str) -> Option<f64> {
    let quoted = format!("=\"{label}\"");
    let values = text.lines().filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        let (found, labels) = series.split_once('{').unwrap_or((series, ""));
        let mut labels = labels.trim_end_matches('}').split(',');
        let is_selected = found == name
            && (label.is_empty() || labels.any(|pair| pair == label || pair.ends_with(&quoted)));
        is_selected.then(|| value.parse::<f64>().expect("a sample is a number"))
    });
    values
        .reduce(|sum, value| sum + value)
        .or_else(|| appears_later(name).then_some(0.0))
}

/// Whether a metric is declared, and has no series until its first value.
fn appears_later(name: &str) -> bool {
    let row = |name: &str| {
        let start = format!("| `{name}` |");
        REFERENCE.lines().find_map(|line| line.strip_prefix(&start))
    };
    let suffixes = ["_bucket", "_sum", "_count"];
    let histogram = suffixes
        .iter()
        .find_map(|suffix| row(name.strip_suffix(suffix)?));
    histogram.is_some_and(|row| row.contains("| histogram"))
        || row(name).is_some_and(|row| row.starts_with(" space"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"# TYPE hearth_dead_letters gauge
hearth_dead_letters 1
hearth_dead_letters_dropped_total 2
hearth_deliveries_total{lane="custom",outcome="failed"} 4
hearth_deliveries_total{lane="system",outcome="failed"} 8
"#;

    #[test]
    fn only_whole_and_declared_names_have_a_value() {
        for (name, label, expected) in [
            ("hearth_dead_letters", "", Some(1.0)),
            ("hearth_dead", "", None),
            ("hearth_deliveries_total", "failed", Some(12.0)),
            ("hearth_deliveries_total", "lane=\"system\"", Some(8.0)),
            ("hearth_deliveries_total", "fail", None),
            ("hearth_engine_up", "", None),
            ("hearth_engine_up_count", "", None),
            ("hearth_domains", "default", Some(0.0)),
            ("hearth_schedule_late_seconds_count", "", Some(0.0)),
        ] {
            assert_eq!(sum(TEXT, name, label), expected, "{name} {label}");
        }
    }
}
