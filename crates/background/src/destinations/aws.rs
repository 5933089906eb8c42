//! Reports a finished invocation in AWS Lambda's formats: the record for destinations, and the message for a
//! `DeadLetterConfig`.
//!
//! See <https://docs.aws.amazon.com/lambda/latest/dg/invocation-async-retain-records.html>.

use std::fmt::Display;

use bytes::Bytes;
use protocol::destination::{Content, Message, MessageAttribute};
use protocol::event::{AwsAccount, rfc3339};
use protocol::execution::{Status, Trouble};
use protocol::function::{EventFormat, Provider};
use protocol::version::LATEST;
use protocol::{ErrorCode, Function, Qualifier, Reason, Reply, Version, lambda_error};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::CompletionEvent;
use crate::content;

/// The largest message of SQS, less 2 KiB for attributes.
pub(super) const QUEUE_BYTES_MAX: usize = 1022 * 1024;

/// The largest message of SNS, less 2 KiB for attributes.
pub(super) const TOPIC_BYTES_MAX: usize = 254 * 1024;

/// The length of the attribute `ErrorMessage` on AWS.
const ERROR_BYTES_MAX: usize = 1024;

/// The untruncated request and response of an invocation.
#[derive(Debug)]
pub struct Payloads {
    request: Bytes,
    request_type: String,
    /// The response body and its media type.
    response: Option<(Bytes, String)>,
}

/// The details that AWS's formats need in addition to the truncated data of a notification.
#[derive(Debug)]
pub(crate) struct InvocationDetails {
    /// The version or alias that the caller named.
    pub(crate) qualifier: Option<Qualifier>,
    /// The version that ran.
    pub(crate) version: Option<Version>,
    pub(crate) payloads: Option<Payloads>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Record<'a> {
    version: &'static str,
    timestamp: String,
    request_context: Value,
    request_payload: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_context: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_payload: Option<&'a RawValue>,
}

/// Whether a function forwards the envelope to an SQS queue, whose consumers may expect AWS's record.
pub(crate) fn takes_record(function: &Function) -> bool {
    matches!(function.provider, Provider::AwsSqs(_))
        && function.event_format() == EventFormat::Envelope
}

impl Payloads {
    pub(crate) fn new(request: Bytes, request_type: &str, reply: Option<Reply>) -> Self {
        let response = reply.map(|reply| {
            let content_type = reply.content_type.unwrap_or_default();
            (reply.body.expect_whole().clone(), content_type)
        });
        Self {
            request,
            request_type: request_type.to_owned(),
            response,
        }
    }

    pub(super) fn request(&self, bytes_max: usize) -> Content {
        content::payload(&self.request, &self.request_type, bytes_max)
    }

    pub(super) fn response_body(&self) -> Option<&Bytes> {
        self.response.as_ref().map(|(body, _)| body)
    }

    fn response(&self) -> Option<Content> {
        let (body, content_type) = self.response.as_ref()?;
        Some(content::payload(body, content_type, usize::MAX))
    }
}

