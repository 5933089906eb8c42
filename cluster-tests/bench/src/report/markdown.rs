//! The results as Markdown tables: one with the targets for developers, and one without them for `docs/internals/bench.md`.

use super::{Row, Target, Verdict};
use crate::headline::Headline;

/// Formats the rows with their targets. `is_against_build` says that another build of Hearth was the reference of all of them.
pub(super) fn table(rows: &[Row], is_against_build: bool) -> String {
    let titles = [
        "Measurement",
        "Hearth",
        "Reference",
        "Ratio",
        "Target",
        "Row",
    ];
    format_table(titles, rows.iter().map(|row| cells(row, is_against_build)))
}

/// Formats the rows without their targets.
pub(super) fn public_table(rows: &[Row]) -> String {
    let lines = rows.iter().map(|row| {
        let [title, ours, reference, ratio, _target, name] = cells(row, false);
        [title, ours, reference, ratio, name]
    });
    format_table(
        ["Measurement", "Hearth", "Reference", "Ratio", "Row"],
        lines,
    )
}

pub(super) fn format_table<const N: usize>(
    titles: [&str; N],
    lines: impl Iterator<Item = [String; N]>,
) -> String {
    let header = format!("| {} |\n{}|\n", titles.join(" | "), "|---".repeat(N));
    let lines = lines.map(|cells| format!("| {} |\n", cells.join(" | ")));
    std::iter::once(header).chain(lines).collect()
}

/// Hearth's result with its unit.
pub(super) fn ours(row: &Row) -> String {
    format!("{} {}", number(row.ours), row.unit)
}

/// The reference's result with its name, if the row has them.
fn reference(row: &Row, is_against_build: bool) -> Option<String> {
    let value = number(row.reference?);
    let label = if is_against_build {
        Some("other build")
    } else {
        Headline::find(&row.name).and_then(|headline| headline.reference.label())
    };
    Some(match label {
        Some(label) => format!("{label}: {value}"),
        None => value,
    })
}

fn cells(row: &Row, is_against_build: bool) -> [String; 6] {
    let title = Headline::find(&row.name).map_or("", |headline| headline.title);
    [
        title.to_owned(),
        ours(row),
        reference(row, is_against_build).unwrap_or_default(),
        ratio(row),
        target(row),
        format!("`{}`", row.name),
    ]
}

/// Hearth's result divided by the reference's, with its confidence interval.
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
    fn only_the_internal_table_has_verdicts() {
        let jobs = Row::paired("jobs_etcd_rps", &[1000.0; 3], &[2000.0; 3], "jobs/s");
        let rows = [
            jobs.with_target(Target::AtLeast(0.9)),
            Row::alone("ready_ms", 174.0, "ms", 5),
        ];
        assert_eq!(
            table(&rows, false).lines().skip(2).collect::<Vec<_>>(),
            [
                "| Empty jobs, etcd: throughput | 1,000 jobs/s | BullMQ: 2,000 | 0.50 (0.50 to 0.50) | ≥ 0.9, **missed** | `jobs_etcd_rps` |",
                "|  | 174 ms |  |  |  | `ready_ms` |",
            ]
        );
        assert_eq!(
            public_table(&rows[..1]),
            "| Measurement | Hearth | Reference | Ratio | Row |\n|---|---|---|---|---|\n\
             | Empty jobs, etcd: throughput | 1,000 jobs/s | BullMQ: 2,000 | 0.50 (0.50 to 0.50) | `jobs_etcd_rps` |\n"
        );
    }
}
