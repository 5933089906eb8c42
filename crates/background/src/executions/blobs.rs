//! Keeps large payloads, results and notifications in the blob store, within a budget. See ADR 0023.
//!
//! A blob is written before the commit that refers to it. That commit also gives the blob its owner, and the commit that
//! ends its use releases it. `blob_sweep.rs` handles what these commits leave behind.

use std::time::Duration;

use blob_store::{BlobUsage, Durability, JobBlob, JobBlobRecord, JobBlobs};
use bytes::Bytes;
use config::Settings;
use parking_lot::Mutex;
use protocol::{ClusterVersion, Component, Effect, ErrorCode, Failure, Space};
use queue::{Delivery, Origin};
use serde::Deserialize;
use store::retry::OUTAGE_BACKOFF;
use support::maintenance::{Task, TaskStatus};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Usage, overloaded};
use crate::groups::postponed;

/// The size of the largest payload or notification that travels in its delivery.
pub(crate) const INLINE_BYTES_MAX: usize = 64 << 10;

/// How long a delivery waits before it looks for its blob again.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(2);

/// How long `hearth doctor` remembers that a delivery could not read its blob.
const UNREADABLE_REPORT_TIME: Duration = Duration::from_mins(1);

/// A space may use at least this fraction of the budget, so that another space cannot force its results out.
const SHARE_DIVISOR_MAX: u64 = 20;

/// A node's access to the blobs of jobs.
#[derive(Debug)]
pub struct BlobStorage {
    pub(crate) blobs: JobBlobs,
    version: watch::Receiver<Option<ClusterVersion>>,
    bytes_max: u64,
    /// `limits.body_max`.
    pub(crate) body_bytes_max: u64,
    /// `queue.max_age`.
    pub(super) queued_age_max: Duration,
    /// `queue.dead_age_max`.
    pub(super) dead_age_max: Duration,
    reads: TaskStatus,
    last_failed_read: Mutex<Option<Instant>>,
}

/// The storage that a space uses, and may use.
#[derive(Debug, Clone, Copy)]
pub(super) struct SpaceBudget {
    usage: BlobUsage,
    share: u64,
}

/// The part of a queued invocation or notification that refers to a blob.
#[derive(Deserialize)]
struct BlobReference {
    #[serde(rename = "b", default)]
    blob: Option<JobBlob>,
}

impl BlobStorage {
    /// No blob is written until `version` shows that all nodes can read it.
    pub fn new(
        blobs: JobBlobs,
        version: watch::Receiver<Option<ClusterVersion>>,
        settings: &Settings,
    ) -> Self {
        Self {
            blobs,
            version,
            bytes_max: settings.executions.blobs_bytes_max.as_u64(),
            body_bytes_max: settings.limits.body_max.as_u64(),
            queued_age_max: settings.queue.max_age,
            dead_age_max: settings.queue.dead_age_max,
            reads: TaskStatus::new(Task::JobBlobRead),
            last_failed_read: Mutex::default(),
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        *self.version.borrow() >= Some(ClusterVersion::V0_3)
    }

    /// Stores the payload of a new job. A retry is exempt from the budget, because it frees the failed job's payload.
    pub(super) async fn store_payload(
        &self,
        space: &Space,
        payload: &Bytes,
        is_retry: bool,
    ) -> Result<JobBlobRecord, Failure> {
        let budget = self.budget_of(space);
        if !is_retry && budget.usage.bytes() + payload.len() as u64 > budget.share {
            return Err(budget.rejection(space));
        }
        let stored = self.blobs.put(space, payload.clone(), Durability::Required);
        stored.await.map_err(|error| Failure::from(&error))
    }

    /// Stores a result or notification regardless of the budget, and retries failures for `retry_for`. Returns `None` if
    /// some nodes cannot read blobs yet.
    pub(crate) async fn store_output(
        &self,
        space: &Space,
        output: &Bytes,
        retry_for: Duration,
    ) -> Result<Option<JobBlobRecord>, Failure> {
        let until = Instant::now() + retry_for;
        // A node that has started during an outage must not truncate a result because it does not know the version yet.
        let mut version = self.version.clone();
        let is_known = timeout_at(until, version.wait_for(Option::is_some))
            .await
            .is_ok();
        if !is_known {
            return Err(overloaded("this node has not read the cluster version yet"));
        }
        if !self.is_enabled() {
            return Ok(None);
        }
        let mut backoff = OUTAGE_BACKOFF;
        loop {
            let storing = self
                .blobs
                .put(space, output.clone(), Durability::BestEffort);
            let error = match storing.await {
                Ok(upload) => return Ok(Some(upload)),
                Err(error) => error,
            };
            let pause = backoff.next_pause();
            if Instant::now() + pause >= until {
                return Err(Failure::from(&error));
            }
            sleep(pause).await;
        }
    }

    /// Reads the blob of a delivery.
    ///
    /// # Errors
    /// Postpones the delivery without using an attempt, because a node that is down may have a copy. If the blob has
    /// been deleted, the failure has the code [`ErrorCode::Internal`], which is permanent.
    pub(crate) async fn load(&self, blob: &JobBlob) -> Result<Bytes, Failure> {
        let error = match self.blobs.get(blob).await {
            Ok(content) => return Ok(content),
            Err(error) => error,
        };
        if matches!(self.blobs.record(blob).await, Ok(None)) {
            let why = format!("the content is no longer stored: {error}");
            let code = ErrorCode::Internal;
            return Err(Failure::new(code, Component::Queue, Effect::Refused, why));
        }
        let now = Instant::now();
        if self.last_failed_read.lock().replace(now).is_none() {
            tracing::warn!(space = %blob.space, %error, "job blob unreadable, its delivery waits");
        }
        self.reads.fail(format!("space {}: {error}", blob.space));
        Err(postponed(&error.to_string(), UNREADABLE_PAUSE))
    }

    /// Rejects a job while its space has too many results and notifications. Any job may add another one.
    pub(super) fn check_output_capacity(&self, space: &Space) -> Result<(), Failure> {
        let budget = self.budget_of(space);
        if budget.is_full_of_output() {
            return Err(budget.rejection(space));
        }
        Ok(())
    }

    pub(super) fn budget_of(&self, space: &Space) -> SpaceBudget {
        let (usage, total) = self.blobs.usage(space);
        SpaceBudget::new(usage, total, self.bytes_max())
    }

    pub(super) fn usage(&self) -> Usage {
        Usage {
            percent: self.blobs.total_usage().bytes() * 100 / self.bytes_max(),
            largest_space: self.blobs.largest_space().map(|space| space.to_string()),
        }
    }

    /// Updates the metrics, and forgets read failures that have stopped.
    pub(super) fn report(&self) {
        let usage = self.blobs.total_usage();
        for (kind, bytes) in [
            ("payload", usage.payloads),
            ("result", usage.results),
            ("notification", usage.notifications),
        ] {
            metrics::gauge!("hearth_job_blob_bytes", "kind" => kind).set(bytes as f64);
        }
        metrics::gauge!("hearth_job_blob_limit_bytes").set(self.bytes_max() as f64);
        let mut last_failed = self.last_failed_read.lock();
        let stopped = last_failed.take_if(|at| at.elapsed() > UNREADABLE_REPORT_TIME);
        if stopped.is_some() {
            self.reads.clear();
        }
    }

    fn bytes_max(&self) -> u64 {
        self.bytes_max.min(self.blobs.disk_bytes_max())
    }
}

impl SpaceBudget {
    fn new(usage: BlobUsage, total: BlobUsage, bytes_max: u64) -> Self {
        let left = bytes_max.saturating_sub(total.bytes() - usage.bytes());
        let share = (left - left / 5).max(bytes_max / SHARE_DIVISOR_MAX);
        Self { usage, share }
    }

