//! Submits the items of a batch in rounds. Items in one round are submitted concurrently, so that they share commits.
//! Items with the same group or key go into separate rounds, in request order.

use std::collections::HashMap;

use futures_util::future::join_all;
use protocol::api::BatchItem;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::{Outcome, TIMEOUT};
use crate::error::Error;

/// The maximum number of concurrent submissions, roughly what fits into one store commit.
const CONCURRENT_MAX: usize = 120;

/// Submits each item by its index, and returns the outcomes in item order. `in_flight` is the node's semaphore for
/// calls, and its capacity.
pub(super) async fn submit_all<F: Future<Output = Outcome>>(
    items: &[BatchItem],
    in_flight: (&Semaphore, usize),
    deadline: Instant,
    submit: impl Fn(usize) -> F,
) -> Vec<Outcome> {
    let mut outcomes: Vec<Outcome> = vec![Err(Error::batch_timed_out(TIMEOUT)); items.len()];
    // An item that is sent again must not be overtaken by the later ones of its group.
    let mut stopped_groups: HashMap<String, Error> = HashMap::new();
    for round in assign_rounds(items) {
        let mut start = 0;
        while start < round.len() && Instant::now() < deadline {
            // The request's own permit counts for one item.
            let permits = take_spare(in_flight, (round.len() - start).min(CONCURRENT_MAX) - 1);
            let end = start + 1 + permits.as_ref().map_or(0, SemaphorePermit::num_permits);
            let mut indexes = Vec::new();
            let mut calls = Vec::new();
            for &index in &round[start..end] {
                let group = items[index].group.as_ref();
                if let Some(error) = group.and_then(|group| stopped_groups.get(group)) {
                    outcomes[index] = Err(error.clone());
                } else {
                    indexes.push(index);
                    calls.push(Box::pin(submit(index)));
                }
            }
            let submitted = join_all(calls).await;
            for (index, outcome) in indexes.into_iter().zip(submitted) {
                if let (Err(error), Some(group)) = (&outcome, &items[index].group)
                    && error.is_temporary()
                {
                    stopped_groups.insert(group.clone(), error.for_rest_of_group(index));
                }
                outcomes[index] = outcome;
            }
            start = end;
        }
    }
    outcomes
}

/// The indexes of the items of each round.
fn assign_rounds(items: &[BatchItem]) -> Vec<Vec<usize>> {
    let mut rounds: Vec<Vec<usize>> = Vec::new();
    // The first round for the next item with a key or a group.
    let mut earliest: HashMap<(&str, &str), usize> = HashMap::new();
    for (index, item) in items.iter().enumerate() {
        let key = item.idempotency_key.as_deref().map(|key| ("key", key));
        let group = item.group.as_deref().map(|group| ("group", group));
        let names = [key, group].into_iter().flatten();
        let after = names
            .clone()
            .filter_map(|name| earliest.get(&name).copied());
        let round = after.max().unwrap_or(0);
        earliest.extend(names.map(|name| (name, round + 1)));
        if round == rounds.len() {
            rounds.push(Vec::new());
        }
        rounds[round].push(index);
    }
    rounds
}

/// Acquires up to `wanted` permits, but leaves half of the capacity free, so that batches never make the node reject
/// other calls.
fn take_spare((permits, max): (&Semaphore, usize), wanted: usize) -> Option<SemaphorePermit<'_>> {
    let spare = permits.available_permits().saturating_sub(max / 2);
    let count = u32::try_from(spare.min(wanted)).ok()?;
    permits.try_acquire_many(count).ok()
}
