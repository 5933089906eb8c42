//! Simulates clusters on a paused clock, and prints one line of JSON for each. See docs/internals/bench.md.
//!
//! Every node runs the product's membership, router, invoker and executor. Only the network and the instances are simulated.

mod generated;
mod instances;
mod load;
mod network;
mod node;
mod processors;
mod replay;
mod scenario;
mod stopwatch;

use std::io::Write;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, bail};

use replay::Replay;
use scenario::Scenario;

/// The allocator that a real node uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "simulation [--nodes N,...] [--seed N] [--seconds S]
simulation --replay M [--seed N] [--trace FILE]

  --nodes N,...  the sizes of the clusters, each from 2 to 1000 (10,24,100,500)
  --seed N       decides the ids of nodes, their start times, and all calls (1)
  --seconds S    simulated seconds of warm-up, and as many of measurement, from 1 to 600 (8)
  --replay M     count the cold starts in M minutes of a trace on 3 nodes, from 1 to 1440
  --trace FILE   replay this file, as for hearth simulate, instead of a generated trace";

fn main() -> anyhow::Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    if arguments.iter().any(|argument| argument == "--help") {
        writeln!(std::io::stdout(), "{USAGE}")?;
        return Ok(());
    }
    if arguments.iter().any(|argument| argument == "--replay") {
        let comparison = Replay::from_arguments(&arguments)?.run()?;
        writeln!(std::io::stdout(), "{}", serde_json::to_string(&comparison)?)?;
        return Ok(());
    }
    for scenario in scenarios(&arguments)? {
        let results = scenario.run()?;
        writeln!(std::io::stdout(), "{}", serde_json::to_string(&results)?)?;
    }
    Ok(())
}

fn scenarios(arguments: &[String]) -> anyhow::Result<Vec<Scenario>> {
    let mut sizes = vec![10, 24, 100, 500];
    let mut seed = 1;
    let mut seconds = 8;
    for pair in arguments.chunks(2) {
        let [flag, value] = pair else {
            bail!("{} needs a value\n{USAGE}", pair[0]);
        };
        match flag.as_str() {
            "--nodes" => {
                let numbers = value.split(',').map(|size| number(flag, size, 2..=1000));
                sizes = numbers.collect::<anyhow::Result<Vec<u32>>>()?;
            }
            "--seed" => seed = number(flag, value, 0..=u32::MAX)?,
            "--seconds" => seconds = number(flag, value, 1..=600)?,
            _ => bail!("unknown flag {flag}\n{USAGE}"),
        }
    }
    let scenario = |nodes| Scenario {
        nodes,
        seed,
        length: Duration::from_secs(u64::from(seconds)),
    };
    Ok(sizes.into_iter().map(scenario).collect())
}

fn number(flag: &str, text: &str, range: RangeInclusive<u32>) -> anyhow::Result<u32> {
    let number = text.parse::<u32>().ok();
    let min = range.start();
    let max = range.end();
    number
        .filter(|number| range.contains(number))
        .with_context(|| format!("{flag} has {text:?}, expected a number from {min} to {max}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_nodes_share_the_load_and_notice_a_death() {
        let scenario = Scenario {
            nodes: 10,
            seed: 1,
            length: Duration::from_secs(5),
        };
        let results = scenario.run().unwrap();
        assert!((0.5..3.0).contains(&results.death_known_s), "{results:?}");
        assert_eq!(results.false_deaths, 0, "{results:?}");
        assert!(results.idle_gossip_kb_s > 1.0, "{results:?}");
        assert!(results.gossip_kb_s < 60.0, "{results:?}");
        assert!((0.55..0.85).contains(&results.utilization), "{results:?}");
        assert!(results.busiest_over_mean < 1.4, "{results:?}");
        assert!(results.failed_calls * 100 < results.calls, "{results:?}");
        assert!(results.routing_us > 0.0, "{results:?}");
    }

    #[test]
    fn invalid_argument_is_named() {
        let error = |arguments: &str| {
            let arguments: Vec<_> = arguments.split(' ').map(str::to_owned).collect();
            scenarios(&arguments).unwrap_err().to_string()
        };
        assert_eq!(
            error("--nodes 10,1"),
            "--nodes has \"1\", expected a number from 2 to 1000"
        );
        assert!(error("--seed").starts_with("--seed needs a value"));
        assert!(error("--size 3").starts_with("unknown flag --size"));
    }
}
