//! Repeats a maintenance step, and throttles the logs of its failures.

use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::failure_log::{FailureLog, FailureSummary};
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
/// A step cannot borrow state mutably. Such a loop uses [`FailureLog::observe`] instead.
pub async fn periodic<T, E, F: Future<Output = Result<T, E>>>(
    pace: Pace,
    mut step: impl FnMut() -> F,
    mut log: impl FnMut(E, FailureSummary),
) {
    let mut failures = FailureLog::default();
    let mut ticks = None;
    loop {
        if let Pace::Every(period) = pace {
            let ticks = ticks.get_or_insert_with(|| interval(period));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks.tick().await;
        }
        if let Some((error, summary)) = failures.observe(step().await) {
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
                let result = if steps == 3 { Ok(()) } else { Err(()) };
                async move {
                    sleep(second).await;
                    result
                }
            };
            let running = periodic(pace, step, |(), _| logged.push(start.elapsed().as_secs()));
            timeout(second * 30, running).await.unwrap_err();
            assert_eq!(logged, expected);
        }
    }
}
