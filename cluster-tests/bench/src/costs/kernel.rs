//! Counts system calls with strace, and wake-ups with the scheduler's statistics.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use cluster_tests::process::Process;
use cluster_tests::wait::eventually;
use nix::sys::signal::Signal;

use super::servers::Servers;
use super::{CALLS, SYSTEM_CALLS, Totals, WAKE_UPS};
use crate::cell::CallPath;
use crate::cores::Cores;

/// How long strace may take to attach, and to end.
const STRACE_WITHIN: Duration = Duration::from_secs(20);

pub(super) async fn count(ways: &[CallPath], cores: &Cores) -> anyhow::Result<Totals> {
    let servers = Servers::start(&[], cores).await?;
    let mut totals = Totals::new();
    for &way in ways {
        let ids = servers.process_ids(way);
        let before = wake_ups(&ids)?;
        servers.call(way, CALLS).await?;
        totals.insert((way, WAKE_UPS), wake_ups(&ids)? - before);
        totals.insert((way, SYSTEM_CALLS), system_calls(&servers, way).await?);
    }
    Ok(totals)
}

/// How often the threads of these processes were given a core.
fn wake_ups(ids: &[i32]) -> anyhow::Result<f64> {
    let mut sum = 0.0;
    for id in ids {
        let threads = fs::read_dir(format!("/proc/{id}/task"))?.flatten();
        for stat in threads.flat_map(|thread| fs::read_to_string(thread.path().join("schedstat"))) {
            let runs = stat.split_whitespace().nth(2);
            sum += runs
                .context("schedstat has no third field")?
                .parse::<f64>()?;
        }
    }
    Ok(sum)
}

async fn system_calls(servers: &Servers, way: CallPath) -> anyhow::Result<f64> {
    let ids = servers.process_ids(way);
    let mut command = Command::new("strace");
    command.args([
        "--follow-forks",
        "--summary-only",
        "--summary-columns=calls",
    ]);
    command.args(ids.iter().map(|id| format!("--attach={id}")));
    let strace = Process::spawn(
        "strace (install it with make deps)",
        command,
        &servers.file(way.label()),
    );
    eventually("strace attaches", STRACE_WITHIN, || async {
        let log = strace.log();
        let is_attached = ids.iter().all(|id| log.contains(&format!("{id} attached")));
        is_attached.ok_or(log)
    })
    .await;
    servers.call(way, CALLS).await?;
    strace.signal(Signal::SIGINT);
    strace.exited(STRACE_WITHIN).await;
    let log = strace.log();
    let total = log
        .lines()
        .find_map(|line| line.strip_suffix("total")?.trim().parse().ok());
    total.with_context(|| format!("strace printed no total: {log}"))
}
