//! Waits for conditions with a timeout.

use std::fmt::Display;
use std::future::Future;
use std::panic::Location;
use std::time::Duration;

use tokio::time::Instant;

/// How often a condition is checked.
const POLL: Duration = Duration::from_millis(20);

/// Polls until `probe` yields a value, and returns it.
///
/// # Panics
/// When it has not within `bound`; the message has the last error of `probe`.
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
            // The probe itself may hang, for example on a stopped node.
            match tokio::time::timeout_at(give_up, probe()).await {
                Ok(Ok(value)) => return value,
                Ok(Err(error)) => last_error = error.to_string(),
                Err(_) => {}
            }
            assert!(
                Instant::now() < give_up,
                "{caller}: not within {bound:?}: {what}; last seen: {last_error}"
            );
            tokio::time::sleep(POLL).await;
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
