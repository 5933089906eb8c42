//! One round of a comparison: its sides take short turns under the same load, so that other work on the machine affects them alike.

use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::Node;
use reqwest::Method;
use tokio::time::Instant;

use super::cores::Cores;
use super::load::{Calls, Generator, Sample, Shape, Subject};
use super::processor_time;

/// For how long a side gets new requests. Its turn ends with the last response.
const TURN: Duration = Duration::from_millis(25);

/// The unmeasured first turn, in which new processes grow their buffers and pools.
const WARM_UP: Duration = Duration::from_millis(100);

/// The kernel adds to the processor time of a process when it stops running, which is shortly after its last response.
const ACCOUNTING_DELAY: Duration = Duration::from_micros(200);

/// One of the compared routes.
#[derive(Debug, Clone)]
pub(super) struct Side {
    pub(super) subject: Subject,
    /// The processes whose processor time is measured. No other side may have them.
    processes: Vec<i32>,
    /// The called node, if there is one.
    node: Option<Node>,
}

/// The samples of each round, in the order of the sides.
#[derive(Debug, Default, Clone)]
pub(super) struct Rounds(Vec<Vec<Sample>>);

/// The time that a side has used in a round.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
struct Usage {
    /// The length of its turns, less the work of other sides during them, plus its own work outside them.
    elapsed: Duration,
    processor: Duration,
}

impl Side {
    pub(super) fn new(subject: Subject, processes: &[i32]) -> Self {
        Self {
            subject,
            processes: processes.to_vec(),
            node: None,
        }
    }

    pub(super) fn of_nodes(subject: Subject, nodes: &[Node]) -> Self {
        Self {
            subject,
            processes: nodes.iter().map(Node::process_id).collect(),
            node: nodes.first().cloned(),
        }
    }

    /// Makes the nodes write their waiting records of calls, as each search does.
    async fn flush_records(&self) -> anyhow::Result<()> {
        if let Some(node) = &self.node {
            let answer = node
                .config(
                    Method::GET,
                    "/v1/spaces/default/calls?limit=1&untilMs=1",
                    None,
                )
                .await;
            ensure!(answer.is_ok(), "list calls: {answer:?}");
        }
        Ok(())
    }

    fn processor_time(&self) -> anyhow::Result<Duration> {
        self.processes
            .iter()
            .copied()
            .map(processor_time::with_ended_threads)
            .sum()
    }
}

impl Rounds {
    /// Adds a round in which each side is under load for about `length`.
    pub(super) async fn measure(
        &mut self,
        cores: &Cores,
        sides: &[Side],
        shape: Shape,
        length: Duration,
    ) -> anyhow::Result<()> {
        let order = order(sides.len(), self.0.len());
        let round = Box::pin(take_turns(sides, &order, shape, length));
        self.0.push(cores.on_generator(round).await?);
        Ok(())
    }

    /// Adds a round that was measured together with further sides.
    pub(super) fn push(&mut self, samples: Vec<Sample>) {
        self.0.push(samples);
    }

    pub(super) fn samples(&self, side: usize) -> Vec<Sample> {
        self.0.iter().map(|round| round[side]).collect()
    }

    /// One figure of a side for each round.
    pub(super) fn figures(&self, side: usize, figure: fn(&Sample) -> f64) -> Vec<f64> {
        self.0.iter().map(|round| figure(&round[side])).collect()
    }

    /// Like [`Self::figures`], less those of the side `base`.
    pub(super) fn added(&self, side: usize, base: usize, figure: fn(&Sample) -> f64) -> Vec<f64> {
        self.0
            .iter()
            .map(|round| figure(&round[side]) - figure(&round[base]))
            .collect()
    }
}

/// Starts the servers of two sides. They alternate in which is first, since the later one may still be busy with its start.
pub(super) async fn start_pair<T>(
    round: usize,
    start: impl AsyncFn(usize) -> anyhow::Result<T>,
) -> anyhow::Result<[T; 2]> {
    let first = round % 2;
    let mut pair = [
        Box::pin(start(first)).await?,
        Box::pin(start(1 - first)).await?,
    ];
    pair.rotate_left(first);
    Ok(pair)
}

