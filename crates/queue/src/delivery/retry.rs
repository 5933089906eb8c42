//! Decides whether a failed delivery is retried, and when.

use std::time::Duration;

use bytes::Bytes;
use protocol::function::BackoffSpec;
use protocol::{Component, Effect, ErrorCode, Failure};
use support::Backoff;

use super::{FunctionState, Shared};
use crate::backend::{DeliveryGuarantee, LeasedDelivery, Outcome, WaitCause, overflow_reason};

/// The maximum backoff for an ejected endpoint. This is short because updating the function lifts the ejection
/// immediately.
const EJECTED_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The retry policy for failed deliveries.
///
/// An at-most-once queue retries only if nothing ran, until the event is older than `until_age`. An at-least-once queue
/// retries every failure that may be transient, up to `attempts_max` attempts. In both, a delivery that is rejected for
/// lack of capacity keeps its position and uses no attempt.
#[derive(Debug, Clone, Copy)]
pub struct Retry {
    /// The initial delay of the exponential backoff.
    pub backoff: Duration,
    /// The maximum delay.
    pub backoff_max: Duration,
    /// The age at which a delivery expires.
    pub until_age: Duration,
    /// The number of attempts that an at-least-once queue makes.
    pub attempts_max: u32,
}

/// Per-function or per-subscription retry settings for at-least-once queues. Unset fields fall back to [`Retry`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetryOverride {
    pub attempts_max: Option<u32>,
    /// The age at which a delivery expires.
    pub until_age: Option<Duration>,
    /// Statuses that are retried besides 408, 429 and 5xx.
    pub statuses: Vec<u16>,
    pub backoff: BackoffSpec,
}

/// The retry settings of one delivery.
pub(super) struct Policy {
    retry: Retry,
    statuses: Vec<u16>,
    /// How much of its maximum age the delivery has used.
    age: Duration,
}

impl Shared {
    /// Returns the reason to fail a delivery without another attempt: it overflowed, expired, or has no attempts left.
    pub(super) fn exhausted_reason(
        &self,
        leased: &LeasedDelivery,
        policy: &Policy,
    ) -> Option<Failure> {
        if leased.handling.is_overflow {
            self.args.meters.overflowed.increment(1);
            return Some(overflow_reason(&leased.delivery.function_id));
        }
        if self.args.queue.guarantee() == DeliveryGuarantee::AtMostOnce {
            return None;
        }
        let retry = policy.retry;
        if leased.attempts >= retry.attempts_max {
            return Some(attempts_exhausted(leased.attempts, retry.attempts_max));
        }
        (policy.age > retry.until_age).then(|| {
            let text = format!("it waited for longer than {:?}", retry.until_age);
            Failure::new(ErrorCode::Expired, Component::Queue, Effect::Refused, text)
        })
    }

    pub(super) fn retry(&self, leased: &LeasedDelivery, state: FunctionState) -> Policy {
        let retry = self.args.retry;
        let overrides = match self.args.queue.guarantee() {
            DeliveryGuarantee::AtMostOnce => RetryOverride::default(),
            DeliveryGuarantee::AtLeastOnce => self.args.deliver.retry_override(&leased.delivery),
        };
        let (backoff, backoff_max) = overrides.backoff.pauses((retry.backoff, retry.backoff_max));
        Policy {
            retry: Retry {
                backoff,
                backoff_max,
                attempts_max: overrides.attempts_max.unwrap_or(retry.attempts_max),
                until_age: overrides.until_age.unwrap_or(retry.until_age),
            },
            statuses: overrides.statuses,
            age: match state {
                FunctionState::Resumed(since) => age(leased).min(since),
                FunctionState::Active | FunctionState::Paused => age(leased),
            },
        }
    }