    /// The bytes of results to delete, so that half of the share remains for new jobs.
    pub(super) fn excess_results(self) -> u64 {
        self.usage.results.saturating_sub(self.share / 2)
    }

    /// Payloads alone never make this true, because only running their jobs frees them.
    fn is_full_of_output(self) -> bool {
        let output = self.usage.results + self.usage.notifications;
        self.usage.bytes() > self.share && output > self.share / 2
    }

    fn rejection(self, space: &Space) -> Failure {
        overloaded(format!(
            "space {space} uses {} of the {} bytes that it may use for large payloads and results (executions.blobs_bytes_max); \
             payloads are freed when their jobs succeed, and results after 10 minutes at the earliest",
            self.usage.bytes(),
            self.share
        ))
    }
}

/// The blob that holds a delivery's payload or notification.
pub(crate) fn blob_of(delivery: &Delivery) -> Option<JobBlob> {
    if !matches!(delivery.origin, Origin::Execution(_) | Origin::End(_)) {
        return None;
    }
    let reference: BlobReference = rmp_serde::from_slice(&delivery.event).ok()?;
    reference.blob
}

/// The bytes that a delivery holds in memory while it runs.
pub(crate) fn payload_bytes(delivery: &Delivery) -> usize {
    let stored = blob_of(delivery).and_then(|blob| usize::try_from(blob.size).ok());
    delivery.event.len() + stored.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(payloads: u64, results: u64, of_others: u64) -> SpaceBudget {
        let usage = BlobUsage {
            payloads,
            results,
            notifications: 0,
        };
        let total = BlobUsage {
            payloads: payloads + of_others,
            ..usage
        };
        SpaceBudget::new(usage, total, 1000)
    }

    #[test]
    fn space_gets_most_of_what_others_leave_and_never_nothing() {
        for (of_others, share) in [(0, 800), (800, 160), (990, 50), (2000, 50)] {
            assert_eq!(budget(10, 10, of_others).share, share, "{of_others}");
        }
    }

    #[test]
    fn jobs_wait_only_for_results_that_the_sweep_will_delete() {
        for (payloads, results, is_full, excess) in [
            (900, 0, false, 0),
            (800, 400, false, 0),
            (0, 800, false, 400),
            (400, 401, true, 1),
            (0, 900, true, 500),
        ] {
            let budget = budget(payloads, results, 0);
            let actual = (budget.is_full_of_output(), budget.excess_results());
            assert_eq!(actual, (is_full, excess), "{payloads} {results}");
        }
    }
}
