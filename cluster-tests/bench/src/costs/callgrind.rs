//! Counts instructions, allocations and timers with valgrind's callgrind.

use std::collections::HashMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::program;
use cluster_tests::wait::outage;
use tokio::process::Command;
use tokio::time::Instant;

use super::servers::Servers;
use super::{ALLOCATIONS, CALLS, INSTRUCTIONS, TIMERS, Totals};
use crate::cell::CallPath;
use crate::cores::Cores;

const COMMAND: [&str; 6] = [
    "valgrind",
    "--tool=callgrind",
    "--compress-strings=no",
    "--separate-recs=1",
    "--vgdb-prefix={dir}/vgdb",
    "--callgrind-out-file={dir}/callgrind.%p",
];

/// The entry points of glibc's allocator and, after `mi_`, of mimalloc.
const ALLOCATORS: [&str; 7] = [
    "malloc",
    "calloc",
    "zalloc",
    "realloc",
    "memalign",
    "posix_memalign",
    "aligned_alloc",
];

/// Figures by column. A column is absent if the profile names none of its functions, which may have been inlined.
type Counts = HashMap<&'static str, f64>;

pub(super) async fn count(ways: &[CallPath], cores: &Cores) -> anyhow::Result<Totals> {
    let servers = Servers::start(&COMMAND, cores).await?;
    let mut totals = Totals::new();
    for &way in ways {
        take_counts(&servers, way).await?;
        let begun = Instant::now();
        servers.call(way, CALLS).await?;
        let length = begun.elapsed();
        let busy = take_counts(&servers, way).await?;
        // Gossip and other periodic work keep their pace while valgrind slows the requests, so they are subtracted.
        outage(length).await;
        let idle = take_counts(&servers, way).await?;
        ensure!(busy.contains_key(INSTRUCTIONS), "callgrind wrote no total");
        for (column, count) in busy {
            totals.insert(
                (way, column),
                (count - idle.get(column).unwrap_or(&0.0)).max(0.0),
            );
        }
    }
    Ok(totals)
}

/// Reads and resets the counters of the processes of a route.
async fn take_counts(servers: &Servers, way: CallPath) -> anyhow::Result<Counts> {
    let mut profiles = String::new();
    for id in servers.process_ids(way) {
        let mut command = Command::new("vgdb");
        command.arg(format!("--vgdb-prefix={}", servers.file("vgdb").display()));
        command.args([&format!("--pid={id}"), "dump"]);
        let output = program::output("vgdb", command, Duration::from_mins(1)).await;
        ensure!(output.status.success(), "vgdb failed: {output:?}");
        let dumps = (1..).map(|number| servers.file(&format!("callgrind.{id}.{number}")));
        let last = dumps.take_while(|file| file.exists()).last();
        profiles += &fs::read_to_string(last.context("callgrind wrote no profile")?)?;
    }
    parse(&profiles)
}

fn parse(profile: &str) -> anyhow::Result<Counts> {
    let mut counts = Counts::new();
    let mut caller = "";
    let mut target = "";
    for (key, value) in profile
        .lines()
        .filter_map(|line| line.split_once(['=', ':']))
    {
        match key {
            "fn" => caller = value,
            "cfn" => target = value,
            _ => {}
        }
        let column = match key {
            "totals" => INSTRUCTIONS,
            "calls" if is_allocation(caller, target) => ALLOCATIONS,
            "calls" if sets_timer(target) => TIMERS,
            _ => continue,
        };
        let count = value.split_whitespace().next().unwrap_or_default();
        *counts.entry(column).or_default() += count.parse::<f64>().context("read a profile")?;
    }
    Ok(counts)
}

/// Whether a call enters an allocator from outside.
fn is_allocation(caller: &str, target: &str) -> bool {
    let is_inside =
        ALLOCATORS.contains(&caller) || caller.starts_with("mi_") || caller.starts_with("_mi");
    !is_inside
        && ALLOCATORS.contains(
            &target
                .trim_start_matches("mi_")
                .trim_end_matches("_aligned"),
        )
}

/// Whether a function inserts into tokio's timer wheel, or into nginx's tree of timers, the only tree that these requests use.
fn sets_timer(function: &str) -> bool {
    function == "ngx_rbtree_insert"
        || (function.contains("tokio::runtime::time") && function.ends_with("::reregister"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_allocator_calls_count_once_and_unseen_timers_have_no_figure() {
        let profile = "fn=a::b\ncfn=mi_malloc_aligned\ncalls=3 0\n0 90\ncfn=realloc\ncalls=2 7\ncfn=free\ncalls=5 0\n\
            fn=realloc\ncfn=malloc\ncalls=2 0\ntotals: 400\n";
        assert_eq!(
            parse(profile).unwrap(),
            [(INSTRUCTIONS, 400.0), (ALLOCATIONS, 5.0)].into()
        );
    }
}
