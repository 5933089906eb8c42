//! Why a provider could not start an instance or finish an invocation.

use protocol::hint::START_FAILED;
use protocol::{Component, Effect, ErrorCode, Failure, FailureResponse, Reason};

/// Why a provider could not start an instance or finish an invocation.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The engine is missing, down or hung; nothing ran.
    #[error("the container engine cannot be used: {why}")]
    EngineUnavailable {
        /// The attempted operation and its result.
        why: String,
    },
    /// The node lacks what any start needs, such as disk space, memory, process IDs or addresses; nothing ran. Never the fault of
    /// the function, its image or its limits.
    #[error("the node cannot start instances: {why}")]
    NodeFault {
        /// What is wrong with the node.
        why: String,
    },
    /// No engine and no registry has the image.
    #[error("image {image} was not found: {why}")]
    ImageNotFound {
        /// The image reference.
        image: String,
        /// Where it was looked up, and the answers.
        why: String,
    },
    /// The image's source or the disk failed; another attempt or another node may succeed.
    #[error("image {image} cannot be fetched now: {why}")]
    ImageUnavailable {
        /// The image reference.
        image: String,
        /// What failed.
        why: String,
    },
    /// The instance did not start: something that it needs is missing or was refused.
    #[error("{}{why}", START_FAILED)]
    StartFailed {
        /// What happened.
        why: String,
    },
    /// Like [`Error::StartFailed`], of an instance whose output may say why.
    #[error("{}{why}", START_FAILED)]
    NotReady {
        /// The cause, followed by the tail of the instance's output.
        why: String,
        /// The same without the output.
        cause: String,
    },
    /// Like [`Error::NotReady`], of a Lambda function whose own code or configuration is the reason.
    #[error("{}{why}", START_FAILED)]
    InitFailed {
        /// The cause, followed by the tail of the instance's output.
        why: String,
        /// The same without the output.
        cause: String,
        /// AWS's error object in JSON, if there is one.
        object: Option<String>,
        /// What the Lambda API reports if there is no object.
        reason: Option<Reason>,
    },
    /// The disk of a volume cannot be created, read, mounted or deleted; nothing ran. It concerns no other function.
    #[error("{why}")]
    Volume {
        /// Which volume, and what failed.
        why: String,
    },
    /// The instance or endpoint accepted no connection, or is ejected; nothing ran.
    #[error("the function cannot be reached: {why}")]
    Unreachable {
        /// The attempted operation and its result.
        why: String,
        /// How long the endpoint stays ejected, in milliseconds.
        retry_after_ms: Option<u64>,
    },
    /// The instance is still processing a call that it has responded to; nothing ran.
    #[error("the instance is still processing an earlier call")]
    StillWorking,
    /// The function's URL leads to an address that the settings forbid; nothing ran.
    #[error("the function's URL is forbidden: {why}")]
    Forbidden {
        /// The address it leads to.
        why: String,
    },
    /// The function's platform refused the call: its credentials, its target or its form is wrong; nothing ran.
    #[error("the call was not accepted: {why}")]
    Refused {
        /// Which service and resource, and what it said.
        why: String,
        /// The platform's answer, if the call was sent.
        answered: Option<FailureResponse>,
    },
    /// The function's platform throttles its calls; nothing ran.
    #[error("the function is throttled: {why}")]
    Throttled {
        /// Which service and resource, and what it said.
        why: String,
        /// How long to wait before the next call, in milliseconds, if the platform says so.
        retry_after_ms: Option<u64>,
    },
    /// The payload is larger than the platform accepts; nothing ran.
    #[error("the payload is too large: {why}")]
    PayloadTooLarge {
        /// The payload's size and the limit.
        why: String,
    },
    /// The platform does not accept this kind of payload; nothing ran.
    #[error("the payload cannot be sent: {why}")]
    PayloadRefused {
        /// The problem with the payload, and what was expected.
        why: String,
    },
    /// The function has as many calls in flight on this node as its limit allows; nothing ran.
    #[error("the function has {calls_max} calls in flight on this node, its limit")]
    Busy {
        /// The limit.
        calls_max: u32,
    },
    /// The connection broke after the payload may have arrived.
    #[error("the run was interrupted: {why}")]
    Interrupted {
        /// What happened.
        why: String,
    },
    /// The function's instance ended by itself during the run.
    #[error("the function died during the run: {why}")]
    Died {
        /// Exit code, or that it ran out of memory.
        why: String,
    },
    /// The run was over its time limit and was stopped.
    #[error("the function ran longer than its limit of {timeout_ms} ms (limits.timeoutMs)")]
    TimedOut {
        /// The limit.
        timeout_ms: u64,
    },
    /// A streamed answer paused for longer than its limit, and the run was stopped.
    #[error("the function sent no response data for {idle_timeout:?} (limits.stream_idle_timeout)")]
    Silent {
        /// The limit.
        idle_timeout: std::time::Duration,
    },
    /// The function ran and reported a failure: a status other than 2xx, or an exit code other than 0.
    #[error("the function failed: {why}")]
    Failed {
        /// Status or exit code, with the end of its output.
        why: String,
        /// The function's answer, if it has a status.
        answered: Option<FailureResponse>,
    },
    /// The function's answer does not follow its contract.
    #[error("the function's response cannot be read: {why}")]
    Malformed {
        /// What was found.
        why: String,
    },
    /// The response exceeds `limits.answer_max`, or `limits.stream_max` if it is streamed.
    #[error(
        "the function's answer is larger than {bytes_max} bytes (limits.answer_max, or limits.stream_max for a stream)"
    )]
    AnswerTooLarge {
        /// The limit.
        bytes_max: u64,
    },
}

