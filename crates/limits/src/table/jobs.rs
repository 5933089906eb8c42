//! Limits for queued jobs, which wait for a permit or token instead of being rejected.

use tokio::time::{Instant, sleep_until, timeout_at};

use super::Limits;
use crate::bucket::Rate;
use crate::concurrency::Permit;
use crate::rate::Verdict;
use crate::subject::{LimitKind, Subject};

impl Limits {
    /// Waits for one of `max` permits. Returns `None` if `until` passes first.
    ///
    /// # Cancel safety
    /// Safe: a dropped call holds no permit.
    pub async fn wait_for_permit(
        &self,
        subject: &Subject,
        max: u32,
        until: Instant,
    ) -> Option<Permit> {
        let limit = self
            .concurrency_limit(subject, LimitKind::Concurrent(max), max, || None)
            .ok()?;
        match limit.try_enter(1) {
            None if Instant::now() < until => limit.enter_for_job(until).await,
            permit => permit,
        }
    }

    /// Waits until a rate allows one more call, and counts it; false if it does not by `until`.
    ///
    /// # Cancel safety
    /// Safe: a dropped call is not counted.
    pub async fn wait_for_token(&self, subject: &Subject, rate: Rate, until: Instant) -> bool {
        let Ok(limit) = self.rate_limit(subject, rate) else {
            return false;
        };
        loop {
            let settled = limit.settled.notified();
            let verdict = limit.limit.try_take();
            if limit.limit.is_low() || verdict == Verdict::Unknown {
                limit.settle_requested.notify_one();
            }
            if verdict == Verdict::Allowed || Instant::now() >= until {
                return verdict == Verdict::Allowed;
            }
            if verdict == Verdict::Unknown {
                let _ = timeout_at(until, settled).await;
                continue;
            }
            // The bucket is empty. Retry with jitter, so that no node always loses to the same peer.
            let pause = self.0.args.settings.settle_interval.mul_f64(rand::random());
            tokio::select! {
                () = settled => {}
                () = sleep_until(until.min(Instant::now() + pause)) => limit.settle_requested.notify_one(),
            }
        }
    }
}
