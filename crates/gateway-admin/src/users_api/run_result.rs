//! The result of a run, for the response and for the stored execution.

use actors::invoker::{CompletedInvocation, FailedInvocation};
use background::content;
use background::executions::SynchronousRunEnd;
use bytes::Bytes;
use http::HeaderValue;
use limits::RateLimitStatus;
use protocol::execution::{Status, Trouble};
use protocol::invocation::{Outcome, RunExit, StartKind};
use protocol::{Component, ErrorCode, Phases, api};

/// The result of a run that started, whether or not it succeeded.
#[derive(Debug)]
pub(super) struct RunResult {
    pub(super) ended: RunExit,
    /// What the function printed, or the body of its response.
    pub(super) output: Bytes,
    content_type: Option<String>,
    /// The node that ran it; `None` for this one.
    pub(super) node: Option<String>,
    pub(super) start: Option<StartKind>,
    pub(super) is_forwarded: bool,
    pub(super) phases: Phases,
    /// The status of the tightest rate limit that it counted against.
    pub(super) rate_limit_status: Option<RateLimitStatus>,
}

/// The final state of an execution that never ran or was cancelled.
pub(super) fn end_of(failed: &FailedInvocation) -> SynchronousRunEnd {
    let failure = &failed.failure;
    SynchronousRunEnd {
        status: match failure.code {
            ErrorCode::Cancelled => Status::Cancelled,
            _ => Status::Failed,
        },
        node: failure.node.clone(),
        start: None,
        phases: failed.phases,
        result: None,
        error: Some(Trouble::from(failure)),
    }
}

impl RunResult {
    /// Converts a completed call. HTTP functions have no exit status, and count as successful.
    pub(super) fn of_completed(completed: CompletedInvocation) -> Self {
        let CompletedInvocation {
            reply,
            node,
            start,
            is_forwarded,
            phases,
            rate_limit_status,
        } = completed;
        let ended = reply.ended.map(|ended| *ended).unwrap_or(RunExit {
            outcome: Outcome::Ok,
            exit_code: None,
            why: None,
            cut_bytes: 0,
        });
        Self {
            ended,
            output: reply.body.expect_whole().clone(),
            content_type: reply.content_type,
            node: Some(node.to_string()),
            start: Some(start),
            is_forwarded,
            phases,
            rate_limit_status,
        }
    }

    /// The result of a function that failed by itself or exceeded its time limit; other failures are returned as errors.
    pub(super) fn of_failed(failed: Box<FailedInvocation>) -> Result<Self, Box<FailedInvocation>> {
        let failure = &failed.failure;
        let outcome = match (failure.component, failure.code) {
            (Component::Function, ErrorCode::FunctionFailed) => Outcome::Failed,
            (Component::Function, ErrorCode::DeadlineExceeded) => Outcome::Timeout,
            _ => return Err(failed),
        };
        let FailedInvocation {
            failure,
            is_forwarded,
            phases,
            rate_limit_status,
        } = *failed;
        let output = failure.answered.map(|answered| answered.said);
        Ok(Self {
            ended: RunExit {
                outcome,
                exit_code: None,
                why: Some(failure.message),
                cut_bytes: 0,
            },
            output: output.unwrap_or_default().into(),
            content_type: None,
            node: failure.node,
            start: None,
            is_forwarded,
            phases,
            rate_limit_status,
        })
    }

    /// The error code, unless the run succeeded.
    pub(super) fn code(&self) -> Option<ErrorCode> {
        match self.ended.outcome {
            Outcome::Ok => None,
            Outcome::Failed => Some(ErrorCode::FunctionFailed),
            Outcome::Timeout => Some(ErrorCode::DeadlineExceeded),
        }
    }

    /// The media type of the output: the one that the function names, else text for UTF-8, else bytes.
    pub(super) fn media_type(&self) -> HeaderValue {
        let content_type = self.content_type.as_deref();
        let content_type = content_type.and_then(|name| HeaderValue::from_str(name).ok());
        content_type.unwrap_or_else(|| match std::str::from_utf8(&self.output) {
            Ok(_) => HeaderValue::from_static("text/plain; charset=utf-8"),
            Err(_) => HeaderValue::from_static("application/octet-stream"),
        })
    }

    /// The final state of the execution, with at most `bytes_max` bytes of output.
    pub(super) fn end(&self, bytes_max: usize) -> SynchronousRunEnd {
        let error = self.code().map(|code| Trouble {
            code: code.to_string(),
            component: Component::Function.to_string(),
            message: self.ended.why.clone().unwrap_or_default(),
            reason: None,
            status: None,
            answer: String::new(),
        });
        SynchronousRunEnd {
            status: match error {
                None => Status::Succeeded,
                Some(_) => Status::Failed,
            },
            node: self.node.clone(),
            start: self.start,
            phases: self.phases,
            result: Some(self.result(bytes_max)),
            error,
        }
    }

    fn result(&self, bytes_max: usize) -> api::ExecutionResult {
        let content_type = self.content_type.as_deref();
        // Output that claims to be JSON but is invalid is stored as text or bytes.
        let shown = content::shown(&self.output, content_type, bytes_max)
            .or_else(|_| content::shown(&self.output, None, bytes_max))
            .expect("without a content type nothing is parsed as JSON");
        let cut_bytes = self.ended.cut_bytes;
        api::ExecutionResult {
            status: 200,
            content_type: self.content_type.clone(),
            bytes: self.output.len() as u64 + cut_bytes,
            truncated: shown.truncated || cut_bytes > 0,
            value: shown.value,
            encoding: shown.encoding,
            url: None,
        }
    }
}
