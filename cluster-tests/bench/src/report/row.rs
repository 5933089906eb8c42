//! One figure of the report, and whether it meets its target.

use serde::{Deserialize, Serialize};

use crate::median;
use crate::statistics::paired_ratio;

/// The bound for a row's ratio, or for Hearth's own value if the row has no reference.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// An upper bound.
    AtMost(f64),
    /// A lower bound.
    AtLeast(f64),
}

/// What a measurement says about its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The figure meets the target, with its whole interval.
    Met,
    /// The figure misses the target, with its whole interval.
    Missed,
    /// The interval contains the target, or the rounds are too noisy for an interval.
    Undecided,
}

/// One figure, with its reference if it has one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Row {
    /// The name of the measurement.
    pub name: String,
    /// Hearth's figure.
    pub ours: f64,
    /// The figure of the reference from the same run.
    pub reference: Option<f64>,
    /// Ours divided by the reference.
    pub ratio: Option<f64>,
    /// The 95 % confidence interval of the ratio, if it has several rounds.
    pub interval: Option<[f64; 2]>,
    /// The target, if the row has one.
    #[serde(skip_deserializing)]
    pub target: Option<Target>,
    /// Whether the row meets it.
    #[serde(skip_deserializing)]
    pub verdict: Option<Verdict>,
    /// The unit of both figures.
    pub unit: String,
    /// The number of runs; the figures are their medians.
    #[serde(default)]
    pub runs: usize,
    /// The load generator's use of its core during a rate, for the side where it is higher.
    pub generator_percent: Option<f64>,
}

impl Target {
    fn is_met_by(self, value: f64) -> bool {
        match self {
            Self::AtMost(bound) => value <= bound,
            Self::AtLeast(bound) => value >= bound,
        }
    }
}

impl Row {
    /// Compares the figures that both sides had in the same rounds.
    pub fn paired(name: &str, ours: &[f64], reference: &[f64], unit: &'static str) -> Self {
        let medians = [ours, reference].map(|figures| median(figures.iter().copied()));
        let mut row = Self::compared(name, medians[0], medians[1], unit, ours.len());
        if let Some(estimate) = paired_ratio(ours, reference) {
            row.ratio = Some(rounded(estimate.ratio));
            row.interval = Some(estimate.interval.map(rounded));
        }
        row
    }

    /// A figure that is compared with a reference, without an interval.
    pub fn compared(
        name: &str,
        ours: f64,
        reference: f64,
        unit: &'static str,
        runs: usize,
    ) -> Self {
        Self {
            reference: Some(rounded(reference)),
            // A reference of zero or less is noise.
            ratio: (reference > 0.0).then(|| rounded(ours / reference)),
            ..Self::alone(name, ours, unit, runs)
        }
    }

    /// A figure without a reference.
    pub fn alone(name: &str, ours: f64, unit: &'static str, runs: usize) -> Self {
        Self {
            name: name.to_owned(),
            ours: rounded(ours),
            reference: None,
            ratio: None,
            interval: None,
            target: None,
            verdict: None,
            unit: unit.to_owned(),
            runs,
            generator_percent: None,
        }
    }

    /// Sets the target, and the verdict on it.
    pub(crate) fn with_target(self, target: Target) -> Self {
        let range = match (self.reference, self.runs) {
            (None, _) => Some([self.ours; 2]),
            (Some(_), 1) => self.ratio.map(|ratio| [ratio; 2]),
            (Some(_), _) => self.interval,
        };
        let verdict = match range.map(|ends| ends.map(|end| target.is_met_by(end))) {
            Some([true, true]) => Verdict::Met,
            Some([false, false]) => Verdict::Missed,
            _ => Verdict::Undecided,
        };
        Self {
            target: Some(target),
            verdict: Some(verdict),
            ..self
        }
    }

    /// Whether the row is a rate, for which more is better.
    pub(super) fn is_rate(&self) -> bool {
        self.unit.ends_with("/s")
    }
}

/// No figure here is more precise than three decimals.
fn rounded(figure: f64) -> f64 {
    (figure * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_inside_interval_is_undecided() {
        let row =
            |target| Row::paired("x", &[9.9, 10.0, 10.1], &[10.0; 3], "us").with_target(target);
        for (target, expected) in [
            (Target::AtLeast(0.9), Verdict::Met),
            (Target::AtLeast(0.99), Verdict::Undecided),
            (Target::AtLeast(1.1), Verdict::Missed),
            (Target::AtMost(0.9), Verdict::Missed),
            (Target::AtMost(0.99), Verdict::Undecided),
            (Target::AtMost(1.1), Verdict::Met),
        ] {
            assert_eq!(row(target).verdict, Some(expected), "{target:?}");
        }
        let json = serde_json::json!(row(Target::AtMost(1.0)));
        assert_eq!(json["interval"], serde_json::json!([0.975, 1.025]));
        assert_eq!(json["verdict"], "undecided");
    }

    #[test]
    fn negative_figure_decides_nothing() {
        for row in [
            Row::paired("x", &[-1.0, 1.0, 1.0], &[2.0; 3], "us"),
            Row::compared("x", 1.0, -1.0, "us", 1),
        ] {
            let row = row.with_target(Target::AtMost(1.0));
            assert_eq!(
                (row.interval, row.verdict),
                (None, Some(Verdict::Undecided))
            );
        }
    }

    #[test]
    fn target_applies_to_ratio_when_reference_exists() {
        let verdict = |row: Row| row.with_target(Target::AtMost(1.2)).verdict;
        assert_eq!(
            verdict(Row::compared("x", 12.0, 10.0, "us", 1)),
            Some(Verdict::Met)
        );
        assert_eq!(
            verdict(Row::alone("x", 12.0, "us", 1)),
            Some(Verdict::Missed)
        );
    }
}
