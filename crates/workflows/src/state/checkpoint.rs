//! Applies the updates of a checkpoint.

use std::sync::Arc;

use protocol::workflow::{OperationStatus, OperationType};
use subtle::ConstantTimeEq;

use super::{Rules, State};
use crate::event::{CallOptions, EventKind, Identity, Options, Target};
use crate::head::Invocation;
use crate::update::{Action, Update, invalid_update};
use crate::{Checkpoint, ErrorObject, Outcome, Status, TransitionError};

/// The maximum depth of nested workflow calls. Stops runaway recursion before it exhausts the space's quota.
const CALL_DEPTH_MAX: u32 = 100;

/// The response to a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckpointAck {
    /// The token for the next checkpoint.
    pub(crate) token: String,
    /// The first event that the function has not seen.
    pub(crate) since: usize,
}

impl State {
    /// Applies a checkpoint. `resolve` finds the target of a call by its name. After an error, the state must be rolled back.
    pub(crate) fn checkpoint(
        &mut self,
        checkpoint: &Checkpoint,
        resolve: &dyn Fn(&str) -> Result<Target, String>,
        rules: Rules,
        now_ms: u64,
    ) -> Result<CheckpointAck, TransitionError> {
        let sent = &checkpoint.checkpoint_token;
        if let Some(repeated) = self.repeat(checkpoint) {
            return Ok(repeated);
        }
        if rules.is_fenced || self.head.status != Status::Running {
            self.check_token(sent)?;
        }
        if !checkpoint.updates.is_empty() {
            self.accept_trial(now_ms);
        }
        let of_trial = self
            .head
            .running_trial()
            .and_then(|trial| trial.events_seen);
        let since = of_trial.unwrap_or(self.head.events_seen);
        let token = self.head.invocation.as_mut().map(|invocation| {
            invocation.checkpoints = invocation.checkpoints.wrapping_add(1);
            invocation.last_checkpoint = checkpoint
                .client_token
                .clone()
                .map(|client_token| (client_token, since));
            invocation.token(invocation.checkpoints)
        });
        for (index, update) in checkpoint.updates.iter().enumerate() {
            let applied = self.update(update, resolve, rules, now_ms);
            applied.map_err(|why| invalid_update(index, &why))?;
        }
        if self.head.status == Status::Running && !checkpoint.updates.is_empty() {
            self.check_history(rules)
                .map_err(TransitionError::Invalid)?;
            (self.head.failures, self.head.error) = (0, None);
        }
        if of_trial.is_none() {
            self.head.events_seen = self.events.len();
        }
        let token = token.unwrap_or_else(|| sent.clone());
        Ok(CheckpointAck { token, since })
    }

    /// Checks that a token is the next one of the invocation that runs.
    pub(crate) fn check_token(&self, token: &str) -> Result<(), TransitionError> {
        match &self.head.invocation {
            Some(invocation) if is_token(invocation, invocation.checkpoints, token) => Ok(()),
            _ => Err(TransitionError::StaleToken),
        }
    }

    /// Returns the previous response if this checkpoint is a retry. Only the last checkpoint can be retried, because an
    /// invocation sends them sequentially.
    fn repeat(&mut self, checkpoint: &Checkpoint) -> Option<CheckpointAck> {
        let invocation = self.head.invocation.as_ref()?;
        let (client_token, since) = invocation.last_checkpoint.as_ref()?;
        let last = invocation.checkpoints.wrapping_sub(1);
        let is_repeated = checkpoint.client_token.as_ref() == Some(client_token)
            && is_token(invocation, last, &checkpoint.checkpoint_token);
        is_repeated.then(|| CheckpointAck {
            token: invocation.token(invocation.checkpoints),
            since: *since,
        })
    }

    fn update(
        &mut self,
        update: &Update,
        resolve: &dyn Fn(&str) -> Result<Target, String>,
        rules: Rules,
        now_ms: u64,
    ) -> Result<(), String> {
        if self.head.status != Status::Running {
            return Err(
                "an earlier update has ended the execution, expected that one to be the last"
                    .into(),
            );
        }
        let known = self.positions.get(&update.id).copied();
        check_transition(
            update,
            known.map(|position| self.operations[position].status),
        )?;
        if update.kind == OperationType::Execution {
            let status = if update.action == Action::Succeed {
                Status::Succeeded
            } else {
                Status::Failed
            };
            self.end(status, update.outcome(), now_ms);
            return Ok(());
        }
        let position = match known {
            Some(position) => self.check_identity(position, update).map(|()| position)?,
            None => self.create(update, rules, now_ms)?,
        };
        let ended = |status| EventKind::Ended {
            status,
            outcome: update.outcome(),
            replays_children: update.options.replay_children,
        };
        let kind = match update.action {
            Action::Start if update.kind == OperationType::ChainedInvoke => {
                self.start_call(position, update, resolve, now_ms);
                return Ok(());
            }
            Action::Start => EventKind::Started(self.options(position, update)),
            Action::Succeed => ended(OperationStatus::Succeeded),
            Action::Fail => ended(OperationStatus::Failed),
            Action::Cancel => ended(OperationStatus::Cancelled),
            Action::Retry => EventKind::Retrying {
                attempt: self.operations[position].attempts + 1,
                delay_seconds: update.options.next_attempt_delay_seconds,
                outcome: update.outcome(),
            },
        };
        self.record(now_ms, position, kind);
        Ok(())
    }