/// How long to wait before the next call if a throttling platform does not say so: platforms count calls by the second.
const THROTTLE_PAUSE_MS: u64 = 1_000;
const STILL_WORKING_PAUSE_MS: u64 = 100;

impl Error {
    /// A start failed because of the node.
    pub fn node_fault(why: impl ToString) -> Self {
        Self::NodeFault {
            why: why.to_string(),
        }
    }

    /// An instance cannot be reached or controlled.
    pub fn unreachable(why: impl ToString) -> Self {
        Self::Unreachable {
            why: why.to_string(),
            retry_after_ms: None,
        }
    }

    /// Adds a clause to the cause of a failed start, in front of the output tail. Other errors do not change.
    pub fn add_to_cause(&mut self, clause: &str) {
        match self {
            Self::StartFailed { why } => why.push_str(clause),
            Self::NotReady { why, cause } | Self::InitFailed { why, cause, .. } => {
                let tail = why.strip_prefix(cause.as_str()).unwrap_or_default();
                *why = format!("{cause}{clause}{tail}");
                cause.push_str(clause);
            }
            _ => {}
        }
    }

    /// Returns the message without the output tail, for the function's logs, which already contain that output.
    pub fn without_output(&self) -> String {
        match self {
            Self::NotReady { cause, .. } | Self::InitFailed { cause, .. } => {
                Self::StartFailed { why: cause.clone() }.to_string()
            }
            error => error.to_string(),
        }
    }

