//! How long a node waits for the store, and how it retries a change that conflicts with another.

use std::time::Duration;

use support::Backoff;
use tokio::time::sleep;

/// How long a read waits for an unreachable store, when the node can use its own copy instead: the timeout of
/// [`crate::Store::get_within`].
pub const STORE_TIMEOUT: Duration = Duration::from_millis(500);

/// Backoff between attempts to reach the store.
pub const OUTAGE_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(50), PAUSE_MAX);

/// Maximum delay between attempts.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Backoff between attempts to change a contended record.
const CONFLICT_BACKOFF: Backoff =
    Backoff::capped(Duration::from_micros(500), Duration::from_millis(50));

/// Maximum attempts for a change; the delays add up to about 2.5 s. With ten steady writers of one record and a slow
/// store, a change wins one round in ten. It then fails with a probability of 0.1%, compared with 8% for 24 attempts.
const ATTEMPTS_MAX: u32 = 64;

/// Every attempt to change the named resource conflicted with another write. Each crate maps this to its own error
/// code.
#[derive(Debug, thiserror::Error)]
#[error("too many concurrent changes of {0}")]
pub struct ContentionError(pub String);

/// Retries a read-modify-write block until it returns from the enclosing async function.
///
/// After a failed precondition, the block falls through or uses `continue` to request another attempt. It must return
/// every other commit error, because that write may have happened. After the last attempt, the macro evaluates to an
/// `Err` converted from [`ContentionError`]. `$what` is evaluated only then.
///
/// This is a macro because attempts mutate their caller's variables. That would need an async closure, whose future
/// cannot be required to be `Send`.
#[macro_export]
macro_rules! retry_on_conflict {
    ($what:expr, $attempt:block) => {{
        let mut attempts = $crate::retry::Attempts::default();
        while attempts.begin().await $attempt
        Err($crate::retry::ContentionError($what.into()).into())
    }};
}

/// The attempts that [`retry_on_conflict!`] has begun.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Attempts(u32);

impl Attempts {
    /// Waits until the next attempt is due; false if none is left.
    pub async fn begin(&mut self) -> bool {
        match self.0 {
            // The first conflict often means only that a cached record was outdated.
            0 | 1 => {}
            ATTEMPTS_MAX => return false,
            begun => sleep(CONFLICT_BACKOFF.pause_at(begun - 2)).await,
        }
        self.0 += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use protocol::Effect;
    use tokio::time::Instant;

    use super::*;
    use crate::Error;

    type Outcome = Result<(), Box<dyn std::error::Error>>;

    /// Simulates `conflicts` conflicts followed by the result `last`, and records when each attempt began.
    async fn change(
        conflicts: usize,
        last: Result<(), Error>,
        times: &mut Vec<Instant>,
    ) -> Outcome {
        retry_on_conflict!("function f", {
            times.push(Instant::now());
            if times.len() <= conflicts {
                continue;
            }
            return Ok(last?);
        })
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_begin_after_the_second_conflict_and_grow() {
        let start = Instant::now();
        let mut times = Vec::new();
        change(10, Ok(()), &mut times).await.unwrap();
        assert_eq!((times.len(), times[1]), (11, start));
        assert!((1..=2).contains(&(times[2] - times[1]).as_millis()));
        assert!((33..=51).contains(&(times[10] - times[9]).as_millis()));
    }

    #[tokio::test(start_paused = true)]
    async fn endless_conflicts_fail_without_a_last_pause() {
        let mut times = Vec::new();
        let error = change(usize::MAX, Ok(()), &mut times).await.unwrap_err();
        assert_eq!(error.downcast::<ContentionError>().unwrap().0, "function f");
        assert_eq!(times.len(), ATTEMPTS_MAX as usize);
        assert_eq!(times.last(), Some(&Instant::now()));
        assert!(times[0].elapsed() < Duration::from_secs(3));
    }

    #[tokio::test(start_paused = true)]
    async fn interrupted_write_is_not_repeated() {
        let why = String::new();
        let effect = Effect::Interrupted;
        let mut times = Vec::new();
        let outcome = change(1, Err(Error::Unavailable { why, effect }), &mut times).await;
        assert!(outcome.unwrap_err().is::<Error>());
        assert_eq!(times.len(), 2);
    }
}
