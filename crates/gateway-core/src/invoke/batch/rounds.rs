//! Submits the items of a batch in rounds. A round's tasks run concurrently, so that they share commits. A task is one item,
//! or consecutive items of one group, which are accepted in one commit if possible. Tasks with the same group or key go
//! into separate rounds, in request order.

use std::collections::HashMap;
use std::sync::Arc;

use background::executions::TOGETHER_MAX;
use futures_util::future::join_all;
use limits::{FairBudget, Share};
use protocol::ExecutionId;
use protocol::api::BatchItem;
use protocol::execution::Status;
use tokio::time::Instant;

use super::{Outcome, TIMEOUT};
use crate::error::Error;

/// The maximum number of concurrent tasks, roughly what fits into one store commit.
const CONCURRENT_MAX: usize = 120;

/// The indexes of items that are submitted in order.
type Task = Vec<usize>;

/// Submits the items, and returns the outcomes in item order. `in_flight` is the node's budget for calls.
/// `submit` takes one index. `submit_together` accepts the first of several items, possibly none.
pub(super) async fn submit_all<F, T>(
    items: &[BatchItem],
    in_flight: &Arc<FairBudget>,
    deadline: Instant,
    submit: impl Fn(usize) -> F,
    submit_together: impl Fn(Task) -> T,
) -> Vec<Outcome>
where
    F: Future<Output = Outcome>,
    T: Future<Output = Result<Vec<ExecutionId>, Error>>,
{
    let mut outcomes: Vec<Outcome> = vec![Err(Error::batch_timed_out(TIMEOUT)); items.len()];
    // An item that is sent again must not be overtaken by the later ones of its group.
    let mut stopped_groups: HashMap<&str, Error> = HashMap::new();
    for round in assign_rounds(items) {
        let mut start = 0;
        while start < round.len() && Instant::now() < deadline {
            // The request's own permit counts for one task.
            let permits = take_spare(in_flight, (round.len() - start).min(CONCURRENT_MAX) - 1);
            let end = start + 1 + permits.len();
            let mut running = Vec::new();
            for task in &round[start..end] {
                let group = items[task[0]].group.as_deref();
                if group.is_none_or(|group| !stopped_groups.contains_key(group)) {
                    running.push(Box::pin(run_task(
                        task,
                        deadline,
                        &submit,
                        &submit_together,
                    )));
                }
            }
            for (index, outcome) in join_all(running).await.into_iter().flatten() {
                if let (Err(error), Some(group)) = (&outcome, items[index].group.as_deref())
                    && error.is_temporary()
                {
                    let stopped = stopped_groups.entry(group);
                    let rest = stopped.or_insert_with(|| error.for_rest_of_group(index));
                    let later = items.iter().zip(&mut outcomes).skip(index + 1);
                    for (item, outcome) in later {
                        if item.group.as_deref() == Some(group) {
                            *outcome = Err(rest.clone());
                        }
                    }
                }
                outcomes[index] = outcome;
            }
            start = end;
        }
    }
    outcomes
}

/// Submits a task's items until one fails temporarily. Returns the outcomes of those that were submitted, by index.
async fn run_task<F, T>(
    task: &[usize],
    deadline: Instant,
    submit: &impl Fn(usize) -> F,
    submit_together: &impl Fn(Task) -> T,
) -> Vec<(usize, Outcome)>
where
    F: Future<Output = Outcome>,
    T: Future<Output = Result<Vec<ExecutionId>, Error>>,
{
    let mut outcomes = Vec::new();
    if task.len() > 1 {
        match Box::pin(submit_together(task.to_vec())).await {
            Ok(ids) => {
                for (&index, id) in task.iter().zip(ids) {
                    outcomes.push((index, Ok((id, Some(Status::Queued)))));
                }
            }
            Err(error) => {
                return task
                    .iter()
                    .map(|&index| (index, Err(error.clone())))
                    .collect();
            }
        }
    }
    for &index in &task[outcomes.len()..] {
        if Instant::now() >= deadline {
            break;
        }
        let outcome = submit(index).await;
        let is_stopped = outcome.as_ref().is_err_and(Error::is_temporary);
        outcomes.push((index, outcome));
        if is_stopped {
            break;
        }
    }
    outcomes
}

/// The tasks of each round.
fn assign_rounds(items: &[BatchItem]) -> Vec<Vec<Task>> {
    let mut rounds: Vec<Vec<Task>> = Vec::new();
    // The first round for the next item with a key.
    let mut key_rounds: HashMap<&str, usize> = HashMap::new();
    // The round of each group's last task, and the task's index in it.
    let mut last_tasks: HashMap<&str, (usize, usize)> = HashMap::new();
    for (index, item) in items.iter().enumerate() {
        let key = item.idempotency_key.as_deref();
        let group = item.group.as_deref();
        let earliest = key
            .and_then(|key| key_rounds.get(key))
            .map_or(0, |round| *round);
        let round = match group.and_then(|group| last_tasks.get(group)).copied() {
            Some((round, task))
                if earliest <= round && rounds[round][task].len() < TOGETHER_MAX =>
            {
                rounds[round][task].push(index);
                round
            }
            last => {
                let round = earliest.max(last.map_or(0, |(round, _)| round + 1));
                if round == rounds.len() {
                    rounds.push(Vec::new());
                }
                last_tasks.extend(group.map(|group| (group, (round, rounds[round].len()))));
                rounds[round].push(vec![index]);
                round
            }
        };
        key_rounds.extend(key.map(|key| (key, round + 1)));
    }
    rounds
}

/// Acquires up to `wanted` permits, but leaves half of the capacity free, so that batches never make the node reject
/// other calls.
fn take_spare(in_flight: &Arc<FairBudget>, wanted: usize) -> Vec<Share> {
    (0..wanted)
        .take_while(|_| in_flight.free() > in_flight.capacity() / 2)
        .map_while(|_| in_flight.take(None, 1).ok())
        .collect()
}