    /// What happens to a delivery after a failed attempt.
    pub(super) fn classify_failure(
        &self,
        leased: &LeasedDelivery,
        policy: &Policy,
        failure: Failure,
    ) -> Outcome {
        let is_repeated = self.args.queue.guarantee() == DeliveryGuarantee::AtLeastOnce;
        let retry = policy.retry;
        // An at-least-once queue checks for expiry at the next lease.
        if is_capacity_rejection(&failure) && (is_repeated || policy.age < retry.until_age) {
            return wait(&failure);
        }
        let may_pass = !is_permanent(failure.code)
            && if is_repeated {
                policy.allows_another(leased, &failure)
            } else {
                failure.effect == Effect::Refused
            };
        let after = retry.pause(leased.attempts).max(requested_pause(&failure));
        if !may_pass || policy.age + after > retry.until_age {
            return self.give_up(leased, failure);
        }
        let delivery = &leased.delivery;
        tracing::debug!(
            delivery = %delivery.id, space = %delivery.space, function = %delivery.function_id,
            origin = %delivery.origin, code = %failure.code, error = %failure, ?after,
            "delivery failed, retrying"
        );
        Outcome::Retry {
            after,
            counts: true,
        }
    }

    /// Logs a permanent failure, and returns the outcome that dead-letters the delivery.
    pub(super) fn give_up(&self, leased: &LeasedDelivery, mut reason: Failure) -> Outcome {
        let delivery = &leased.delivery;
        self.warnings.giving_up.warn(|more| {
            tracing::warn!(
                delivery = %delivery.id, space = %delivery.space, function = %delivery.function_id,
                origin = %delivery.origin, code = %reason.code, error = %reason, more,
                "delivery failed permanently"
            );
        });
        let answered = reason.answered.as_mut();
        let answer = answered.map(|answered| std::mem::take(&mut answered.said));
        Outcome::DeadLetter {
            reason,
            answer: Bytes::from(answer.unwrap_or_default()),
        }
    }
}

impl Policy {
    pub(super) fn attempts_max(&self) -> u32 {
        self.retry.attempts_max
    }

    /// Whether an at-least-once queue tries again after a failure that may be temporary.
    fn allows_another(&self, leased: &LeasedDelivery, failure: &Failure) -> bool {
        is_retryable(failure, &self.statuses) && leased.attempts + 1 < self.retry.attempts_max
    }
}

impl Retry {
    /// The pause after this many attempts.
    fn pause(self, attempts: u32) -> Duration {
        Backoff::new(self.backoff, self.backoff_max).pause_at(attempts)
    }
}

/// The failure for a delivery that has no attempts left, although the result of its last attempt is unknown.
pub fn attempts_exhausted(attempts: u32, attempts_max: u32) -> Failure {
    let text = format!(
        "it was started {attempts} times and may be tried {attempts_max} times: its node died during an attempt or could not store its end, or the limit was lowered"
    );
    Failure {
        is_last: true,
        ..Failure::new(
            ErrorCode::Interrupted,
            Component::Queue,
            Effect::Interrupted,
            text,
        )
    }
}

/// The outcome of a delivery that found no capacity.
fn wait(failure: &Failure) -> Outcome {
    // In other rejections, the requested delay is only a hint for clients.
    let (at_least, cause) = match failure.code {
        ErrorCode::Unreachable => (
            requested_pause(failure).min(EJECTED_PAUSE_MAX),
            WaitCause::Failing,
        ),
        ErrorCode::RateLimited => (requested_pause(failure), WaitCause::Busy),
        ErrorCode::Overloaded | ErrorCode::EngineUnavailable => {
            (Duration::ZERO, WaitCause::Unplaced)
        }
        _ => (Duration::ZERO, WaitCause::Busy),
    };
    Outcome::Wait { at_least, cause }
}

/// How long a delivery has been due: a requested delay does not count.
fn age(leased: &LeasedDelivery) -> Duration {
    let delivery = &leased.delivery;
    let delay = delivery
        .not_before
        .and_then(|moment| moment.duration_since(delivery.accepted_at).ok());
    leased.age.saturating_sub(delay.unwrap_or_default())
}

/// The retry delay requested by the node or the function, whichever is longer.
fn requested_pause(failure: &Failure) -> Duration {
    let answered = failure.answered.as_ref();
    let by_function = answered.and_then(|answered| answered.retry_after_ms);
    let requested = failure.retry_after_ms.max(by_function);
    Duration::from_millis(requested.unwrap_or_default())
}

