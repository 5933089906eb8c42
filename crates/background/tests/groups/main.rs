//! A model-based test of groups. Each seed yields a list of operations and faults (`operations.rs`), which runs on two
//! nodes with one store and a paused clock (`cluster.rs`). A FIFO model then checks what happened (`model.rs`).
//!
//! `HEARTH_TEST_SEEDS=100..500` selects other seeds. A seed fixes the operations, but not the nodes' own randomness, such
//! as jitter, so a failure may need several runs to recur.

#![expect(
    clippy::unwrap_used,
    reason = "the lint exempts test functions, but not their helpers"
)]

mod client;
mod cluster;
mod durable_queue;
mod history;
mod model;
mod node;
mod operations;
mod store;

use std::ops::Range;

use cluster::Cluster;
use operations::Step;

const SEEDS: Range<u64> = 0..10;

/// The runs that shrinking a failure may take.
const SHRINK_RUNS_MAX: usize = 300;

/// What the model objects to, and the log of the run.
struct Violation {
    why: String,
    log: String,
}

impl Violation {
    /// The first words of the reason, without items and times.
    fn kind(&self) -> String {
        self.why
            .chars()
            .filter(char::is_ascii_lowercase)
            .take(30)
            .collect()
    }
}

#[test]
fn groups_behave_like_the_fifo_model() {
    let seeds = std::env::var("HEARTH_TEST_SEEDS").map_or(SEEDS, |text| {
        parse_seeds(&text).unwrap_or_else(|| {
            panic!("HEARTH_TEST_SEEDS is {text:?}, expected a range such as 0..500")
        })
    });
    for seed in seeds {
        println!("seed {seed}");
        let steps = operations::generate(seed);
        if let Err(violation) = run(seed, &steps) {
            println!(
                "{}{}\nshrinking the operations",
                violation.log, violation.why
            );
            let Violation { why, log } = shrink(seed, steps, violation);
            panic!("{log}\nseed {seed}: {why}");
        }
    }
}

fn parse_seeds(text: &str) -> Option<Range<u64>> {
    let (start, end) = text.split_once("..")?;
    let seeds = start.parse().ok()?..end.parse().ok()?;
    (!seeds.is_empty()).then_some(seeds)
}

/// Uses a runtime of its own, so that no task outlives the run.
fn run(seed: u64, steps: &[Step]) -> Result<(), Violation> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(Box::pin(async {
        let mut cluster = Box::pin(Cluster::start(seed)).await;
        let outcome = Box::pin(cluster.run(steps)).await;
        let history = cluster.history();
        let checked = history.model().check();
        checked.and(outcome).map_err(|why| Violation {
            why,
            log: history.log(),
        })
    }))
}

/// Removes ever smaller parts of the operations, as long as the rest still fails in the same way.
fn shrink(seed: u64, mut steps: Vec<Step>, mut violation: Violation) -> Violation {
    let mut len = steps.len() / 2;
    let mut end = steps.len();
    for _ in 0..SHRINK_RUNS_MAX {
        if end == 0 {
            len /= 2;
            end = steps.len();
        }
        if len == 0 {
            break;
        }
        let start = end.saturating_sub(len);
        let shorter = [&steps[..start], &steps[end..]].concat();
        if let Err(found) = run(seed, &shorter)
            && found.kind() == violation.kind()
        {
            steps = shorter;
            violation = found;
        }
        end = start;
    }
    violation
}
