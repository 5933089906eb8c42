//! The main job through a domain and through `/function/NAME`. Their responses may stream, so they do not share a link between
//! nodes.

use super::references::Program;
use super::servers::Servers;
use super::{CALLERS, note_dropped_records};
use crate::cell::Load;
use crate::cores::Cores;
use crate::load::Shape;
use crate::nodes::SLOTS;
use crate::report::Report;
use crate::selection::Selection;
use crate::turns::Rounds;
use crate::{progress, site, warm};

/// The rows of this part.
pub(crate) const NAMES: [&str; 2] = ["main_domain_c64_rps", "main_url_c64_rps"];

pub(crate) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    progress("the main job through a domain and a plain URL");
    site::import_image().await?;
    Cores::pin(cores.servers)?;
    let mut measured = [Rounds::default(), Rounds::default()];
    let mut dropped = 0.0;
    for round in 0..selection.short_rounds {
        let start = Servers::start(&[Program::Nginx], None, SLOTS, round, cores);
        let servers = Box::pin(start).await?;
        let cluster = servers.ours();
        let entries = [Box::pin(cluster.domain_side()).await?, cluster.url_side()];
        for ((name, ours), rounds) in NAMES.into_iter().zip(entries).zip(&mut measured) {
            if !selection.wants(name) {
                continue;
            }
            let mut sides = servers.sides();
            sides[0] = ours;
            Box::pin(Servers::warm_up(&sides, CALLERS, cores)).await?;
            let shape = Shape::Closed(CALLERS);
            let measuring = rounds.measure(cores, &sides, shape, selection.short_length);
            measuring.await?;
        }
        dropped += servers.finish().await?;
    }
    note_dropped_records("main_domain and main_url", dropped, report);
    for (name, rounds) in NAMES.into_iter().zip(&measured) {
        if selection.wants(name) {
            report.row(warm::row(name, Load::Callers(CALLERS), rounds));
            for (side, label) in ["nodes", "nginx"].into_iter().enumerate() {
                report.detail_of_rounds(name, label, &rounds.samples(side));
            }
        }
    }
    cores.release()
}
