//! Repeats a maintenance step, throttles the logs of its failures, and reports them to `hearth doctor`.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::failure_log::{FailureLog, FailureSummary};
use crate::maintenance::{Task, TaskStatus};
use crate::with_jitter;

/// When [`periodic`] runs the next step. The first one runs at once.
#[derive(Debug, Clone, Copy)]
pub enum Pace {
    /// This long after the last step ended.
    Pause(Duration),
    /// Like `Pause`, varied by [`with_jitter`].
    Jittered(Duration),
    /// This long after the last step began, or when it ends if that is later. Must not be zero.
    Every(Duration),
}

/// Repeats `step` until the future is dropped. Calls `log` for a failure when a [`FailureLog`] has a line due.
///
/// A step cannot borrow state mutably. Such a loop uses [`FailureLog::observe`] and a [`TaskStatus`] instead.
pub async fn periodic<T, E: Display, F: Future<Output = Result<T, E>>>(
    task: Task,
    pace: Pace,
    mut step: impl FnMut() -> F,
    mut log: impl FnMut(E, FailureSummary),
) {
    let status = TaskStatus::new(task);
    let mut failures = FailureLog::default();
    let mut ticks = None;
    loop {
        if let Pace::Every(period) = pace {
            let ticks = ticks.get_or_insert_with(|| interval(period));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks.tick().await;
        }
        let result = step().await;
        status.observe(&result);
        if let Some((error, summary)) = failures.observe(result) {
            log(error, summary);
        }
        match pace {
            Pace::Pause(pause) => sleep(pause).await,
            Pace::Jittered(pause) => sleep(with_jitter(pause)).await,
            Pace::Every(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn steps_keep_their_pace_and_each_series_of_failures_is_logged_once() {
        let second = Duration::from_secs(1);
        for (pace, expected) in [
            (Pace::Pause(second * 3), [1, 13]),
            (Pace::Every(second * 3), [1, 10]),
        ] {
            let start = Instant::now();
            let mut steps = 0;
            let mut logged = Vec::new();
            let step = || {
                steps += 1;
                let result = if steps == 3 { Ok(()) } else { Err("failed") };
                async move {
                    sleep(second).await;
                    result
                }
            };
            let running = periodic(Task::Volumes, pace, step, |_, _| {
                logged.push(start.elapsed().as_secs());
            });
            timeout(second * 30, running).await.unwrap_err();
            assert_eq!(logged, expected);
        }
    }
}
