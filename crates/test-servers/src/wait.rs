//! Waits for conditions with a timeout. A test sleeps only to pace a client or a function, or in [`outage`].

use std::fmt::Display;
use std::future::Future;
use std::panic::Location;
use std::time::Duration;

use tokio::time::Instant;

/// The bounds of the pause between two probes. It is twice as long as the last probe, so that costly ones leave the processor to
/// the nodes.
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
        let give_up = Instant::now() + bound;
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
            tokio::time::sleep((begun.elapsed() * 2).clamp(PAUSE_MIN, PAUSE_MAX)).await;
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