impl CompletionEvent<'_> {
    /// Encodes AWS's invocation record as JSON. Falls back to the truncated values if it would exceed `bytes_max`.
    pub(super) fn record(&self, account: &AwsAccount, bytes_max: usize) -> String {
        let request = self.data.payload.as_ref().map(|payload| &*payload.value);
        let result = self.data.result.as_ref().map(|result| &*result.value);
        if let Some(payloads) = &self.invoked.payloads {
            let whole_request = payloads.request(usize::MAX);
            let response = payloads.response();
            let response = response.as_ref().map(|response| &*response.value);
            let whole = self.record_with(account, Some(&*whole_request.value), response.or(result));
            if whole.len() <= bytes_max {
                return whole;
            }
        }
        self.record_with(account, request, result)
    }

    /// The payload with the error in attributes. If it would exceed `bytes_max`, it is truncated as in the notification.
    pub(super) fn dead_letter(&self, bytes_max: usize) -> Message {
        let request = self.invoked.payloads.as_ref().map(|both| &both.request);
        let whole = request.filter(|request| (1..=bytes_max).contains(&request.len()));
        let body = match whole.and_then(|request| std::str::from_utf8(request).ok()) {
            Some(text) => text,
            None => self
                .data
                .payload
                .as_ref()
                .map_or("null", |payload| payload.value.get()),
        };
        let error = self
            .data
            .error
            .as_ref()
            .map(|error| error_object(error, self.id))
            .unwrap_or_default();
        // SQS rejects control characters and empty values.
        let text = error["errorMessage"].as_str().unwrap_or_default();
        let text = text[..text.floor_char_boundary(ERROR_BYTES_MAX)].replace(char::is_control, " ");
        let text = if text.trim().is_empty() {
            "unknown error"
        } else {
            text.as_str()
        };
        let code = if self.data.attempts == 0 {
            "429"
        } else {
            "200"
        };
        let attribute = |name: &str, data_type: &str, value: &str| MessageAttribute {
            name: name.to_owned(),
            data_type: data_type.to_owned(),
            value: value.to_owned(),
        };
        Message {
            body: body.to_owned(),
            attributes: vec![
                attribute("RequestID", "String", &self.id.to_string()),
                attribute("ErrorCode", "Number", code),
                attribute("ErrorMessage", "String", text),
            ],
        }
    }

    fn record_with(
        &self,
        account: &AwsAccount,
        request: Option<&RawValue>,
        result: Option<&RawValue>,
    ) -> String {
        let data = &self.data;
        let invoked = &self.invoked;
        let qualifier = invoked.qualifier.as_ref().unwrap_or(&Qualifier::Latest);
        let function = format!("function:{}:{qualifier}", data.function_id);
        let version = invoked.version.map(|version| version.to_string());
        let mut context =
            json!({"statusCode": 200, "executedVersion": version.as_deref().unwrap_or(LATEST)});
        if data.status != Status::Succeeded {
            context["functionError"] = json!("Unhandled");
        }
        let error = data
            .error
            .as_ref()
            .map(|error| error_object(error, self.id));
        let error = error.and_then(|error| serde_json::value::to_raw_value(&error).ok());
        let response = result.or(error.as_deref());
        let has_run = data.attempts > 0;
        let record = Record {
            version: "1.0",
            timestamp: rfc3339(self.ended_at_ms),
            request_context: json!({
                "requestId": self.id.to_string(),
                "functionArn": account.arn("lambda", &function),
                "condition": self.condition(),
                "approximateInvokeCount": data.attempts,
            }),
            request_payload: request,
            response_context: has_run.then_some(context),
            response_payload: response.filter(|_| has_run),
        };
        serde_json::to_string(&record).expect("a record has string keys only")
    }

    fn condition(&self) -> &'static str {
        let is_zero_reserved = |error: &Trouble| {
            error.code == ErrorCode::Forbidden.as_str() && error.reason == Some(Reason::LimitIsZero)
        };
        match (self.data.status, &self.data.error) {
            (Status::Succeeded, _) => "Success",
            (Status::Expired, _) => "EventAgeExceeded",
            (_, Some(error)) if is_zero_reserved(error) => "ZeroReservedConcurrency",
            _ => "RetriesExhausted",
        }
    }
}

/// Returns the function's own error object, or else the one that a synchronous call would return.
fn error_object(error: &Trouble, id: impl Display) -> Value {
    let of_runtime = lambda_error::to_object(error, id);
    let answer = serde_json::from_str::<Value>(of_runtime.as_deref().unwrap_or(&error.answer)).ok();
    let answer = answer.filter(|answer| answer["errorMessage"].is_string());
    answer.unwrap_or_else(|| {
        let is_timeout = error.code == ErrorCode::DeadlineExceeded.as_str();
        let error_type = if is_timeout {
            "Sandbox.Timedout"
        } else {
            &error.code
        };
        json!({"errorMessage": error.message, "errorType": error_type})
    })
}

#[cfg(test)]
mod tests {
    use protocol::{Component, Effect, Failure};

    use super::*;

    #[test]
    fn exits_and_timeouts_have_the_error_types_of_synchronous_calls() {
        for (code, message, expected) in [
            (
                ErrorCode::FunctionFailed,
                "exit code 3",
                "Runtime.ExitError",
            ),
            (ErrorCode::DeadlineExceeded, "too late", "Sandbox.Timedout"),
            (ErrorCode::Interrupted, "its node died", "interrupted"),
        ] {
            let failure = Failure::new(code, Component::Function, Effect::Finished, message);
            assert_eq!(
                error_object(&Trouble::from(&failure), "id")["errorType"],
                expected
            );
        }
    }
}
