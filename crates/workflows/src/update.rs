//! A checkpoint as the SDKs send it, and the checks that need no state.

use std::fmt;
use std::sync::Arc;

use protocol::function::DURABLE_SECONDS_MAX;
use protocol::workflow::{OperationType, is_name};
use serde::{Deserialize, Serialize};

use crate::{ErrorObject, Outcome, TransitionError};

/// The largest result or error of an operation, and input of a call.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// The largest input or result of an execution.
pub(crate) const EXECUTION_PAYLOAD_BYTES_MAX: usize = 6 << 20;

/// The longest time limits of a callback, by AWS's model.
const CALLBACK_SECONDS_MAX: u32 = 99_999_999;

/// The body of `CheckpointDurableExecution`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Checkpoint {
    pub(crate) checkpoint_token: String,
    #[serde(default)]
    pub(crate) updates: Vec<Update>,
    pub(crate) client_token: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Update {
    pub(crate) id: String,
    #[serde(rename = "Type")]
    pub(crate) kind: OperationType,
    pub(crate) action: Action,
    pub(crate) parent_id: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) sub_type: Option<String>,
    pub(crate) payload: Option<Arc<str>>,
    pub(crate) error: Option<Arc<ErrorObject>>,
    /// Each type has its own member, and their fields have different names.
    #[serde(
        default,
        alias = "StepOptions",
        alias = "WaitOptions",
        alias = "CallbackOptions"
    )]
    #[serde(alias = "ContextOptions", rename = "ChainedInvokeOptions")]
    pub(crate) options: UpdateOptions,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct UpdateOptions {
    pub(crate) next_attempt_delay_seconds: u32,
    pub(crate) wait_seconds: u32,
    pub(crate) timeout_seconds: u32,
    pub(crate) heartbeat_timeout_seconds: u32,
    pub(crate) replay_children: bool,
    pub(crate) function_name: String,
    pub(crate) tenant_id: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Action {
    Start,
    Succeed,
    Fail,
    Retry,
    Cancel,
}

impl Checkpoint {
    /// Reads and checks a request's body.
    ///
    /// # Errors
    /// Names the first update that is invalid.
    pub fn parse(body: &[u8]) -> Result<Self, TransitionError> {
        let checkpoint: Self = serde_json::from_slice(body).map_err(|error| {
            TransitionError::Invalid(format!("the body is not a valid checkpoint: {error}"))
        })?;
        check_len("ClientToken", checkpoint.client_token.as_deref(), 64)
            .map_err(TransitionError::Invalid)?;
        for (index, update) in checkpoint.updates.iter().enumerate() {
            update.check().map_err(|why| invalid_update(index, &why))?;
        }
        Ok(checkpoint)
    }
}

impl Update {
    pub(crate) fn outcome(&self) -> Outcome {
        let result = self.payload.clone();
        let error = self.error.clone();
        Outcome { result, error }
    }

    fn check(&self) -> Result<(), String> {
        if !is_name(&self.id) {
            let id = &self.id;
            return Err(format!(
                "Id is \"{id:.80}\", expected 1 to 64 letters, digits, '-' and '_'"
            ));
        }
        let options = &self.options;
        check_len("ParentId", self.parent_id.as_deref(), 64)?;
        check_len("Name", self.name.as_deref(), 256)?;
        check_len("SubType", self.sub_type.as_deref(), 32)?;
        check_len("FunctionName", Some(&options.function_name), 256)?;
        check_len("TenantId", options.tenant_id.as_deref(), 256)?;
        let bytes_max = match self.kind {
            OperationType::Execution => EXECUTION_PAYLOAD_BYTES_MAX,
            _ => PAYLOAD_BYTES_MAX,
        };
        check_size("Payload or Error", self.outcome().bytes(), bytes_max)?;
        let has_payload = self.payload.is_some();
        let has_error = self.error.is_some();
        match (self.kind, self.action) {
            (_, Action::Fail) if has_payload => {
                Err("Payload is set, expected none with FAIL".into())
            }
            (_, Action::Succeed) if has_error => {
                Err("Error is set, expected none with SUCCEED".into())
            }
            (_, Action::Retry) if has_payload && has_error => {
                Err("Payload and Error are set, expected one of them with RETRY".into())
            }
            (OperationType::Step, Action::Retry) => {
                let seconds = options.next_attempt_delay_seconds;
                check_seconds("NextAttemptDelaySeconds", seconds, 1, DURABLE_SECONDS_MAX)
            }
            (OperationType::Wait, Action::Start) => {
                check_seconds("WaitSeconds", options.wait_seconds, 1, DURABLE_SECONDS_MAX)
            }
            (OperationType::Callback, Action::Start) => {
                check_seconds(
                    "TimeoutSeconds",
                    options.timeout_seconds,
                    0,
                    CALLBACK_SECONDS_MAX,
                )?;
                let seconds = options.heartbeat_timeout_seconds;
                check_seconds("HeartbeatTimeoutSeconds", seconds, 0, CALLBACK_SECONDS_MAX)
            }
            (OperationType::ChainedInvoke, Action::Start) if options.function_name.is_empty() => {
                Err("FunctionName is missing, expected it in ChainedInvokeOptions".into())
            }
            _ => Ok(()),
        }
    }
}

pub(crate) fn invalid_update(index: usize, why: &str) -> TransitionError {
    TransitionError::Invalid(format!("Updates[{index}]: {why}"))
}

pub(crate) fn check_size(field: &str, bytes: usize, max: usize) -> Result<(), String> {
    if bytes > max {
        return Err(format!("{field} has {bytes} bytes, expected at most {max}"));
    }
    Ok(())
}

fn check_len(field: &str, text: Option<&str>, max: usize) -> Result<(), String> {
    match text.map(|text| text.chars().count()) {
        Some(len) if len > max => Err(format!(
            "{field} has {len} characters, expected at most {max}"
        )),
        _ => Ok(()),
    }
}

fn check_seconds(field: &str, seconds: u32, min: u32, max: u32) -> Result<(), String> {
    if !(min..=max).contains(&seconds) {
        return Err(format!("{field} is {seconds}, expected {min} to {max}"));
    }
    Ok(())
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