    fn create(&mut self, update: &Update, rules: Rules, now_ms: u64) -> Result<usize, String> {
        let position = self.operations.len();
        let max = rules.operations_max;
        if position > max {
            return Err(format!(
                "the execution has {max} operations, the maximum (workflows.operations_max)"
            ));
        }
        let parent = update
            .parent_id
            .as_ref()
            .filter(|id| !id.is_empty())
            .map(|id| {
                let found = self.positions.get(id).copied();
                let context = found.filter(|index| {
                    self.operations[*index].identity.kind == OperationType::Context
                });
                context.ok_or_else(|| format!("ParentId is \"{id}\", expected the id of a context"))
            });
        let identity = Identity {
            id: update.id.clone(),
            kind: update.kind,
            parent: parent.transpose()?,
            name: update.name.clone(),
            sub_type: update.sub_type.clone(),
        };
        self.record(now_ms, position, EventKind::Created(Arc::new(identity)));
        Ok(position)
    }

    fn check_identity(&self, position: usize, update: &Update) -> Result<(), String> {
        let operation = &self.operations[position];
        let identity = &operation.identity;
        if update.kind != identity.kind {
            return Err(format!(
                "Type is {}, expected {} as before",
                update.kind, identity.kind
            ));
        }
        for (field, sent, known) in [
            ("ParentId", &update.parent_id, self.parent_id(operation)),
            ("Name", &update.name, identity.name.as_deref()),
            ("SubType", &update.sub_type, identity.sub_type.as_deref()),
        ] {
            let known = known.unwrap_or_default();
            if let Some(sent) = sent.as_ref().filter(|sent| *sent != known) {
                return Err(format!(
                    "{field} is \"{sent}\", expected \"{known}\" as before"
                ));
            }
        }
        Ok(())
    }

    fn options(&self, position: usize, update: &Update) -> Options {
        let sent = &update.options;
        match update.kind {
            OperationType::Wait => Options::Wait {
                seconds: sent.wait_seconds,
            },
            OperationType::Callback => Options::Callback {
                id: self.callback_id(position).into(),
                timeout_seconds: sent.timeout_seconds,
                heartbeat_seconds: sent.heartbeat_timeout_seconds,
            },
            _ => Options::None,
        }
    }

    /// Starts a call. An invalid target fails only the call, so that the workflow can catch the error.
    fn start_call(
        &mut self,
        position: usize,
        update: &Update,
        resolve: &dyn Fn(&str) -> Result<Target, String>,
        now_ms: u64,
    ) {
        let name = &update.options.function_name;
        let target = if self.head.depth < CALL_DEPTH_MAX {
            resolve(name).map_err(|why| ErrorObject::new("ResourceNotFoundException", why))
        } else {
            let why = format!("{CALL_DEPTH_MAX} workflows wait for each other, the maximum");
            Err(ErrorObject::new("RecursiveInvocationException", why))
        };
        let call = CallOptions {
            function_name: name.clone(),
            tenant_id: update.options.tenant_id.clone(),
            input: update.payload.clone().unwrap_or_else(|| "null".into()),
            target: target.clone().ok(),
        };
        self.record(
            now_ms,
            position,
            EventKind::Started(Options::Call(Arc::new(call))),
        );
        if let Err(error) = target {
            self.complete(
                position,
                OperationStatus::Failed,
                Outcome::error(error),
                now_ms,
            );
        }
    }
}

fn is_token(invocation: &Invocation, checkpoint: u32, token: &str) -> bool {
    let expected = invocation.token(checkpoint);
    expected.as_bytes().ct_eq(token.as_bytes()).into()
}

/// Checks that an operation with this status, or a new one, allows the action.
fn check_transition(update: &Update, status: Option<OperationStatus>) -> Result<(), String> {
    use {Action as A, OperationStatus as S, OperationType as T};
    let kind = update.kind;
    let action = update.action;
    match (kind, action, status) {
        (T::Context | T::Step | T::Wait | T::Callback | T::ChainedInvoke, A::Start, None)
        | (T::Step, A::Start, Some(S::Ready))
        | (T::Step, A::Succeed | A::Fail | A::Retry, None | Some(S::Started | S::Ready))
        | (T::Context, A::Succeed | A::Fail, None | Some(S::Started))
        | (T::Wait, A::Cancel, Some(S::Started))
        | (T::Execution, A::Succeed | A::Fail, None) => Ok(()),
        (_, _, None) => Err(format!(
            "Action is {action}, which a new {kind} does not allow"
        )),
        (_, _, Some(status)) => Err(format!(
            "Action is {action}, which a {kind} that is {status} does not allow"
        )),
    }
}