/// Whether nothing ran because the cluster lacked capacity or a dependency, which is no fault of the function.
pub fn is_capacity_rejection(failure: &Failure) -> bool {
    let is_ejected = failure.code == ErrorCode::Unreachable && failure.retry_after_ms.is_some();
    let is_cluster_fault = matches!(
        failure.code,
        ErrorCode::FunctionBusy
            | ErrorCode::RateLimited
            | ErrorCode::Overloaded
            | ErrorCode::Draining
            | ErrorCode::EngineUnavailable
            | ErrorCode::StoreUnavailable
    );
    failure.effect == Effect::Refused && (is_cluster_fault || is_ejected)
}

/// Whether this failure is retried while attempts remain. `statuses` are retried in addition to 408, 429 and 5xx.
pub fn is_retryable(failure: &Failure, statuses: &[u16]) -> bool {
    let may_pass = match failure.answered.as_ref().map(|answered| answered.status) {
        Some(408 | 429 | 500..=599) => true,
        Some(status) => statuses.contains(&status),
        None => failure.code != ErrorCode::MalformedAnswer,
    };
    may_pass && !failure.is_last && !is_permanent(failure.code)
}

/// Whether another attempt would end the same way.
fn is_permanent(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::InvalidRequest
            | ErrorCode::PayloadTooLarge
            | ErrorCode::Unauthorized
            | ErrorCode::Forbidden
            | ErrorCode::MethodNotAllowed
            | ErrorCode::Vetoed
            | ErrorCode::Internal
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::SystemTime;

    use protocol::FailureResponse;

    use super::*;
    use crate::backend::{Delivery, Lease, conformance};

    const RETRY: Retry = Retry {
        backoff: Duration::from_secs(1),
        backoff_max: Duration::from_mins(5),
        until_age: Duration::from_hours(24),
        attempts_max: 10,
    };

    #[test]
    fn pauses_double_up_to_the_longest() {
        for (attempts, seconds) in [(0, 1), (1, 2), (2, 4), (8, 256), (9, 300), (1_000, 300)] {
            let pause = RETRY.pause(attempts);
            let least = Duration::from_secs(seconds);
            let range = least..=least.mul_f64(1.5);
            assert!(range.contains(&pause), "{attempts}: {pause:?}");
        }
    }

    #[test]
    fn requested_delay_does_not_count_as_age() {
        let accepted_at = SystemTime::now();
        let seconds = Duration::from_secs;
        for (delay, expected) in [(None, 70), (Some(60), 10), (Some(90), 0)] {
            let delivery = Delivery {
                not_before: delay.map(|delay| accepted_at + seconds(delay)),
                accepted_at,
                ..conformance::deliveries("f", 1).remove(0)
            };
            let leased = LeasedDelivery {
                lease: Lease {
                    id: delivery.id,
                    epoch: 1,
                },
                delivery: Arc::new(delivery),
                attempts: 0,
                age: seconds(70),
                handling: crate::Handling::default(),
            };
            assert_eq!(age(&leased), seconds(expected), "{delay:?}");
        }
    }

    #[test]
    fn longer_requested_pause_is_used() {
        let failed = |by_node, by_function| {
            let code = ErrorCode::FunctionFailed;
            let component = Component::Function;
            let answered = FailureResponse {
                status: 503,
                said: String::new(),
                retry_after_ms: by_function,
            };
            Failure {
                retry_after_ms: by_node,
                answered: Some(Box::new(answered)),
                ..Failure::new(code, component, Effect::Finished, "status 503")
            }
        };
        for (by_node, by_function, expected) in [
            (None, None, 0),
            (Some(5), None, 5),
            (None, Some(7), 7),
            (Some(5), Some(7), 7),
        ] {
            let expected = Duration::from_millis(expected);
            assert_eq!(requested_pause(&failed(by_node, by_function)), expected);
        }
    }
}
