//! Draws the calls of scenarios over time as SVG, a panel for each.

use std::collections::BTreeMap;
use std::fmt;

use super::Availability;
use super::callers::CALLS_PER_SECOND;

const COLUMNS: usize = 3;
const PANEL_WIDTH: usize = 300;
const PANEL_HEIGHT: usize = 116;
const LEGEND_HEIGHT: usize = 32;

/// The area of the curve within a panel.
const LEFT: u64 = 34;
const WIDTH: u64 = 252;
const TOP: u64 = 26;
const HEIGHT: u64 = 64;
const BOTTOM: u64 = TOP + HEIGHT;

/// The most points of a curve, which bounds the size of the file.
const POINTS_MAX: u64 = 120;

/// The background is transparent. These colours have a contrast of more than 3:1 on white and on dark grey.
const GREY: &str = "#7a7a7a";
const BLUE: &str = "#2f81f7";
const RED: &str = "#e5534b";

/// The plot of scenarios with their names.
pub(super) struct Plot<'a>(pub(super) Vec<(&'static str, &'a Availability)>);

/// The calls of a scenario, counted by the step of time in which they ended.
struct Series {
    begun_ms: u64,
    step_seconds: u64,
    steps: u64,
    succeeded: BTreeMap<u64, u64>,
    failed: BTreeMap<u64, u64>,
    /// The calls per second at the top of the panel.
    rate_max: u64,
}

impl fmt::Display for Plot<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = COLUMNS * PANEL_WIDTH;
        let height = LEGEND_HEIGHT + self.0.len().div_ceil(COLUMNS) * PANEL_HEIGHT;
        writeln!(
            f,
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="12" fill="{GREY}">
<title>Calls per second in each fault scenario</title>
<path d="M34 14h20" stroke="{BLUE}" stroke-width="1.5"/><text x="60" y="18">successful calls per second</text>
<path d="M254 8v12" stroke="{RED}" stroke-width="3"/><text x="264" y="18">failed calls per second</text>
<rect x="430" y="8" width="20" height="12" opacity=".25"/><text x="456" y="18">fault</text>"#
        )?;
        for (index, (name, availability)) in self.0.iter().enumerate() {
            let x = index % COLUMNS * PANEL_WIDTH;
            let y = LEGEND_HEIGHT + index / COLUMNS * PANEL_HEIGHT;
            writeln!(f, r#"<g transform="translate({x} {y})">"#)?;
            write_panel(f, name, availability)?;
            writeln!(f, "</g>")?;
        }
        writeln!(f, "</svg>")
    }
}

fn write_panel(f: &mut fmt::Formatter<'_>, name: &str, availability: &Availability) -> fmt::Result {
    let series = Series::count(availability);
    let rate_max = series.rate_max;
    let seconds = series.steps * series.step_seconds;
    let beside = LEFT - 4;
    let below = BOTTOM + 14;
    let right = LEFT + WIDTH;
    let top = TOP + 8;
    writeln!(
        f,
        r#"<text x="{LEFT}" y="18" font-weight="bold">{name}</text>
<path d="M{LEFT} {TOP}V{BOTTOM}H{right}" fill="none" stroke="{GREY}"/>
<g text-anchor="end"><text x="{beside}" y="{top}">{rate_max}</text><text x="{beside}" y="{BOTTOM}">0</text><text x="{right}" y="{below}">{seconds} s</text></g>"#
    )?;
    for fault in &availability.faults {
        let x = series.x(fault.from_ms);
        let width = series.x(fault.until_ms).saturating_sub(x).max(1);
        writeln!(
            f,
            r#"<rect x="{x}" y="{TOP}" width="{width}" height="{HEIGHT}" opacity=".25"/>"#
        )?;
    }
    write!(
        f,
        r#"<polyline fill="none" stroke="{BLUE}" stroke-width="1.5" points=""#
    )?;
    for step in 0..series.steps {
        let count = series.succeeded.get(&step).copied().unwrap_or(0);
        write!(f, "{},{} ", series.middle(step), series.y(count))?;
    }
    writeln!(f, r#""/>"#)?;
    for (step, count) in &series.failed {
        // A single failure stays visible.
        let x = series.middle(*step);
        let y = series.y(*count).min(BOTTOM - 10);
        writeln!(
            f,
            r#"<path d="M{x} {BOTTOM}V{y}" stroke="{RED}" stroke-width="3"/>"#
        )?;
    }
    Ok(())
}

impl Series {
    fn count(availability: &Availability) -> Self {
        let calls = &availability.invocations;
        let begun_ms = calls.iter().map(|call| call.begun_ms).min().unwrap_or(0);
        let ended_ms = calls.iter().map(|call| call.ended_ms).max().unwrap_or(0);
        let seconds = (ended_ms.saturating_sub(begun_ms) / 1_000).max(1);
        let step_seconds = seconds.div_ceil(POINTS_MAX);
        let steps = seconds / step_seconds;
        let mut succeeded = BTreeMap::<u64, u64>::new();
        let mut failed = BTreeMap::<u64, u64>::new();
        for call in calls {
            let step = call.ended_ms.saturating_sub(begun_ms) / 1_000 / step_seconds;
            // The last step is incomplete, and would look like a drop. Only its failures are shown.
            if call.result.is_err() {
                *failed.entry(step.min(steps - 1)).or_default() += 1;
            } else if step < steps {
                *succeeded.entry(step).or_default() += 1;
            }
        }
        let most = succeeded.values().chain(failed.values()).max();
        let rate = most.map_or(0, |count| count.div_ceil(step_seconds));
        let offered = u64::from(CALLS_PER_SECOND);
        Self {
            begun_ms,
            step_seconds,
            steps,
            succeeded,
            failed,
            rate_max: rate.next_multiple_of(offered).max(2 * offered),
        }
    }

    fn x(&self, at_ms: u64) -> u64 {
        let length_ms = self.steps * self.step_seconds * 1_000;
        LEFT + at_ms.saturating_sub(self.begun_ms).min(length_ms) * WIDTH / length_ms
    }

    fn middle(&self, step: u64) -> u64 {
        LEFT + (2 * step + 1) * WIDTH / (2 * self.steps)
    }

    fn y(&self, count: u64) -> u64 {
        BOTTOM - count * HEIGHT / (self.rate_max * self.step_seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Injection, Invocation};

    /// Draws 50 calls per second. From the third second on, a fault lasts, and the calls of that second fail.
    fn draw(seconds: u64) -> String {
        let calls = (0..=seconds * 50).map(|number| Invocation {
            begun_ms: number * 20,
            ended_ms: number * 20,
            entry: "n1".into(),
            result: match number {
                100..150 => Err("interrupted".into()),
                _ => Ok("n1".into()),
            },
        });
        let availability = Availability {
            invocations: calls.collect(),
            faults: vec![Injection {
                from_ms: 2_000,
                until_ms: u64::MAX,
                excused_until_ms: 3_000,
                slow_node: None,
            }],
        };
        Plot(vec![("etcd-cut", &availability)]).to_string()
    }

    #[test]
    fn panel_shows_calls_failures_and_faults() {
        let svg = draw(4);
        for part in [
            ">etcd-cut<",
            ">4 s<",
            r#"points="65,58 128,58 191,90 254,58 ""#,
            r#"d="M191 90V58""#,
            r#"<rect x="160" y="26" width="126""#,
        ] {
            assert!(svg.contains(part), "{part} in {svg}");
        }
    }

    #[test]
    fn plot_of_a_long_run_stays_small() {
        let svg = draw(3_600);
        assert!(svg.contains(">3600 s<") && svg.len() < 3_000, "{svg}");
    }
}
