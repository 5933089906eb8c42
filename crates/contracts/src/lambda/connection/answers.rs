//! Handles the invocation responses, invocation errors and initialisation errors that a runtime posts.

use http::StatusCode;
use http1::RemainingBody;
use http1::answer::{self, Framing};
use protocol::InvocationId;
use tokio::sync::oneshot;

use super::{Connection, Response};
use crate::lambda::function_error::{FunctionError, describe};
use crate::lambda::request::Request;
use crate::lambda::shared::Answer;
use crate::lambda::state::Refused;
use crate::lambda::stream::Streaming;

/// The mode of streamed answers.
const STREAMING: &str = "streaming";

impl Connection {
    /// `POST …/{id}/response`.
    pub(super) async fn response(mut self, mut request: Request, id: &str) -> Option<Self> {
        let (id, may_stream) = match self.find(id) {
            Ok(found) => found,
            Err(refused) => return self.refuse_answer(request.body, refused, id).await,
        };
        let is_streaming = match request.header("lambda-runtime-function-response-mode") {
            None | Some("") => false,
            Some(STREAMING) => true,
            Some(other) => {
                let why = format!(
                    "Lambda-Runtime-Function-Response-Mode is {other:?}, expected \"{STREAMING}\" or nothing"
                );
                let _ = self.shared.answer(&id, Answer::Malformed(why.clone()));
                let status = StatusCode::BAD_REQUEST;
                let response = Response::refused(status, "InvalidFunctionResponseMode", why);
                return self.refuse(request.body, &response).await;
            }
        };
        if is_streaming && may_stream {
            return self.stream(request, &id).await;
        }
        let body = match self.body(&mut request.body).await {
            Ok(body) => body,
            Err(body_error) => return self.refuse_body(&body_error, &id).await,
        };
        let answer = match FunctionError::from_trailers(|name| request.body.trailer(name)) {
            Some(error) => Answer::Failed(error),
            None => Answer::Whole {
                content_type: request.content_type(),
                body,
            },
        };
        self.take(&id, answer).await
    }

    /// `POST …/{id}/error`.
    pub(super) async fn error(mut self, mut request: Request, id: &str) -> Option<Self> {
        let id = match self.find(id) {
            Ok((id, _)) => id,
            Err(refused) => return self.refuse_answer(request.body, refused, id).await,
        };
        let body = match self.body(&mut request.body).await {
            Ok(body) => body,
            Err(body_error) => return self.refuse_body(&body_error, &id).await,
        };
        let error = FunctionError::new(request.error_type(), body);
        self.take(&id, Answer::Failed(error)).await
    }

    /// `POST …/init/error`: a failed start. If several parts of a runtime report one, the first counts.
    pub(super) async fn init_error(mut self, mut request: Request) -> Option<Self> {
        let Ok(body) = self.body(&mut request.body).await else {
            return None;
        };
        let error = FunctionError::new(request.error_type(), body);
        let why = format!("the runtime failed to initialise: {}", describe(&error));
        // Store the error first, because `fail_init` wakes the task that reads it.
        let _ = self.shared.init_error.set(error.to_object());
        let response = if self.shared.fail_init(why) {
            Response::Accepted
        } else {
            Response::refused(
                StatusCode::FORBIDDEN,
                "InvalidStateTransition",
                "the runtime is already initialised, or has already reported an error",
            )
        };
        self.respond(&response).await
    }

    /// Streams an answer, which owns the connection until its end.
    async fn stream(self, request: Request, id: &InvocationId) -> Option<Self> {
        let shared = std::sync::Arc::clone(&self.shared);
        let (given_back, returned) = oneshot::channel();
        let streaming = Streaming {
            connection: self,
            content_type: request.content_type(),
            rest: RemainingBody::new(request.body, shared.limits.stream),
            given_back,
        };
        // Two answers arrived at the same moment: this one is too late, and its connection is closed.
        if let Err(refused) = shared.answer(id, Answer::Stream(Box::new(streaming))) {
            if refused == Refused::Duplicate {
                shared.mark_broken(&duplicate_answer(id.as_str()));
            }
            return None;
        }
        returned.await.ok()?.respond(&Response::Accepted).await
    }

    /// Passes an answer to its invocation, and confirms that it was accepted.
    async fn take(self, id: &InvocationId, answer: Answer) -> Option<Self> {
        if let Err(refused) = self.shared.answer(id, answer) {
            return self
                .refuse_answer(Framing::Length(0), refused, id.as_str())
                .await;
        }
        // The caller is answered first. The confirmation and the request for `next` then overlap with the caller's own work.
        tokio::task::yield_now().await;
        self.respond(&Response::Accepted).await
    }

    /// Returns the invocation of a path, and whether its answer may be streamed.
    fn find(&self, id: &str) -> Result<(InvocationId, bool), Refused> {
        let id: InvocationId = id.parse().map_err(|_| Refused::Unknown)?;
        let may_stream = self.shared.find_running(&id)?;
        Ok((id, may_stream))
    }

    /// Refuses an answer to an invocation that does not run. A runtime that sends one gets no more invocations, unless it was
    /// only late.
    async fn refuse_answer(self, body: Framing, refused: Refused, id: &str) -> Option<Self> {
        let response = match refused {
            Refused::Unknown => {
                let id: String = id.chars().take(64).collect();
                let why = format!("it responded to the unknown invocation {id:?}");
                self.shared.mark_broken(&why);
                Response::refused(
                    StatusCode::BAD_REQUEST,
                    "InvalidRequestID",
                    "Invalid request ID",
                )
            }
            Refused::Duplicate => {
                self.shared.mark_broken(&duplicate_answer(id));
                Response::refused(
                    StatusCode::BAD_REQUEST,
                    "InvalidRequestID",
                    "Invalid request ID",
                )
            }
            Refused::Late => Response::refused(StatusCode::GONE, "InvokeTimeout", "Invoke timeout"),
        };
        self.refuse(body, &response).await
    }

    /// Refuses an answer that is too large or incomplete.
    async fn refuse_body(mut self, body_error: &answer::Error, id: &InvocationId) -> Option<Self> {
        let response = match body_error {
            answer::Error::TooLarge => {
                let bytes_max = self.shared.limits.whole;
                let _ = self.shared.answer(id, Answer::TooLarge);
                let message = format!("Exceeded maximum allowed payload size ({bytes_max} bytes).");
                Response::refused(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "RequestEntityTooLarge",
                    message,
                )
            }
            // The runtime may send it again.
            answer::Error::Malformed(_) | answer::Error::Cut => {
                let message = "HTTP request detected as truncated";
                Response::refused(StatusCode::BAD_REQUEST, "TruncatedHTTPRequest", message)
            }
        };
        self.write_response(&response).await;
        self.linger().await;
        None
    }

    /// Reads on for a moment, so that the other side gets the response instead of a connection reset.
    async fn linger(&mut self) {
        let within = self.shared.lambda.request_timeout.min(LINGER_TIMEOUT);
        let read = async { while self.http.read_raw().await.is_some() {} };
        let _ = tokio::time::timeout(within, read).await;
    }
}

/// How long to read on before a connection is closed.
const LINGER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

fn duplicate_answer(id: &str) -> String {
    format!("it responded to {id} twice")
}
