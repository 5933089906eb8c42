//! The metrics of a delivery loop. Their handles are looked up once.

use metrics::{Counter, Histogram};

use crate::backend::{LeasedDelivery, Origin, Outcome};

/// The metrics of a delivery loop.
#[derive(Debug, Clone)]
pub struct Meters {
    delivered: Counter,
    void: Counter,
    retried: Counter,
    failed: Counter,
    pub(super) lost: Counter,
    pub(super) overflowed: Counter,
    processed: Counter,
    waited: Histogram,
}

impl Meters {
    /// Registers the metrics for custom events. Install the metrics recorder first.
    pub fn custom() -> Self {
        Self {
            waited: metrics::histogram!("gateway_events_custom_processing_seconds"),
            ..Self::of("custom")
        }
    }

    /// Registers the metrics for system events. Install the metrics recorder first.
    pub fn system() -> Self {
        Self::of("system")
    }

    fn of(lane: &'static str) -> Self {
        let attempts = |outcome| metrics::counter!("hearth_deliveries_total", "lane" => lane, "outcome" => outcome);
        Self {
            delivered: attempts("delivered"),
            void: attempts("void"),
            retried: attempts("refused"),
            failed: attempts("failed"),
            lost: attempts("lost"),
            overflowed: metrics::counter!("hearth_queue_overflow_total"),
            // The Event Gateway counts system events as custom events.
            processed: metrics::counter!("gateway_events_processed_total", "space" => "", "type" => "custom"),
            waited: Histogram::noop(),
        }
    }

    /// The counter of lost deliveries, for the queue that these metrics belong to.
    pub fn lost(&self) -> Counter {
        self.lost.clone()
    }

    /// Records how long a delivery waited for its first attempt. Counts an event with the first of its deliveries.
    pub(super) fn count_first_attempt(&self, leased: &LeasedDelivery, outcome: &Outcome) {
        // Invocations and completion notices are not events.
        if !matches!(leased.delivery.origin, Origin::Subscription(_)) {
            return;
        }
        if leased.attempts > 0
            || matches!(
                outcome,
                Outcome::Retry { counts: false, .. } | Outcome::Wait { .. }
            )
        {
            return;
        }
        self.waited.record(leased.age);
        if leased.delivery.ordinal == 0 {
            self.processed.increment(1);
        }
    }

    pub(super) fn ended(&self, outcome: &Outcome) -> &Counter {
        match outcome {
            Outcome::Delivered => &self.delivered,
            Outcome::Retry { .. } | Outcome::Wait { .. } => &self.retried,
            Outcome::DeadLetter { .. } | Outcome::Failed => &self.failed,
            Outcome::Void => &self.void,
        }
    }
}
