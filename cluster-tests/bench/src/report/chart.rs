//! An SVG chart of the default rows that compare Hearth with another program.

use super::Row;
use crate::headline::{Headline, Reference};

const WIDTH: f64 = 880.0;
const HEADER_HEIGHT: f64 = 92.0;
const FOOTER_HEIGHT: f64 = 52.0;
const BAR_PITCH: f64 = 25.0;

/// The horizontal positions of the peers' names, and of a tie.
const PEER_X: f64 = 330.0;
const TIE_X: f64 = 630.0;

/// The scale is logarithmic. A bar for more than `FACTOR_MAX` is cut off, but keeps its label.
const DOUBLING_WIDTH: f64 = 80.0;
const FACTOR_MAX: f64 = 4.0;

const AHEAD: &str = "#1f6feb";
const BEHIND: &str = "#bc4c00";
const MUTED: &str = "#59636e";

/// One comparison, scaled so that more than 1 is better for Hearth.
#[derive(Debug)]
struct Bar {
    title: &'static str,
    peer: &'static str,
    advantage: f64,
    interval: Option<[f64; 2]>,
}

/// Draws the chart, unless no row compares Hearth with another program. It has its own background, so that it is legible on
/// light and dark pages.
pub(super) fn svg(rows: &[Row]) -> Option<String> {
    let bars: Vec<_> = rows.iter().filter_map(Bar::of).collect();
    if bars.is_empty() {
        return None;
    }
    let bottom = HEADER_HEIGHT + BAR_PITCH * bars.len() as f64;
    let height = bottom + FOOTER_HEIGHT;
    let mut lines = vec![
        format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img" font-family="Helvetica, Arial, sans-serif" font-size="14" fill="#1f2328">
<title>Hearth compared with other programs</title>
<rect width="{WIDTH}" height="{height}" rx="8" fill="#fff"/>
<text x="20" y="32" font-size="18" font-weight="bold">Hearth compared with other programs</text>
<text x="20" y="53" fill="{MUTED}">How many times better or worse Hearth is. Lines are 95% confidence intervals, and grey results are ties.</text>
<g font-weight="bold" transform="translate(0 82)">
<text x="20">Measurement</text><text x="{PEER_X}">Against</text>
<text x="{TIE_X}" dx="-12" text-anchor="end" fill="{BEHIND}">Hearth is worse</text>
<text x="{TIE_X}" dx="12" fill="{AHEAD}">Hearth is better</text>
</g>"##
        ),
        axis(bottom),
    ];
    lines.extend(bars.iter().enumerate().map(|(index, bar)| bar.draw(index)));
    lines.push("</svg>\n".to_owned());
    Some(lines.join("\n"))
}

fn axis(bottom: f64) -> String {
    let ticks = [
        (0.25, "4× worse"),
        (0.5, "2×"),
        (1.0, "equal"),
        (2.0, "2×"),
        (4.0, "4× better"),
    ];
    let ticks = ticks.map(|(advantage, label)| {
        let x = position(advantage);
        format!(
            r##"<path d="M{x} {HEADER_HEIGHT}V{bottom}v6" stroke="#d1d9e0"/><text x="{x}" y="{bottom}" dy="24" text-anchor="middle" fill="{MUTED}">{label}</text>"##
        )
    });
    ticks.join("\n")
}

fn position(advantage: f64) -> f64 {
    let shown = advantage.clamp(FACTOR_MAX.recip(), FACTOR_MAX);
    (TIE_X + DOUBLING_WIDTH * shown.log2()).round()
}

impl Bar {
    fn of(row: &Row) -> Option<Self> {
        let headline = Headline::find(&row.name)?;
        let Reference::Peer(peer) = headline.reference else {
            return None;
        };
        let advantage = |ratio: f64| if row.is_rate() { ratio } else { ratio.recip() };
        Some(Self {
            title: headline.title,
            peer,
            advantage: advantage(row.ratio.filter(|ratio| *ratio > 0.0)?),
            interval: row.interval.map(|ends| ends.map(advantage)),
        })
    }

    fn draw(&self, index: usize) -> String {
        let Self { title, peer, .. } = self;
        let y = HEADER_HEIGHT + BAR_PITCH * (index as f64 + 0.5);
        let end = position(self.advantage);
        let [from, to] = self.interval.map_or([end; 2], |ends| ends.map(position));
        let (color, factor, label_x, anchor) = if self.advantage >= 1.0 {
            (AHEAD, self.advantage, from.max(to) + 6.0, "start")
        } else {
            (BEHIND, self.advantage.recip(), from.min(to) - 6.0, "end")
        };
        let is_tie = (from.min(to)..=from.max(to)).contains(&TIE_X);
        let color = if is_tie { MUTED } else { color };
        let stripe = if index.is_multiple_of(2) { 0.05 } else { 0.0 };
        format!(
            r##"<g transform="translate(0 {y})">
<path d="M0 0H{WIDTH}" stroke="#1f2328" stroke-width="{BAR_PITCH}" opacity="{stripe}"/>
<text x="20" y="5">{title}</text><text x="{PEER_X}" y="5" fill="{MUTED}">{peer}</text>
<path d="M{TIE_X} 0H{end}" stroke="{color}" stroke-width="15" opacity=".7"/><path d="M{from} 0H{to}" stroke="#1f2328"/>
<text x="{label_x}" y="5" text-anchor="{anchor}" fill="{color}" font-weight="bold">{factor:.2}×</text>
</g>"##
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn higher_rate_and_lower_latency_are_both_better() {
        let end = |name, ours, unit| {
            let bar = Bar::of(&Row::compared(name, ours, 10.0, unit, 1));
            position(bar.unwrap().advantage) - TIE_X
        };
        let ends = [
            end("jobs_etcd_rps", 20.0, "jobs/s"),
            end("cold_start_native", 5.0, "ms"),
            end("cold_start_native", 20.0, "ms"),
            end("cold_start_native", 0.1, "ms"),
        ];
        assert_eq!(ends, [80.0, 80.0, -80.0, 160.0]);
    }

    #[test]
    fn chart_omits_rows_without_a_peer_or_a_ratio() {
        let rows = [
            Row::alone("idle_private_mib", 14.0, "MiB", 3),
            Row::compared("capacity_4_nodes_rps", 4.0, 1.0, "requests/s", 1),
            Row::compared("warm_c1_added", -1.0, 1.0, "us", 1),
        ];
        assert_eq!(svg(&rows), None);
    }
}
