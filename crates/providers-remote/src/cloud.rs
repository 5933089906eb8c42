//! Limits and retries shared by all calls to other clouds.

use std::time::Duration;

use config::settings::{CloudSettings, HttpSettings};
use protocol::{FailureResponse, Function, FunctionId, Invocation, Reply, Space};
use support::Backoff;
use tokio::time::Instant;

use crate::Error;
use crate::http::endpoints::{Attempt, Endpoints};
use providers::headers::timeout_error;

/// Calls functions on other clouds.
#[derive(Debug)]
pub(crate) struct CloudCaller {
    endpoints: Endpoints<()>,
    retry_policy: RetryPolicy,
}

/// How often, and after which pauses, a refused call is retried.
#[derive(Debug, Clone)]
pub(crate) struct RetryPolicy(CloudSettings);

/// The attempts of one call.
#[derive(Debug)]
pub(crate) struct Attempts<'a> {
    retry_policy: &'a RetryPolicy,
    type_name: &'static str,
    until: Instant,
    made: u32,
    has_renewed: bool,
}

impl CloudCaller {
    pub(crate) fn new(http: &HttpSettings, cloud: &CloudSettings) -> Self {
        Self {
            endpoints: Endpoints::new(http),
            retry_policy: RetryPolicy::new(cloud),
        }
    }

    /// Makes a call within its function's time limit, with retries; `exchange` makes one attempt. A job awaits `start` first.
    ///
    /// # Errors
    /// The error of the last attempt, or that there were too many calls or too little time.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection; the call may have been received.
    pub(crate) async fn call_with_retries<E: Future<Output = Result<Reply, Error>>>(
        &self,
        start: Option<providers::RemoteStartGate<'_>>,
        function: &Function,
        invocation: &Invocation,
        exchange: impl Fn() -> E,
    ) -> Result<Reply, Error> {
        let limits = function.limits();
        let endpoint = self.endpoints.find_or_create(function, || Ok(()))?;
        let mut attempt = Attempt::begin(endpoint, limits.concurrency)?;
        if let Some(start) = start {
            start.await?;
        }
        let began = Instant::now();
        let until = (began + limits.timeout).min(Instant::from_std(invocation.deadline.instant()));
        let exchanges = async {
            let mut attempts = self.retry_policy.begin(function.type_name(), until);
            loop {
                match exchange().await {
                    Ok(reply) => return Ok(reply),
                    Err(error) => attempts.pause_before_retry(error).await?,
                }
            }
        };
        let outcome = match tokio::time::timeout_at(until, exchanges).await {
            Ok(outcome) => outcome,
            Err(_) => Err(timeout_error(until - began)),
        };
        attempt.settle(outcome.as_ref().err());
        outcome
    }

    pub(crate) fn forget(&self, space: &Space, function_id: &FunctionId) {
        self.endpoints.forget(space, function_id);
    }
}

/// Refuses a payload that is longer than the platform accepts.
pub(crate) fn check_size(title: &str, bytes: usize, bytes_max: usize) -> Result<(), Error> {
    if bytes <= bytes_max {
        Ok(())
    } else {
        Err(Error::PayloadTooLarge {
            why: format!("it has {bytes} bytes, but {title} accepts at most {bytes_max}"),
        })
    }
}

/// Adds the called service and resource to an error of the connection.
pub(crate) fn add_location(error: Error, location: &str) -> Error {
    let prefix = |why: String| format!("{location}: {why}");
    match error {
        Error::Unreachable {
            why,
            retry_after_ms,
        } => Error::Unreachable {
            why: prefix(why),
            retry_after_ms,
        },
        Error::Interrupted { why } => Error::Interrupted { why: prefix(why) },
        Error::Malformed { why } => Error::Malformed { why: prefix(why) },
        other => other,
    }
}

impl RetryPolicy {
    pub(crate) fn new(settings: &CloudSettings) -> Self {
        Self(settings.clone())
    }

