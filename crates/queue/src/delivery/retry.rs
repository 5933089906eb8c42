//! Decides whether a failed delivery is retried, and when.

use std::time::Duration;

use bytes::Bytes;
use protocol::{Component, Effect, ErrorCode, Failure};
use support::{Backoff, with_jitter};

use super::Shared;
use crate::backend::{DeliveryGuarantee, Leased, Outcome};

/// The longest pause after a delivery failed because the cluster lacked capacity.
const ROOM_PAUSE_MAX: Duration = Duration::from_secs(30);

/// When a failed delivery is retried.
///
/// An at-most-once queue retries only if nothing ran, until the event is older than `until_age`. An at-least-once queue retries
/// after every failure that may be temporary, up to `attempts_max` attempts.
#[derive(Debug, Clone, Copy)]
pub struct Retry {
    /// The first pause, doubled each time.
    pub backoff: Duration,
    /// The longest pause.
    pub backoff_max: Duration,
    /// Deliveries of events that are older than this are given up.
    pub until_age: Duration,
    /// The number of attempts that an at-least-once queue makes.
    pub attempts_max: u32,
}

/// Retry settings of a function or subscription, for at-least-once queues. A field that is `None` leaves the value of [`Retry`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetryOverride {
    /// The number of attempts.
    pub attempts_max: Option<u32>,
    /// Deliveries of events that are older than this are given up.
    pub until_age: Option<Duration>,
}

/// What follows a failed attempt.
enum Next {
    /// No further attempt.
    GiveUp,
    /// Another attempt after a pause.
    Retry { after: Duration, counts: bool },
}

impl Shared {
    /// Why a delivery is given up before this attempt: it is too old, or too many attempts were started that no node finished.
    pub(super) fn exhausted_reason(&self, leased: &Leased) -> Option<Failure> {
        if self.args.queue.guarantee() == DeliveryGuarantee::AtMostOnce {
            return None;
        }
        let retry = self.retry(leased);
        if age(leased) > retry.until_age {
            let text = format!("it waited for longer than {:?}", retry.until_age);
            let (expired, queue) = (ErrorCode::Expired, Component::Queue);
            return Some(Failure::new(expired, queue, Effect::Refused, text));
        }
        if leased.attempts >= retry.attempts_max {
            let text = format!(
                "it was started {} times and may be tried {} times: its node died during an attempt, or the limit was lowered",
                leased.attempts, retry.attempts_max
            );
            let (interrupted, queue) = (ErrorCode::Interrupted, Component::Queue);
            return Some(Failure::new(interrupted, queue, Effect::Interrupted, text));
        }
        None
    }

    fn retry(&self, leased: &Leased) -> Retry {
        let overrides = self.args.deliver.retry_override(&leased.delivery);
        let retry = self.args.retry;
        match self.args.queue.guarantee() {
            DeliveryGuarantee::AtMostOnce => retry,
            DeliveryGuarantee::AtLeastOnce => Retry {
                attempts_max: overrides.attempts_max.unwrap_or(retry.attempts_max),
                until_age: overrides.until_age.unwrap_or(retry.until_age),
                ..retry
            },
        }
    }

    /// What happens to a delivery after a failed attempt.
    pub(super) fn classify_failure(&self, leased: &Leased, failure: Failure) -> Outcome {
        let retry = self.retry(leased);
        let next = match self.args.queue.guarantee() {
            DeliveryGuarantee::AtMostOnce => retry.after_at_most_once(leased, &failure),
            DeliveryGuarantee::AtLeastOnce => retry.after_at_least_once(leased, &failure),
        };
        let (after, counts) = match next {
            Next::Retry { after, counts } if age(leased) + after <= retry.until_age => {
                (after, counts)
            }
            _ => return self.give_up(leased, failure),
        };
        let delivery = &leased.delivery;
        tracing::debug!(
            delivery = %delivery.id, space = %delivery.space, function = %delivery.function_id,
            origin = %delivery.origin, code = %failure.code, error = %failure, ?after,
            "delivery failed, retrying"
        );
        Outcome::Retry { after, counts }
    }

    /// Gives up a delivery.
    pub(super) fn give_up(&self, leased: &Leased, mut reason: Failure) -> Outcome {
        let delivery = &leased.delivery;
        self.failures.warn(|more| {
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

impl Retry {
    fn after_at_most_once(self, leased: &Leased, failure: &Failure) -> Next {
        match failure.effect == Effect::Refused && !is_permanent(failure.code) {
            true => Next::Retry {
                after: self.pause(leased.attempts).max(requested_pause(failure)),
                counts: true,
            },
            false => Next::GiveUp,
        }
    }

    fn after_at_least_once(self, leased: &Leased, failure: &Failure) -> Next {
        if failure.is_last || is_permanent(failure.code) || is_permanent_answer(failure) {
            return Next::GiveUp;
        }
        if is_capacity_refusal(failure) {
            // The pause is as long as the delivery has waited, so that pauses grow although the attempts do not count.
            let pause = age(leased).min(ROOM_PAUSE_MAX).max(self.backoff);
            return Next::Retry {
                after: with_jitter(pause).max(requested_pause(failure)),
                counts: false,
            };
        }
        match leased.attempts + 1 < self.attempts_max {
            true => Next::Retry {
                after: self.pause(leased.attempts).max(requested_pause(failure)),
                counts: true,
            },
            false => Next::GiveUp,
        }
    }

    /// The pause after this many attempts.
    fn pause(self, attempts: u32) -> Duration {
        Backoff::new(self.backoff, self.backoff_max).pause_at(attempts)
    }
}

/// How long a delivery has been due: a requested delay does not count.
fn age(leased: &Leased) -> Duration {
    let delivery = &leased.delivery;
    let delay = delivery
        .not_before
        .and_then(|moment| moment.duration_since(delivery.accepted_at).ok());
    leased.age.saturating_sub(delay.unwrap_or_default())
}

/// The pause that the node or the function asks for; the longer one if both do.
fn requested_pause(failure: &Failure) -> Duration {
    let answered = failure.answered.as_ref();
    let by_function = answered.and_then(|answered| answered.retry_after_ms);
    let requested = failure.retry_after_ms.max(by_function);
    Duration::from_millis(requested.unwrap_or_default())
}

/// Whether nothing ran because the cluster lacked capacity or a dependency, which is no fault of the function.
fn is_capacity_refusal(failure: &Failure) -> bool {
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

/// Whether the function's answer rules out a retry: a status other than 408, 429 and 5xx, or a malformed answer.
fn is_permanent_answer(failure: &Failure) -> bool {
    let status = failure.answered.as_ref().map(|answered| answered.status);
    match status {
        Some(408 | 429 | 500..=599) => false,
        Some(_) => true,
        None => failure.code == ErrorCode::MalformedAnswer,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::SystemTime;

    use protocol::Answered;

    use super::*;
    use crate::backend::{Delivery, Lease, conformance};

    const RETRY: Retry = Retry {
        backoff: Duration::from_secs(1),
        backoff_max: Duration::from_secs(300),
        until_age: Duration::from_secs(86_400),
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
            let leased = Leased {
                lease: Lease {
                    id: delivery.id,
                    epoch: 1,
                },
                delivery: Arc::new(delivery),
                attempts: 0,
                age: seconds(70),
            };
            assert_eq!(age(&leased), seconds(expected), "{delay:?}");
        }
    }

    #[test]
    fn longer_requested_pause_is_used() {
        let failed = |by_node, by_function| {
            let (code, component) = (ErrorCode::FunctionFailed, Component::Function);
            let answered = Answered {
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
