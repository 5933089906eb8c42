//! The main job in bursts: 720 calls arrive at once, a third through each node, and the next burst follows the last response.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::references::Program;
use super::servers::Servers;
use super::{note_dropped_records, reference_label};
use crate::cell::Load;
use crate::cores::Cores;
use crate::load::Shape;
use crate::report::{Report, Row};
use crate::selection::Selection;
use crate::turns::Rounds;
use crate::{progress, site, warm};

const RATE: &str = "main_nginx_burst_rps";
const CPU: &str = "main_nginx_burst_cpu_us";

/// The rows of this part.
pub(crate) const NAMES: [&str; 2] = [RATE, CPU];

const CALLS: usize = 720;

/// Slots of the container: more than a burst has calls, so that none is rejected.
const SLOTS: u32 = 1_000;

pub(crate) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    progress(&format!("bursts: {} rounds", selection.short_rounds));
    // Each caller has a connection to each server, and nginx inherits the limit.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    site::import_image().await?;
    Cores::pin(cores.servers)?;
    let against = selection.against.as_deref();
    let mut rounds = Rounds::default();
    let mut dropped = 0.0;
    for round in 0..selection.short_rounds {
        let start = Servers::start(&[Program::Nginx], against, SLOTS, round, cores);
        let servers = Box::pin(start).await?;
        // The unmeasured first bursts of a round open the connections between the hops.
        let sides = servers.sides();
        let shape = Shape::Burst(CALLS);
        let measured = rounds.measure(cores, &sides, shape, selection.short_length);
        measured.await?;
        dropped += servers.finish().await?;
    }
    note_dropped_records("bursts", dropped, report);
    let [ours, theirs] = [0, 1].map(|side| rounds.figures(side, |sample| sample.cpu_us));
    let rows = [
        warm::row(RATE, Load::Callers(CALLS), &rounds),
        Row::paired(CPU, &ours, &theirs, "us"),
    ];
    for row in rows.into_iter().filter(|row| selection.wants(&row.name)) {
        report.row(row);
    }
    let labels = ["nodes", reference_label(Program::Nginx, selection)];
    for (side, label) in labels.into_iter().enumerate() {
        report.detail_of_rounds("main_nginx_burst", label, &rounds.samples(side));
    }
    cores.release()
}
