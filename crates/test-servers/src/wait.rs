//! Waits for conditions with a timeout. A test sleeps only to pace a client or a function, or in [`outage`].

use std::fmt::Display;
use std::future::Future;
use std::panic::Location;
use std::time::Duration;

use tokio::time::Instant;

/// The bounds of the pause between two probes.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// How long after the bound a probe may still end, on a busy machine.
const PROBE_GRACE: Duration = Duration::from_secs(5);

/// Polls until `probe` yields a value, and returns it.
///
/// # Panics
/// When a probe that began after `bound` fails, or one hangs; the message has the last error of `probe`.
#[track_caller]
pub fn eventually<T, E, P, F>(what: &str, bound: Duration, mut probe: P) -> impl Future<Output = T>
where
    E: Display,
    P: FnMut() -> F,
    F: Future<Output = Result<T, E>>,
{
    let caller = Location::caller();
    async move {
        let first_begun = Instant::now();
        let give_up = first_begun + bound;
        let mut last_error = "nothing, as the probe did not complete".to_owned();
        loop {
            let begun = Instant::now();
            // The probe itself may hang, for example on a stopped node.
            let is_late = match tokio::time::timeout_at(give_up + PROBE_GRACE, probe()).await {
                Ok(Ok(value)) => return value,
                Ok(Err(error)) => {
                    last_error = error.to_string();
                    begun >= give_up
                }
                Err(_) => true,
            };
            assert!(
                !is_late,
                "{caller}: not within {bound:?}: {what}; last seen: {last_error}"
            );
            tokio::time::sleep(pause(begun.elapsed(), first_begun.elapsed())).await;
        }
    }
}

/// Polls until `probe` is true.
///
/// # Panics
/// When it is not within `bound`.
#[track_caller]
pub fn until<P, F>(what: &str, bound: Duration, mut probe: P) -> impl Future<Output = ()>
where
    P: FnMut() -> F,
    F: Future<Output = bool>,
{
    eventually(what, bound, move || {
        let condition = probe();
        async move {
            if condition.await {
                Ok(())
            } else {
                Err("false")
            }
        }
    })
}

/// Keeps an outage or another state of a test for some time. To wait for a condition use [`eventually`].
pub async fn outage(length: Duration) {
    tokio::time::sleep(length).await;
}

/// The pause after a probe, which leaves the CPU to the nodes. It grows from twice to ten times the duration of the probe as the
/// wait goes on, so that short waits end promptly and long ones cost little.
fn pause(probe: Duration, waited: Duration) -> Duration {
    (waited / 8)
        .clamp(probe * 2, probe * 10)
        .clamp(PAUSE_MIN, PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_with_the_cost_of_a_probe_and_the_time_waited() {
        for (probe_ms, waited_ms, expected_ms) in [
            (0, 60_000, 20),
            (15, 15, 30),
            (15, 800, 100),
            (15, 60_000, 150),
            (200, 200, 250),
        ] {
            let actual = pause(
                Duration::from_millis(probe_ms),
                Duration::from_millis(waited_ms),
            );
            assert_eq!(
                actual,
                Duration::from_millis(expected_ms),
                "{probe_ms} ms after {waited_ms} ms"
            );
        }
    }
}