    pub(crate) fn begin(&self, type_name: &'static str, until: Instant) -> Attempts<'_> {
        Attempts {
            retry_policy: self,
            type_name,
            until,
            made: 0,
            has_renewed: false,
        }
    }
}

/// The `retry_after_ms` value that requests an immediate retry with a new credential.
pub(crate) const NEW_CREDENTIAL_PAUSE_MS: u64 = 0;

impl Attempts<'_> {
    /// Backs off after a failed attempt.
    ///
    /// # Errors
    /// Returns `error` if the call must not be retried: it may have run, was rejected permanently, or has no time or
    /// attempts left.
    pub(crate) async fn pause_before_retry(&mut self, error: Error) -> Result<(), Error> {
        if !self.has_renewed && needs_new_credential(&error) {
            // Once per call, since a second new credential would be no better.
            self.has_renewed = true;
            return Ok(());
        }
        let requested_pause = match &error {
            Error::Unreachable {
                retry_after_ms: None,
                ..
            } => Duration::ZERO,
            Error::Throttled { retry_after_ms, .. } => {
                Duration::from_millis(retry_after_ms.unwrap_or_default())
            }
            _ => return Err(error),
        };
        let settings = &self.retry_policy.0;
        let pause = Backoff::new(settings.backoff, settings.backoff_max).pause_at(self.made);
        let next = Instant::now() + pause.max(requested_pause);
        if self.made >= settings.retries_max || next >= self.until {
            return Err(error);
        }
        self.made += 1;
        metrics::counter!("hearth_cloud_retries_total", "type" => self.type_name).increment(1);
        tokio::time::sleep_until(next).await;
        Ok(())
    }
}

fn needs_new_credential(error: &Error) -> bool {
    let answered = match error {
        Error::Refused { answered, .. } => answered.as_ref(),
        _ => None,
    };
    let requested_pause = answered.and_then(|answered: &FailureResponse| answered.retry_after_ms);
    requested_pause == Some(NEW_CREDENTIAL_PAUSE_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unreachable() -> Error {
        Error::Unreachable {
            why: "nobody listens".into(),
            retry_after_ms: None,
        }
    }

    fn throttled(retry_after_ms: Option<u64>) -> Error {
        Error::Throttled {
            why: "too many".into(),
            retry_after_ms,
        }
    }

    async fn waits(error: Error, times: usize) -> Vec<Duration> {
        let retry_policy = RetryPolicy::new(&CloudSettings::default());
        let mut attempts =
            retry_policy.begin("awslambda", Instant::now() + Duration::from_secs(10));
        let mut waits = Vec::new();
        for _ in 0..times {
            let begun = Instant::now();
            if attempts.pause_before_retry(error.clone()).await.is_err() {
                break;
            }
            waits.push(begun.elapsed());
        }
        waits
    }

    #[tokio::test(start_paused = true)]
    async fn refused_calls_are_retried_with_growing_pauses() {
        let waits = waits(unreachable(), 5).await;
        assert_eq!(waits.len(), 2);
        for (wait, least) in waits.iter().zip([100, 200]) {
            let least = Duration::from_millis(least);
            let most = least.mul_f64(1.5) + Duration::from_millis(2);
            assert!((least..=most).contains(wait), "{wait:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requested_pause_is_kept_or_the_call_fails() {
        let pauses = waits(throttled(Some(3_000)), 1).await;
        assert!(pauses[0] >= Duration::from_secs(3), "{pauses:?}");
        assert!(waits(throttled(Some(60_000)), 1).await.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_credential_is_replaced_once_and_at_once() {
        let refused = |retry_after_ms| Error::Refused {
            why: "status 401".into(),
            answered: Some(FailureResponse {
                status: 401,
                said: String::new(),
                retry_after_ms,
            }),
        };
        let renewable = refused(Some(NEW_CREDENTIAL_PAUSE_MS));
        assert_eq!(waits(renewable, 3).await, [Duration::ZERO]);
        assert!(waits(refused(None), 1).await.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn ambiguous_calls_are_never_retried() {
        let interrupted = Error::Interrupted {
            why: "it broke".into(),
        };
        let refused = Error::PayloadTooLarge {
            why: "it is".into(),
        };
        let ejected = Error::Unreachable {
            why: "ejected".into(),
            retry_after_ms: Some(5),
        };
        for error in [interrupted, refused, ejected] {
            assert!(waits(error, 1).await.is_empty());
        }
    }
}
