//! Lets a test wait for a condition in its own process, also on a paused clock. For async probes, see `test_servers::wait`.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Like [`until_within`], with a timeout of one minute.
pub async fn until(what: &str, holds: impl FnMut() -> bool) {
    until_within(what, Duration::from_mins(1), holds).await;
}

/// Checks a condition every millisecond until it holds.
///
/// # Panics
/// When it does not hold after `timeout`.
pub async fn until_within(what: &str, timeout: Duration, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(
            start.elapsed() < timeout,
            "timed out after {timeout:?} waiting until {what}"
        );
        sleep(Duration::from_millis(1)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "waiting until it ends")]
    async fn only_a_condition_that_never_holds_times_out() {
        let start = Instant::now();
        until("time passes", || start.elapsed().as_secs() > 0).await;
        until_within("it ends", Duration::from_secs(1), || false).await;
    }
}
