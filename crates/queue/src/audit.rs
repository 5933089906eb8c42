//! Periodically compares a queue's counters with the deliveries that it actually stores.

use std::sync::Arc;
use std::time::Duration;

use metrics::{Counter, Gauge};
use support::maintenance::{Task, TaskStatus};
use tokio::time::{Instant, sleep, timeout};

use crate::backend::{Audit, Queue};

/// An audit is followed by a pause of at least this many times its duration.
const PAUSE_FACTOR: u32 = 4;

/// Arguments of [`run`].
#[derive(Debug)]
pub struct Args {
    pub queue: Arc<dyn Queue>,
    /// The time between audits, which is also the timeout of each audit.
    pub interval: Duration,
    /// The node, for the log.
    pub node: String,
    /// The backend of the queue, for the log.
    pub backend: &'static str,
    pub meters: Meters,
}

/// The metrics of audits.
#[derive(Debug, Clone)]
pub struct Meters {
    /// The number of deliveries that the counters expect in the queue.
    pub pending: Gauge,
    /// The latest [`Audit::drift`].
    pub drift: Gauge,
    /// Audits that completed.
    pub done: Counter,
    /// Audits that failed.
    pub failed: Counter,
}

/// Decides when a drift is logged.
#[derive(Debug, Default)]
struct DriftLog {
    /// The drift that the previous audit found.
    last: i64,
    is_logged: bool,
}

/// This node's part of the gauges.
#[derive(Debug, Clone, Copy, Default)]
struct ReportedGauges {
    pending: i64,
    drift: i64,
}

/// A change that is logged.
#[derive(Debug, PartialEq, Eq)]
enum DriftChange {
    /// Two audits in a row found a drift.
    Drifted,
    /// The counters match the storage again.
    Balanced,
}

/// Audits the queue periodically until the future is dropped.
pub async fn run(args: Args) {
    let Args {
        queue,
        interval: every,
        node,
        backend,
        meters,
    } = args;
    let mut drift_log = DriftLog::default();
    let mut reported = ReportedGauges::default();
    let status = TaskStatus::new(Task::QueueAudit);
    let drift_status = TaskStatus::new(Task::QueueDrift);
    let mut pause = Duration::ZERO;
    loop {
        sleep(pause).await;
        let started = Instant::now();
        let result = timeout(every, queue.audit()).await;
        pause = pause_after(started.elapsed(), every);
        let audit = match result {
            Ok(Ok(audit)) => audit,
            Ok(Err(error)) => {
                meters.failed.increment(1);
                status.fail(&error);
                tracing::debug!(%node, backend, %error, "queue audit failed");
                continue;
            }
            Err(_) => {
                meters.failed.increment(1);
                status.fail(format_args!(
                    "it timed out after {every:?} (queue.audit_interval)"
                ));
                tracing::warn!(%node, backend, ?every, "queue audit timed out (queue.audit_interval)");
                continue;
            }
        };
        meters.update(&audit, &mut reported);
        let drift = audit.drift();
        let held = audit.held;
        status.clear();
        if drift == 0 {
            drift_status.clear();
        } else {
            drift_status.fail(advice(drift));
        }
        let pending = audit.counts.pending();
        match drift_log.observe(drift) {
            Some(DriftChange::Drifted) => tracing::error!(
                %node, backend, drift, pending, held, books = %audit.counts,
                "queue drift detected: {} (see docs/operate/troubleshooting.md)",
                advice(drift)
            ),
            Some(DriftChange::Balanced) => {
                tracing::info!(%node, backend, pending, "queue drift resolved");
            }
            None => {}
        }
    }
}

/// The time until the next audit. Audits take longer as the backlog grows, so at a fixed interval they would slow down
/// the deliveries that must shrink it.
fn pause_after(took: Duration, interval: Duration) -> Duration {
    // Only a node that was paused takes longer than the timeout.
    let took = took.min(interval);
    interval.saturating_sub(took).max(took * PAUSE_FACTOR)
}

const fn advice(drift: i64) -> &'static str {
    if drift > 0 {
        "accepted deliveries are missing in the queue"
    } else {
        "deliveries that ended are still in the queue, and may be repeated"
    }
}

impl DriftLog {
    fn observe(&mut self, drift: i64) -> Option<DriftChange> {
        let last = std::mem::replace(&mut self.last, drift);
        match (drift != 0, self.is_logged) {
            (true, false) if last != 0 => {
                self.is_logged = true;
                Some(DriftChange::Drifted)
            }
            (false, true) => {
                self.is_logged = false;
                Some(DriftChange::Balanced)
            }
            _ => None,
        }
    }
}

impl Meters {
    /// Registers the metrics. Install the metrics recorder first.
    pub fn exported() -> Self {
        let audits = |outcome| metrics::counter!("hearth_queue_audits_total", "outcome" => outcome);
        Self {
            pending: metrics::gauge!("hearth_queue_pending"),
            drift: metrics::gauge!("hearth_queue_drift"),
            done: audits("done"),
            failed: audits("failed"),
        }
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "a node holds fewer than 2^52 deliveries"
    )]
    /// Changes the gauges by the difference to the last audit, as other nodes in this process add to the same gauges.
    fn update(&self, audit: &Audit, reported: &mut ReportedGauges) {
        let now = ReportedGauges {
            pending: audit.counts.pending(),
            drift: audit.drift(),
        };
        let before = std::mem::replace(reported, now);
        self.pending
            .increment((now.pending - before.pending) as f64);
        self.drift.increment((now.drift - before.drift) as f64);
        self.done.increment(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_audits_take_at_most_a_fifth_of_the_time() {
        let seconds = Duration::from_secs;
        for (took, pause) in [(0, 60), (1, 59), (12, 48), (30, 120), (60, 240), (900, 240)] {
            let found = pause_after(seconds(took), seconds(60));
            assert_eq!(found, seconds(pause), "after {took} s");
        }
    }

    #[test]
    fn lasting_drift_is_logged_once() {
        let mut log = DriftLog::default();
        let drifted = || Some(DriftChange::Drifted);
        let balanced = || Some(DriftChange::Balanced);
        for (audit, (drift, news)) in [
            (0, None),
            (1, None),
            (0, None),
            (2, None),
            (3, drifted()),
            (3, None),
            (0, balanced()),
            (0, None),
            (-1, None),
            (-1, drifted()),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(log.observe(drift), news, "audit {audit}");
        }
    }
}
