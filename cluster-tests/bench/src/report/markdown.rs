//! The results as the Markdown table of `docs/internals/bench.md`.

use super::{Row, Target, Verdict};
use crate::headline::{Headline, Reference};

const HEADER: &str =
    "| Measurement | Hearth | Reference | Ratio | Target | Row |\n|---|---|---|---|---|---|\n";

/// Formats the rows. `is_against_build` says that another build of Hearth was the reference of all of them.
pub(super) fn table(rows: &[Row], is_against_build: bool) -> String {
    let lines = rows.iter().map(|row| line(row, is_against_build));
    std::iter::once(HEADER.to_owned()).chain(lines).collect()
}

fn line(row: &Row, is_against_build: bool) -> String {
    let headline = Headline::find(&row.name);
    let label = match headline.map(|headline| headline.reference) {
        _ if is_against_build => "other build: ".to_owned(),
        Some(Reference::Peer(label) | Reference::Own(label)) => format!("{label}: "),
        Some(Reference::None) | None => String::new(),
    };
    let reference = row.reference.map(|value| label + &number(value));
    let cells = [
        headline.map_or("", |headline| headline.title).to_owned(),
        format!("{} {}", number(row.ours), row.unit),
        reference.unwrap_or_default(),
        ratio(row),
        target(row),
        format!("`{}`", row.name),
    ];
    format!("| {} |\n", cells.join(" | "))
}

fn ratio(row: &Row) -> String {
    match (row.ratio, row.interval) {
        (Some(ratio), Some([low, high])) => format!("{ratio:.2} ({low:.2} to {high:.2})"),
        (Some(ratio), None) => format!("{ratio:.2}"),
        (None, _) => String::new(),
    }
}

fn target(row: &Row) -> String {
    let bound = match row.target {
        Some(Target::AtLeast(bound)) => format!("≥ {bound}"),
        Some(Target::AtMost(bound)) => format!("≤ {bound}"),
        None => return String::new(),
    };
    match row.verdict {
        Some(Verdict::Met) => format!("{bound}, met"),
        Some(Verdict::Missed) => format!("{bound}, **missed**"),
        Some(Verdict::Undecided) | None => format!("{bound}, undecided"),
    }
}

/// Formats a number with thousands separators, and with decimals only if it is below 100.
fn number(value: f64) -> String {
    let decimals = match value.abs() {
        ..9.995 => 2,
        ..99.95 => 1,
        _ => 0,
    };
    let mut text = format!("{:.decimals$}", value.abs());
    if decimals == 0 {
        for position in (1..text.len().saturating_sub(2)).rev().step_by(3) {
            text.insert(position, ',');
        }
    }
    if value < 0.0 {
        text.insert(0, '-');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_separators_and_few_decimals() {
        for (value, expected) in [
            (0.691, "0.69"),
            (-44.04, "-44.0"),
            (99.96, "100"),
            (-999.6, "-1,000"),
            (123_456.0, "123,456"),
            (1_234_567.0, "1,234,567"),
        ] {
            assert_eq!(number(value), expected);
        }
    }

    #[test]
    fn line_names_reference_and_verdict() {
        let row = Row::paired("jobs_etcd_rps", &[1000.0; 3], &[2000.0; 3], "jobs/s");
        assert_eq!(
            line(&row.with_target(Target::AtLeast(0.9)), false),
            "| Jobs, etcd: throughput | 1,000 jobs/s | BullMQ: 2,000 | 0.50 (0.50 to 0.50) | ≥ 0.9, **missed** | `jobs_etcd_rps` |\n"
        );
        assert_eq!(
            line(&Row::alone("ready_ms", 174.0, "ms", 5), false),
            "|  | 174 ms |  |  |  | `ready_ms` |\n"
        );
    }
}
