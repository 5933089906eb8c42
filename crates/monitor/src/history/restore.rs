//! Loads the last hour of earlier processes into the history when a node starts.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::calls::{FAILURES_MAX, FunctionKey};
use log_store::{CountSeries, Error, Filter, FoundCall, StatusFilter};
use protocol::ErrorCode;
use support::Backoff;
use support::clock::now_ms;

use super::Counts;
use super::saved::Heartbeat;
use crate::Monitor;
use crate::api::{CallFailure, HistoryRange};

impl Monitor {
    /// Retries until the disk can be read, or its counts are too old to matter. Until then, reports name the gap.
    pub(crate) async fn restore_history(&self) {
        let started_ms = now_ms();
        let mut backoff = Backoff::capped(Duration::from_secs(1), Duration::from_mins(1));
        let mut why = "it is still reading its counts from before its restart".to_owned();
        while HistoryRange::Hour.start_ms(now_ms()) <= started_ms {
            self.sampled.lock().gaps.unread = Some(why);
            let Err(error) = self.restore_counts(started_ms).await else {
                break;
            };
            why = format!("its counts from before its restart are missing, because {error}");
            backoff.sleep().await;
        }
        self.sampled.lock().gaps.unread = None;
        self.restore_failures(started_ms).await;
    }

    async fn restore_counts(&self, started_ms: u64) -> Result<(), Error> {
        let disk = self.control.output.disk();
        let recent_ms = HistoryRange::Recent.start_ms(now_ms());
        let hour_ms = HistoryRange::Hour.start_ms(now_ms());
        let recent = disk.earlier_counts::<Counts>(CountSeries::FiveSeconds, recent_ms);
        let recent = recent.await?;
        let hour = disk.earlier_counts::<Counts>(CountSeries::Minutes, hour_ms);
        let hour = hour.await?;
        let heartbeats = disk.earlier_counts::<Heartbeat>(CountSeries::Heartbeats, hour_ms);
        let heartbeats = heartbeats.await?;
        let mut sampled = self.sampled.lock();
        for (range, steps) in [(HistoryRange::Recent, recent), (HistoryRange::Hour, hour)] {
            for (key, at_ms, counts) in steps {
                sampled.history.restore(key, range, at_ms, &counts);
            }
        }
        sampled.gaps.crashed_ms = last_crash_ms(heartbeats).map(|at_ms| at_ms.min(started_ms));
        Ok(())
    }

    /// Takes the last failures from the list of calls. They only explain the counts, so an error is not retried.
    async fn restore_failures(&self, started_ms: u64) {
        let failing = self.sampled.lock().history.failing();
        for key in failing {
            let filter = Filter {
                function: Some(key.1.clone()),
                since_ms: HistoryRange::Hour.start_ms(started_ms),
                until_ms: started_ms,
                status: Some(StatusFilter::Failed),
                // The search also finds calls whose caller left, which are not errors.
                ..Filter::new(key.0.clone(), 10 * FAILURES_MAX)
            };
            if let Ok(found) = self.calls_here(filter).await {
                let failures = found.records.into_iter().filter_map(to_failure).collect();
                self.sampled.lock().history.restore_failures(&key, failures);
            }
        }
    }
}

/// The latest time at which a process can have ended without a final heartbeat.
fn last_crash_ms(heartbeats: Vec<(Option<FunctionKey>, u64, Heartbeat)>) -> Option<u64> {
    let mut last_of_process = BTreeMap::<u64, (u64, bool)>::new();
    for (_, at_ms, heartbeat) in heartbeats {
        let last = last_of_process.entry(heartbeat.process_ms).or_default();
        *last = (*last).max((at_ms, heartbeat.is_final));
    }
    let crashed = last_of_process.values().filter(|(_, is_final)| !is_final);
    let last_ms = crashed.map(|(at_ms, _)| *at_ms).max()?;
    Some(last_ms + HistoryRange::Hour.step_ms())
}

fn to_failure(call: FoundCall) -> Option<CallFailure> {
    let (code, message) = match call
        .error
        .as_deref()
        .and_then(|error| error.split_once(": "))
    {
        Some((code, message)) => (code.to_owned(), message.to_owned()),
        None => {
            let status = call.status.filter(|status| *status >= 500)?;
            let message = format!("the function answered {status}");
            (ErrorCode::FunctionFailed.to_string(), message)
        }
    };
    Some(CallFailure {
        at_ms: call.started_at_ms + call.duration_us / 1_000,
        invocation: call.invocation_id,
        version: call.version,
        node: call.node,
        code,
        message,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_without_a_final_heartbeat_has_crashed() {
        let beat = |process_ms, at_ms, is_final| {
            let heartbeat = Heartbeat {
                process_ms,
                is_final,
            };
            (None, at_ms, heartbeat)
        };
        assert_eq!(last_crash_ms(Vec::new()), None);
        let stopped = vec![beat(1, 60_000, true), beat(1, 1, false)];
        assert_eq!(last_crash_ms(stopped), None);
        let crashed_earlier = vec![beat(9, 9, true), beat(1, 1, false)];
        assert_eq!(last_crash_ms(crashed_earlier), Some(60_001));
    }
}
