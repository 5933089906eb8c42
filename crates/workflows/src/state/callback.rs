//! Callbacks: operations that are completed from outside, by an id that cannot be guessed.

use protocol::ExecutionId;
use protocol::workflow::OperationStatus;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::{State, after};
use crate::event::Options;
use crate::update::{PAYLOAD_BYTES_MAX, check_size};
use crate::{ErrorObject, Outcome, Status, TransitionError};

/// What is sent to a callback.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallbackAction {
    /// Completes the callback with a result.
    Succeed(Outcome),
    /// Completes the callback with an error.
    Fail(Outcome),
    /// Reports that the sender is still working.
    Heartbeat,
}

impl CallbackAction {
    /// Succeeds with the body of a request.
    ///
    /// # Errors
    /// When the body is no text.
    pub fn succeed(body: &[u8]) -> Result<Self, TransitionError> {
        let text = std::str::from_utf8(body).map_err(|error| {
            TransitionError::Invalid(format!(
                "the result is not valid text, expected UTF-8: {error}"
            ))
        })?;
        Ok(Self::Succeed(Outcome::result(
            (!text.is_empty()).then(|| text.into()),
        )))
    }

    /// Fails with the body of a request.
    ///
    /// # Errors
    /// When the body is no error object.
    pub fn fail(body: &[u8]) -> Result<Self, TransitionError> {
        Ok(Self::Fail(Outcome::error(ErrorObject::parse(body)?)))
    }
}

impl State {
    /// Completes a callback, or extends it. Sending the same completion again succeeds, since its first answer may have been lost.
    pub(crate) fn callback(
        &mut self,
        id: &str,
        action: &CallbackAction,
        now_ms: u64,
    ) -> Result<(), TransitionError> {
        let position = self
            .find_callback(id)
            .ok_or(TransitionError::UnknownCallback)?;
        let operation = &self.operations[position];
        let is_open = !operation.status.is_end() && self.head.status == Status::Running;
        let closed = TransitionError::CallbackEnded(match operation.status {
            OperationStatus::Succeeded => "it has a result already",
            OperationStatus::Failed => "it has an error already",
            OperationStatus::TimedOut => "it has timed out",
            _ if operation.is_discarded => "its execution was resumed from before it",
            _ => "its execution has ended",
        });
        let (status, outcome) = match action {
            CallbackAction::Succeed(outcome) => (OperationStatus::Succeeded, outcome),
            CallbackAction::Fail(outcome) => (OperationStatus::Failed, outcome),
            CallbackAction::Heartbeat if !is_open => return Err(closed),
            CallbackAction::Heartbeat => {
                if self.limits_ms(position).1.is_some() {
                    self.head.heartbeats.insert(position, now_ms);
                    self.time_callback(position);
                }
                return Ok(());
            }
        };
        check_size("the result", outcome.bytes(), PAYLOAD_BYTES_MAX)
            .map_err(TransitionError::Invalid)?;
        if is_open {
            self.complete(position, status, outcome.clone(), now_ms);
        } else if (operation.status, &operation.outcome) != (status, outcome) {
            return Err(closed);
        }
        Ok(())
    }

    /// Hexadecimal digits: 32 of the execution, 8 of the position, and 32 that depend on the execution's secret.
    pub(super) fn callback_id(&self, position: usize) -> String {
        let hash = Sha256::digest(format!("{position} {}", self.head.secret));
        format!(
            "{:032x}{position:08x}{}",
            self.head.id.as_u128(),
            hex::encode(&hash[..16])
        )
    }

    /// Sets the timer of a callback by its limits and its last heartbeat; `None` if there is no such operation.
    pub(super) fn time_callback(&mut self, position: usize) -> Option<()> {
        if !self.operations.get(position)?.status.is_end() {
            let (timeout_ms, heartbeat_ms) = self.limits_ms(position);
            self.set_timer(position, timeout_ms.into_iter().chain(heartbeat_ms).min());
        }
        Some(())
    }

    pub(super) fn time_out_callback(&mut self, position: usize, now_ms: u64) {
        let error = if self.limits_ms(position).0 == self.operations[position].due_ms {
            ErrorObject::new("Callback.Timeout", "Callback timed out")
        } else {
            ErrorObject::new("Callback.Heartbeat", "Callback timed out on heartbeat")
        };
        self.complete(
            position,
            OperationStatus::TimedOut,
            Outcome::error(error),
            now_ms,
        );
    }

    /// Returns a callback's overall deadline and its heartbeat deadline.
    fn limits_ms(&self, position: usize) -> (Option<u64>, Option<u64>) {
        let operation = &self.operations[position];
        let Options::Callback {
            timeout_seconds,
            heartbeat_seconds,
            ..
        } = operation.options
        else {
            return (None, None);
        };
        let started_at_ms = operation.started_at_ms;
        let beat_at_ms = *self
            .head
            .heartbeats
            .get(&position)
            .unwrap_or(&started_at_ms);
        let limit = |from_ms, seconds| (seconds > 0).then(|| after(from_ms, seconds));
        (
            limit(started_at_ms, timeout_seconds),
            limit(beat_at_ms, heartbeat_seconds),
        )
    }

    fn find_callback(&self, id: &str) -> Option<usize> {
        let position = usize::from_str_radix(id.get(32..40)?, 16).ok()?;
        let Options::Callback { id: known, .. } = &self.operations.get(position)?.options else {
            return None;
        };
        bool::from(known.as_bytes().ct_eq(id.as_bytes())).then_some(position)
    }
}

/// The execution that the id of a callback names.
pub(crate) fn execution_of_callback(id: &str) -> Option<ExecutionId> {
    let number = u128::from_str_radix(id.get(..32)?, 16).ok()?;
    Some(ExecutionId::from_u128(number))
}
