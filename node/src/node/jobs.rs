//! The first step of a drain: running jobs finish, while the node still serves requests and accepts events.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use protocol::{FunctionId, Space};
use tokio::time::Instant;

use super::NodeHandle;

/// How often to check whether the jobs have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often to report the work that a shutdown waits for.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of functions listed in a report.
const NAMED_MAX: usize = 10;

impl NodeHandle {
    /// Stops starting jobs and waits for running ones to finish, until the [`NodeHandle::work_deadline`]. Peers start
    /// replacements meanwhile.
    ///
    /// Calls `report` with the remaining jobs at the start and every ten seconds. Call [`NodeHandle::stop_after_calls`] afterwards.
    ///
    /// # Cancel safety
    /// Dropping the future only stops the wait.
    pub async fn finish_jobs(&self, until: Instant, report: impl FnMut(&str)) {
        let handoff = async {
            if self.live_peers() > 0 {
                self.running.handoff.run(until).await;
            }
            pending::<()>().await;
        };
        tokio::select! {
        biased;
        () = self.wait_for_jobs(until, report) => {}
        () = handoff => {}
        }
    }

    async fn wait_for_jobs(&self, until: Instant, mut report: impl FnMut(&str)) {
        let invoker = &self.running.control.invoker;
        self.events.pause();
        invoker.refuse_forwarded_jobs();
        self.event_sources.begin_drain();
        let mut report_at = Instant::now() + POLL_INTERVAL;
        loop {
            let jobs = invoker.running_jobs();
            let has_batches = self.event_sources.has_batches();
            if jobs.is_empty() && !has_batches {
                return;
            }
            let waiting_for = || describe(&jobs, has_batches);
            if Instant::now() >= until {
                tracing::warn!(
                    jobs = waiting_for(),
                    "jobs still run after 15 minutes, draining without them"
                );
                return;
            }
            if Instant::now() >= report_at {
                report_at += REPORT_INTERVAL;
                tracing::info!(
                    jobs = waiting_for(),
                    "waiting for running jobs before the drain; a second signal ends the wait"
                );
                report(&waiting_for());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Formats the job count per function, such as `2 of default/mail, 1 of shop/report`.
fn describe(jobs: &[(Space, FunctionId)], has_batches: bool) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    for (space, function_id) in jobs {
        *counts.entry(format!("{space}/{function_id}")).or_default() += 1;
    }
    let named = counts.iter().take(NAMED_MAX);
    let mut parts: Vec<_> = named
        .map(|(name, count)| format!("{count} of {name}"))
        .collect();
    if counts.len() > NAMED_MAX {
        parts.push(format!(
            "jobs of {} more functions",
            counts.len() - NAMED_MAX
        ));
    }
    parts.extend(has_batches.then(|| "SQS batches".to_owned()));
    parts.join(", ")
}
