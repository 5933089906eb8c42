//! Decides which failures suggest that a function is not doing its work. See docs/adr/0091.

use actors::results::{ResultCounts, WorkKind};
use protocol::{Effect, ErrorCode, Failure};
use queue::backend::WaitCause;
use queue::{Delivery, Origin, Outcome};

/// Whether a synchronous call failed through no fault of its caller.
pub(crate) fn is_server_error(failure: &Failure) -> bool {
    if let Some(response) = &failure.answered {
        return !(400..500).contains(&response.status);
    }
    match failure.code {
        ErrorCode::InvalidRequest
        | ErrorCode::Unauthorized
        | ErrorCode::Forbidden
        | ErrorCode::FunctionNotFound
        | ErrorCode::NotFound
        | ErrorCode::MethodNotAllowed
        | ErrorCode::Conflict
        | ErrorCode::RateLimited
        | ErrorCode::Cancelled
        | ErrorCode::Vetoed
        | ErrorCode::Draining => false,
        // Otherwise it is the response that is too large.
        ErrorCode::PayloadTooLarge => failure.effect != Effect::Refused,
        _ => true,
    }
}

/// The kind of a delivery's results; `None` for workflows and scheduled runs, which record theirs elsewhere.
pub(crate) fn kind_of(delivery: &Delivery) -> Option<WorkKind> {
    match &delivery.origin {
        Origin::Subscription(id) => id.schedule_id().is_none().then_some(WorkKind::Event),
        Origin::Execution(_) => Some(WorkKind::Job),
        Origin::End(_) => Some(WorkKind::Notification),
        Origin::Workflow(_) => None,
    }
}

/// How a failed attempt counts. A first failure that will be retried does not, and neither does waiting for capacity.
pub(crate) fn count_failed_attempt(
    earlier_attempts: u32,
    outcome: &Outcome,
) -> Option<ResultCounts> {
    match outcome {
        Outcome::DeadLetter { .. } => Some(ResultCounts::DEAD_LETTER),
        Outcome::Failed
        | Outcome::Wait {
            cause: WaitCause::Failing,
            ..
        } => Some(ResultCounts::FAILURE),
        Outcome::Retry { counts: true, .. } if earlier_attempts > 0 => Some(ResultCounts::FAILURE),
        Outcome::Retry { .. } | Outcome::Wait { .. } | Outcome::Delivered | Outcome::Void => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use protocol::{Component, FailureResponse};

    use super::*;

    fn failure(code: ErrorCode, effect: Effect) -> Failure {
        Failure::new(code, Component::Function, effect, "failed")
    }

    #[test]
    fn errors_of_clients_are_not_server_errors() {
        let responded = |status| Failure {
            answered: Some(Box::new(FailureResponse {
                status,
                said: String::new(),
                retry_after_ms: None,
            })),
            ..failure(ErrorCode::FunctionFailed, Effect::Finished)
        };
        for (failure, expected) in [
            (responded(404), false),
            (responded(500), true),
            (failure(ErrorCode::RateLimited, Effect::Refused), false),
            (failure(ErrorCode::PayloadTooLarge, Effect::Refused), false),
            (failure(ErrorCode::PayloadTooLarge, Effect::Finished), true),
            (failure(ErrorCode::FunctionBusy, Effect::Refused), true),
            (
                failure(ErrorCode::DeadlineExceeded, Effect::Interrupted),
                true,
            ),
        ] {
            assert_eq!(is_server_error(&failure), expected, "{failure:?}");
        }
    }

    #[test]
    fn first_attempts_and_waits_for_capacity_do_not_count() {
        let after = Duration::ZERO;
        let wait = |cause| Outcome::Wait {
            at_least: after,
            cause,
        };
        let reason = failure(ErrorCode::FunctionFailed, Effect::Finished);
        let answer = bytes::Bytes::new();
        for (earlier, outcome, expected) in [
            (
                0,
                Outcome::Retry {
                    after,
                    counts: true,
                },
                None,
            ),
            (
                1,
                Outcome::Retry {
                    after,
                    counts: true,
                },
                Some(ResultCounts::FAILURE),
            ),
            (
                1,
                Outcome::Retry {
                    after,
                    counts: false,
                },
                None,
            ),
            (1, wait(WaitCause::Busy), None),
            (0, wait(WaitCause::Failing), Some(ResultCounts::FAILURE)),
            (0, Outcome::Failed, Some(ResultCounts::FAILURE)),
            (
                0,
                Outcome::DeadLetter { reason, answer },
                Some(ResultCounts::DEAD_LETTER),
            ),
        ] {
            assert_eq!(
                count_failed_attempt(earlier, &outcome),
                expected,
                "{outcome:?}"
            );
        }
    }
}
