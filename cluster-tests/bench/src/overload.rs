//! Overload: functions get more calls than they can serve, from clients that give up or retry. The reference is HAProxy with its
//! queue, in front of the same program. The functions only sleep, so a debug build can be measured too.

mod clients;
mod function;
mod scenario;
mod servers;

pub use function::serve_sleeping;

use std::time::Duration;

use futures_util::future::join_all;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use self::scenario::{Figure, Measurement, RECOVERY_MAX, Scenario};
use self::servers::{PROFILES, Servers, Side};
use super::headline::Headline;
use super::progress;
use super::report::{Report, Row, Verdict};
use super::selection::Selection;

/// The rows of this part, in the order of [`Scenario::ALL`]. Each has Hearth's worst result in its scenario.
pub(super) const NAMES: [&str; 4] = [
    "overload_2x_useful",
    "overload_10x_useful",
    "overload_recovery_s",
    "overload_neighbour_failed",
];

/// The pause after a load, in which the instances finish the calls of clients that have left.
const PAUSE: Duration = Duration::from_secs(3);

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    // Each waiting client has a connection, and the servers inherit the limit.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    progress("overload: starting the servers");
    let servers = Box::pin(Servers::start()).await?;
    let mut lines = Vec::new();
    for (name, scenario) in NAMES.into_iter().zip(Scenario::ALL) {
        if !selection.wants(name) {
            continue;
        }
        progress(name);
        let mut figures = Vec::new();
        for sides in scenario.groups() {
            let runs = sides.iter().map(|side| scenario.run(*side, &servers));
            figures.extend(join_all(runs).await.into_iter().flatten());
            tokio::time::sleep(PAUSE).await;
        }
        let measurements = scenario.measurements();
        report.row(worst_row(name, measurements[0], &figures));
        for (index, measurement) in measurements.into_iter().enumerate() {
            let row_name = (index == 0).then_some(name);
            lines.extend(table_lines(measurement, row_name, &figures));
        }
        if let Err(error) = servers.check_instances().await {
            report.note(format!("{name}: {error:#}"));
        }
    }
    let [invoke, domain, defaults, tuned] = Side::ALL.map(Side::title);
    let titles = ["Measurement", "Slots", invoke, domain, defaults, tuned];
    report.add_table(titles, lines);
    Ok(())
}

/// The row with the worst of Hearth's results.
fn worst_row(name: &str, measurement: Measurement, figures: &[Figure]) -> Row {
    let ours = figures
        .iter()
        .filter(|figure| figure.measurement == measurement && figure.side.is_hearth());
    let values = ours.map(|figure| figure.value);
    let worst = match measurement {
        Measurement::UsefulShare(_) => values.fold(f64::NAN, f64::min),
        Measurement::Recovery | Measurement::RetriesEnd | Measurement::NeighbourFailures => {
            values.fold(f64::NAN, f64::max)
        }
    };
    Row::alone(name, worst, measurement.unit(), 1)
}

/// One line for each number of slots. Hearth's results are marked if they miss the target of the row `row_name`.
fn table_lines(
    measurement: Measurement,
    row_name: Option<&str>,
    figures: &[Figure],
) -> [[String; 6]; 2] {
    let target = row_name
        .and_then(Headline::find)
        .and_then(|headline| headline.target_for(false));
    let cell = |figure: &Figure| {
        let text = format_value(measurement, figure.value);
        let verdict = target
            .filter(|_| figure.side.is_hearth())
            .and_then(|target| {
                Row::alone("", figure.value, "", 1)
                    .with_target(target)
                    .verdict
            });
        if verdict == Some(Verdict::Missed) {
            format!("{text}, **missed**")
        } else {
            text
        }
    };
    PROFILES.map(|profile| {
        let [invoke, domain, defaults, tuned] = Side::ALL.map(|side| {
            let key = (measurement, side, profile.slots);
            figures
                .iter()
                .find(|figure| (figure.measurement, figure.side, figure.slots) == key)
                .map(cell)
                .unwrap_or_default()
        });
        let slots = profile.slots.to_string();
        [measurement.title(), slots, invoke, domain, defaults, tuned]
    })
}

fn format_value(measurement: Measurement, value: f64) -> String {
    match measurement {
        Measurement::UsefulShare(_) => format!("{value:.2}"),
        Measurement::Recovery | Measurement::RetriesEnd if value >= RECOVERY_MAX.as_secs_f64() => {
            format!("not in {value} s")
        }
        Measurement::Recovery | Measurement::RetriesEnd => format!("{value:.1} s"),
        Measurement::NeighbourFailures => format!("{value:.0}%"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The results of the four sides with one slot.
    fn figures(measurement: Measurement, values: [f64; 4]) -> Vec<Figure> {
        let figure = |(side, value)| Figure {
            measurement,
            side,
            slots: 1,
            value,
        };
        Side::ALL.into_iter().zip(values).map(figure).collect()
    }

    #[test]
    fn row_has_the_worst_result_of_hearth() {
        for (measurement, expected) in [
            (Measurement::UsefulShare(2), 0.5),
            (Measurement::Recovery, 0.75),
        ] {
            let figures = figures(measurement, [0.75, 0.5, 0.0, 1.0]);
            let row = worst_row("row", measurement, &figures);
            assert!((row.ours - expected).abs() < 1e-9, "{row:?}");
        }
    }

    #[test]
    fn table_marks_only_the_missed_targets_of_hearth() {
        let figures = figures(Measurement::Recovery, [1.0, 6.0, 20.0, 0.0]);
        let [line, _] = table_lines(Measurement::Recovery, Some(NAMES[2]), &figures);
        assert_eq!(
            line[1..],
            ["1", "1.0 s", "6.0 s, **missed**", "not in 20 s", "0.0 s"]
        );
    }
}
