//! Decides which deliveries are held while a function is paused. See docs/reference/jobs.md.

use std::time::Duration;

use catalog::Registry;
use protocol::{Destination, FunctionId, Space};
use queue::delivery::FunctionState;
use queue::{Delivery, Origin};
use support::clock::now_ms;

use crate::destinations::CompletionNotice;
use crate::emit::Emitter;

/// A function whose background work is held.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PausedFunction {
    pub space: Space,
    pub function_id: FunctionId,
    /// When the function was paused, in milliseconds since the Unix epoch.
    pub paused_at_ms: u64,
    /// The number of the function's deliveries in this node's queue.
    pub queued: usize,
}

impl Emitter {
    /// Lists the paused functions, sorted by space and ID. Scans all functions and, if any is paused, all of this
    /// node's deliveries.
    pub fn paused_functions(&self) -> Vec<PausedFunction> {
        let registry = self.node().registry();
        let paused = registry.iter().filter_map(|registered| {
            let function = &registered.function;
            Some(PausedFunction {
                paused_at_ms: function.paused_at_ms?,
                space: function.space.clone(),
                function_id: function.function_id.clone(),
                queued: 0,
            })
        });
        let mut paused: Vec<_> = paused.collect();
        if paused.is_empty() {
            return paused;
        }
        paused.sort();
        for backlog in self.queue().backlogs() {
            let key = (&backlog.space, &backlog.function_id);
            if let Ok(index) = paused
                .binary_search_by(|function| (&function.space, &function.function_id).cmp(&key))
            {
                paused[index].queued = backlog.waiting + backlog.leased;
            }
        }
        paused
    }
}

/// Whether a delivery's function is paused. The current record applies to all versions.
pub(crate) fn function_state(registry: &Registry, delivery: &Delivery) -> FunctionState {
    let Some(registered) = registry.function(&delivery.space, &delivery.function_id) else {
        return FunctionState::Active;
    };
    let function = &registered.function;
    if function.is_paused() && calls_function(delivery) {
        return FunctionState::Paused;
    }
    let now_ms = now_ms();
    let since = |start_ms: u64| Duration::from_millis(now_ms.saturating_sub(start_ms));
    function
        .age_start_ms(now_ms)
        .map(since)
        .map_or(FunctionState::Active, FunctionState::Resumed)
}

/// A notification to a URL, an event type or an ARN is queued for the function that ended, but does not call it.
fn calls_function(delivery: &Delivery) -> bool {
    !matches!(delivery.origin, Origin::End(_))
        || CompletionNotice::read(delivery)
            .is_ok_and(|notice| matches!(notice.destination, Destination::Function(..)))
}

#[cfg(test)]
mod tests;