    /// Returns the message with at most two lines of the output tail.
    pub fn summary(&self) -> String {
        let tail = match self {
            Self::NotReady { why, cause } | Self::InitFailed { why, cause, .. } => {
                // A short label, which ends with a colon, introduces the tail.
                let labelled = why.strip_prefix(cause.as_str());
                labelled.and_then(|rest| Some(rest.split_once(':')?.1))
            }
            _ => None,
        };
        crate::output::with_last_output(&self.without_output(), tail.unwrap_or_default().trim())
    }

    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::EngineUnavailable { .. } => ErrorCode::EngineUnavailable,
            Self::ImageUnavailable { .. } | Self::NodeFault { .. } => ErrorCode::EngineUnavailable,
            Self::ImageNotFound { .. } => ErrorCode::ImageNotFound,
            Self::StartFailed { .. } | Self::NotReady { .. } => ErrorCode::StartFailed,
            Self::InitFailed { .. } | Self::Volume { .. } => ErrorCode::StartFailed,
            Self::Unreachable { .. } | Self::Refused { .. } => ErrorCode::Unreachable,
            Self::StillWorking => ErrorCode::Unreachable,
            Self::PayloadTooLarge { .. } => ErrorCode::PayloadTooLarge,
            Self::PayloadRefused { .. } => ErrorCode::InvalidRequest,
            Self::Forbidden { .. } => ErrorCode::Forbidden,
            Self::Busy { .. } | Self::Throttled { .. } => ErrorCode::FunctionBusy,
            Self::Interrupted { .. } => ErrorCode::Interrupted,
            Self::TimedOut { .. } | Self::Silent { .. } => ErrorCode::DeadlineExceeded,
            Self::Died { .. } | Self::Failed { .. } => ErrorCode::FunctionFailed,
            Self::Malformed { .. } | Self::AnswerTooLarge { .. } => ErrorCode::MalformedAnswer,
        }
    }

    /// The component it comes from.
    pub fn component(&self) -> Component {
        match self {
            Self::EngineUnavailable { .. } | Self::ImageNotFound { .. } => Component::Provider,
            Self::StartFailed { .. } | Self::NotReady { .. } => Component::Provider,
            Self::InitFailed { .. } | Self::NodeFault { .. } => Component::Provider,
            Self::Unreachable { .. } | Self::ImageUnavailable { .. } => Component::Provider,
            Self::Forbidden { .. } | Self::Refused { .. } => Component::Provider,
            Self::PayloadTooLarge { .. } | Self::PayloadRefused { .. } => Component::Provider,
            Self::Volume { .. } => Component::Provider,
            Self::Throttled { .. } | Self::StillWorking => Component::Function,
            Self::Busy { .. } | Self::Interrupted { .. } => Component::Function,
            Self::Died { .. } | Self::TimedOut { .. } | Self::Silent { .. } => Component::Function,
            Self::Failed { .. } => Component::Function,
            Self::Malformed { .. } | Self::AnswerTooLarge { .. } => Component::Function,
        }
    }

    /// Whether the function may have run.
    pub fn effect(&self) -> Effect {
        match self {
            Self::EngineUnavailable { .. } | Self::ImageNotFound { .. } => Effect::Refused,
            Self::StartFailed { .. } | Self::NotReady { .. } => Effect::Refused,
            Self::InitFailed { .. } | Self::NodeFault { .. } => Effect::Refused,
            Self::Unreachable { .. } | Self::ImageUnavailable { .. } => Effect::Refused,
            Self::Forbidden { .. } | Self::Busy { .. } | Self::StillWorking => Effect::Refused,
            Self::Refused { .. } | Self::Throttled { .. } => Effect::Refused,
            Self::PayloadTooLarge { .. } | Self::PayloadRefused { .. } => Effect::Refused,
            Self::Volume { .. } => Effect::Refused,
            Self::Interrupted { .. } | Self::TimedOut { .. } => Effect::Interrupted,
            Self::Silent { .. } => Effect::Interrupted,
            Self::Died { .. } | Self::Failed { .. } => Effect::Finished,
            Self::Malformed { .. } | Self::AnswerTooLarge { .. } => Effect::Finished,
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        let failure = Self::new(
            error.code(),
            error.component(),
            error.effect(),
            error.to_string(),
        );
        match error {
            Error::Unreachable {
                retry_after_ms: Some(milliseconds),
                ..
            } => failure.retry_after_ms(*milliseconds),
            // With a retry delay, a job waits without consuming an attempt.
            Error::StillWorking => failure.retry_after_ms(STILL_WORKING_PAUSE_MS),
            Error::Throttled { retry_after_ms, .. } => {
                failure.retry_after_ms(retry_after_ms.unwrap_or(THROTTLE_PAUSE_MS))
            }
            Error::Failed {
                answered: Some(answered),
                ..
            }
            | Error::Refused {
                answered: Some(answered),
                ..
            } => Self {
                answered: Some(Box::new(answered.clone())),
                ..failure
            },
            Error::InitFailed {
                cause,
                object,
                reason,
                ..
            } => Self {
                reason: *reason,
                answered: Some(Box::new(FailureResponse {
                    // Use the same status as for a handler error.
                    status: 500,
                    said: object.as_ref().unwrap_or(cause).clone(),
                    retry_after_ms: None,
                })),
                ..failure
            },
            Error::ImageNotFound { .. } | Error::ImageUnavailable { .. } => {
                failure.with_reason(Reason::ImageUnavailable)
            }
            Error::AnswerTooLarge { .. } => failure.with_reason(Reason::ResponseTooLarge),
            _ => failure,
        }
    }
}