/// All sides forwards and then backwards, which cancels a steady drift. Each round begins with another side.
fn order(sides: usize, round: usize) -> Vec<usize> {
    let forwards = (0..sides).map(|step| (round + step) % sides);
    forwards.clone().chain(forwards.rev()).collect()
}

async fn take_turns(
    sides: &[Side],
    order: &[usize],
    shape: Shape,
    length: Duration,
) -> anyhow::Result<Vec<Sample>> {
    let mut generators: Vec<_> = sides
        .iter()
        .map(|side| Generator::new(&side.subject, shape))
        .collect();
    for &at in &order[..sides.len()] {
        let mut ignored = Calls::default();
        generators[at].connect(&mut ignored).await?;
        generators[at]
            .run(WARM_UP, Duration::ZERO, &mut ignored)
            .await?;
        sides[at].flush_records().await?;
    }
    let mut calls = vec![Calls::default(); sides.len()];
    let mut usages = vec![Usage::default(); sides.len()];
    let mut clocks = vec![Duration::ZERO; sides.len()];
    advance_clocks(sides, &mut clocks)?;
    let end = Instant::now() + length * u32::try_from(sides.len())?;
    while Instant::now() < end {
        for &at in order {
            let begun = Instant::now();
            generators[at]
                .run(Duration::ZERO, TURN, &mut calls[at])
                .await?;
            let turn = Some((at, begun.elapsed()));
            charge(&mut usages, turn, &advance_clocks(sides, &mut clocks)?);
        }
    }
    for side in sides {
        side.flush_records().await?;
    }
    charge(&mut usages, None, &advance_clocks(sides, &mut clocks)?);
    let measured = calls.into_iter().zip(usages);
    measured
        .map(|(calls, usage)| Sample::of(calls, usage.elapsed, usage.processor))
        .collect()
}

/// The processor time of each side since the last reading.
fn advance_clocks(sides: &[Side], clocks: &mut [Duration]) -> anyhow::Result<Vec<Duration>> {
    std::thread::sleep(ACCOUNTING_DELAY);
    let used = sides.iter().zip(clocks).map(|(side, clock)| {
        let now = side.processor_time().context("a server has ended")?;
        Ok(now.saturating_sub(std::mem::replace(clock, now)))
    });
    used.collect()
}

/// Accounts for the turn of one side, or for a time without load. A node writes its records up to a second after the calls, on the
/// core that the sides share. That time is moved from the side that lost it to the side that used it.
fn charge(usages: &mut [Usage], turn: Option<(usize, Duration)>, used: &[Duration]) {
    let total: Duration = used.iter().sum();
    for (at, (usage, &own)) in usages.iter_mut().zip(used).enumerate() {
        usage.processor += own;
        usage.elapsed += match turn {
            Some((active, length)) if active == at => length.saturating_sub(total - own),
            _ => own,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_is_symmetric_and_rotates() {
        assert_eq!(order(2, 0), [0, 1, 1, 0]);
        assert_eq!(order(2, 1), [1, 0, 0, 1]);
        assert_eq!(order(3, 5), [2, 0, 1, 1, 0, 2]);
    }

    #[tokio::test]
    async fn pair_keeps_its_sides_in_every_round() {
        for round in 0..2 {
            assert_eq!(
                start_pair(round, async |side| Ok(side)).await.unwrap(),
                [0, 1]
            );
        }
    }

    #[test]
    fn deferred_work_is_charged_to_its_side() {
        let ms = Duration::from_millis;
        let mut usages = [Usage::default(); 2];
        charge(&mut usages, Some((0, ms(25))), &[ms(15), ms(0)]);
        charge(&mut usages, Some((1, ms(25))), &[ms(5), ms(12)]);
        charge(&mut usages, None, &[ms(2), ms(0)]);
        assert_eq!(usages.map(|usage| usage.elapsed), [ms(32), ms(20)]);
        assert_eq!(usages.map(|usage| usage.processor), [ms(22), ms(12)]);
    }
}
