//! Counts the bytes that `memcpy` and its relatives copy, with valgrind's DHAT.

use std::collections::HashMap;
use std::time::Duration;

use cluster_tests::wait::eventually;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::servers::Servers;
use super::{BYTES_COPIED, CALLS, Totals};
use crate::cell::{COMPARISONS, CallPath};
use crate::cores::Cores;

const COMMAND: [&str; 7] = [
    "valgrind",
    "--tool=dhat",
    "--mode=copy",
    "--num-callers=2",
    "--vgdb=no",
    "--dhat-out-file={dir}/%p.json",
    "--log-file={dir}/%p.log",
];

/// Two starts do not copy exactly the same. This many times the usual requests make the difference small.
const REPEATS: u32 = 3;

/// DHAT reports only when a process ends, so a figure is a run with requests minus a run without. There are no figures for a
/// static binary, whose `memcpy` DHAT cannot replace.
pub(super) async fn count(ways: &[CallPath], cores: &Cores) -> anyhow::Result<Totals> {
    let without = run(ways, 0, cores).await?;
    let mut totals = Totals::new();
    if without.values().any(|bytes| *bytes == 0.0) {
        return Ok(totals);
    }
    for comparison in COMPARISONS
        .iter()
        .filter(|comparison| ways.contains(&comparison.ours))
    {
        for (way, bytes) in run(
            &[comparison.ours, comparison.reference],
            CALLS * REPEATS,
            cores,
        )
        .await?
        {
            totals.insert(
                (way, BYTES_COPIED),
                (bytes - without[&way]) / f64::from(REPEATS),
            );
        }
    }
    Ok(totals)
}

/// The bytes that the processes of each route copy from their start to their end.
async fn run(
    ways: &[CallPath],
    calls: u32,
    cores: &Cores,
) -> anyhow::Result<HashMap<CallPath, f64>> {
    let servers = Servers::start(&COMMAND, cores).await?;
    let mut bytes = HashMap::new();
    for &way in ways {
        servers.call(way, calls).await?;
    }
    for &way in ways {
        for id in servers.process_ids(way) {
            // No server handles this signal, so it ends without a drain. After SIGKILL, DHAT could not report.
            kill(Pid::from_raw(id), Signal::SIGVTALRM)?;
            let copied = eventually("DHAT reports", Duration::from_mins(1), || async {
                let log =
                    std::fs::read_to_string(servers.file(&format!("{id}.log"))).unwrap_or_default();
                parse_total(&log).ok_or(log)
            });
            *bytes.entry(way).or_default() += copied.await;
        }
    }
    Ok(bytes)
}

fn parse_total(log: &str) -> Option<f64> {
    let (bytes, _) = log.split_once("Total:")?.1.split_once("bytes")?;
    bytes.trim().replace(',', "").parse().ok()
}
