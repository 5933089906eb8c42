//! Counts what happens to the deliveries of a node, so that an audit can compare the counts with the storage.

use std::{array, fmt};

use metrics::Counter;
use strum::{IntoStaticStr, VariantArray};

/// What happened to a delivery on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum Change {
    /// Accepted by this node.
    Accepted,
    /// Left by an earlier process, and found when the queue was opened.
    Found,
    /// Taken over from another node, from this node before a restart, or from an `enqueue` whose result was unknown.
    TakenOver,
    /// Requeued from the dead letter queue.
    Redriven,
    /// An attempt failed, and another one follows.
    Retried,
    /// Accepted by the function.
    Delivered,
    /// Failed permanently and became a dead letter. A queue without dead letters only counts this.
    DeadLettered,
    /// Failed permanently, with the failure recorded in its execution.
    Failed,
    /// Skipped because its execution had already finished, for example by being cancelled.
    Void,
    /// Cancelled while in the queue.
    Cancelled,
    /// Taken over, or possibly taken over, by another node.
    GivenUp,
    /// Dropped with an unknown outcome.
    Lost,
}

/// How often each change happened since the queue was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeliveryCounters([u64; Change::ALL.len()]);

/// The counts of a queue, and the metrics that export them.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    counts: DeliveryCounters,
    counters: Counters,
}

/// A metric for each change.
#[derive(Debug, Clone)]
pub struct Counters([Counter; Change::ALL.len()]);

/// A snapshot of the counters and of what the queue actually stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Audit {
    pub counts: DeliveryCounters,
    /// Waiting and leased deliveries that were found in storage.
    pub held: u64,
}

impl Change {
    /// All variants, in declaration order.
    pub const ALL: &[Self] = Self::VARIANTS;

    /// The label in metrics and logs.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// The effect on the number of deliveries on this node.
    const fn adds(self) -> i64 {
        match self {
            Self::Accepted | Self::Found | Self::TakenOver | Self::Redriven => 1,
            Self::Retried => 0,
            _ => -1,
        }
    }
}

impl DeliveryCounters {
    pub fn count(&self, change: Change) -> u64 {
        self.0[change as usize]
    }

    /// The number of deliveries that came to this node.
    pub fn added(&self) -> u64 {
        self.sum(1)
    }

    /// The number of deliveries that finished on this node or moved to another.
    pub fn removed(&self) -> u64 {
        self.sum(-1)
    }

    /// The number of deliveries that should be in the queue.
    pub fn pending(&self) -> i64 {
        signed(self.added()) - signed(self.removed())
    }

    fn sum(&self, adds: i64) -> u64 {
        let changes = Change::ALL.iter().filter(|change| change.adds() == adds);
        changes.map(|change| self.count(*change)).sum()
    }
}

impl Audit {
    /// The number of deliveries missing from the queue. A negative value means that finished deliveries are still
    /// stored.
    pub fn drift(&self) -> i64 {
        self.counts.pending() - signed(self.held)
    }
}

impl Ledger {
    pub(super) fn new(counters: Counters) -> Self {
        Self {
            counts: DeliveryCounters::default(),
            counters,
        }
    }

    /// Counts a change of this many deliveries.
    pub(super) fn note(&mut self, change: Change, deliveries: usize) {
        let deliveries = deliveries as u64;
        self.counts.0[change as usize] += deliveries;
        self.counters.0[change as usize].increment(deliveries);
    }

    pub(super) fn counts(&self) -> DeliveryCounters {
        self.counts
    }
}

impl Counters {
    /// Registers the metrics. Install the metrics recorder first.
    pub fn exported() -> Self {
        Self(array::from_fn(|index| {
            let change = Change::ALL[index].name();
            metrics::counter!("hearth_queue_deliveries_total", "change" => change)
        }))
    }

    /// Metrics that are not exported.
    pub fn none() -> Self {
        Self(array::from_fn(|_| Counter::noop()))
    }
}

impl Default for Counters {
    fn default() -> Self {
        Self::none()
    }
}

impl fmt::Display for DeliveryCounters {
    /// Writes all counts above 0, as `accepted 3, delivered 2`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let happened = Change::ALL.iter().filter(|change| self.count(**change) > 0);
        let mut is_first = true;
        for change in happened {
            let comma = if is_first { "" } else { ", " };
            write!(f, "{comma}{} {}", change.name(), self.count(*change))?;
            is_first = false;
        }
        if is_first {
            f.write_str("nothing")?;
        }
        Ok(())
    }
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_minus_removed_is_pending() {
        let mut ledger = Ledger::default();
        for (place, &change) in Change::ALL.iter().enumerate() {
            assert_eq!(change as usize, place, "{change:?}");
            let before = ledger.counts().pending();
            ledger.note(change, 3);
            assert_eq!(ledger.counts().pending(), before + 3 * change.adds());
        }
        let counts = ledger.counts();
        assert_eq!((counts.added(), counts.removed()), (12, 21));
        for (held, drift) in [(0, -9), (1, -10)] {
            assert_eq!(Audit { counts, held }.drift(), drift);
        }
        assert_eq!(DeliveryCounters::default().to_string(), "nothing");
        let mut few = Ledger::default();
        few.note(Change::Accepted, 2);
        few.note(Change::Void, 1);
        assert_eq!(few.counts().to_string(), "accepted 2, void 1");
    }
}
