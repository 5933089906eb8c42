//! Starts executions and waits for them to finish.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use actors::invoker::{CompletedInvocation, Request, WorkflowRunner};
use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::Registry;
use protocol::application::{ReleaseId, live_alias};
use protocol::invocation::{Chain, StartKind};
use protocol::time::unix_ms;
use protocol::{
    Component, Effect, ErrorCode, ExecutionId, Failure, Function, FunctionId, Phases, Qualifier,
    Reply, Space, Version,
};
use store::{Error as StoreError, Transaction};
use support::Backoff;
use support::clock::now_ms;
use tokio::time::{Instant, timeout_at};

use super::cache::Loaded;
use super::storage::damaged;
use super::{Workflows, keys, new_secret};
use crate::event::{CallRetry, Target};
use crate::state::NewExecution;
use crate::update::EXECUTION_PAYLOAD_BYTES_MAX;
use crate::{CompletionOptions, Error, Head, Outcome, State, Status, TransitionError};

/// How long a synchronous caller waits, as on AWS.
const WAIT_MAX: Duration = Duration::from_mins(15);

/// The pauses between reads of an execution whose end another node may store.
const POLL_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(50), Duration::from_secs(1));

/// The options of a start.
#[derive(Debug, Clone, Default)]
pub struct StartOptions {
    /// The name, which makes the start idempotent.
    pub name: Option<String>,
    /// When the function is invoked at the earliest.
    pub not_before: Option<SystemTime>,
    /// Who is notified of its end.
    pub notify: CompletionOptions,
}

impl Workflows {
    /// Starts an execution of a durable function, or finds the one that has the name.
    ///
    /// # Errors
    /// [`Error::NameTaken`], [`Error::Full`], or when the payload or the function is not valid.
    pub async fn start(&self, request: &Request, start: StartOptions) -> Result<Head, Error> {
        self.start_for(None, request, start).await
    }

    /// Starts an execution with this ID, and commits `transaction` together with it.
    ///
    /// # Errors
    /// As [`Workflows::start`]; [`StoreError::Precondition`] if a precondition of the transaction fails.
    pub async fn start_with(
        &self,
        id: ExecutionId,
        request: &Request,
        start: StartOptions,
        transaction: Transaction,
    ) -> Result<Head, Error> {
        let name = start.name.clone();
        let mut new = self.new_execution(None, request, start)?;
        if new.target.durable.is_none() {
            let code = ErrorCode::Overloaded;
            let why = "the function is no longer durable";
            return Err(Failure::new(code, Component::Queue, Effect::Refused, why).into());
        }
        new.target.id = id;
        self.usage.admit_start(&request.space)?;
        let created = self.create_with(self.new_state(new), transaction).await;
        if let (Some(name), Err(Error::Store(StoreError::Precondition { .. }))) = (name, &created) {
            let owner = self.id_of_name(&request.space, &request.function_id, &name);
            if let Some(id) = owner.await?.filter(|owner| *owner != id) {
                return Err(Error::NameTaken { name, id });
            }
        }
        created
    }

    fn new_execution(
        &self,
        caller: Option<&Chain>,
        request: &Request,
        start: StartOptions,
    ) -> Result<NewExecution, Error> {
        let registry = self.registry()?;
        let is_qualified = request.is_latest_named || start.notify.qualifier.is_some();
        let live = || {
            registry
                .live_version(&request.space, &request.function_id)
                .filter(|_| !is_qualified)
        };
        let qualifier = request
            .version
            .or_else(live)
            .map_or(Qualifier::Latest, Qualifier::Version);
        let (target, function) =
            resolve(&registry, &request.space, &request.function_id, &qualifier)?;
        Ok(NewExecution {
            space: request.space.clone(),
            target,
            release: caller.and_then(|chain| chain.release.clone()),
            name: start.name,
            input: read_input(&request.payload, function)?,
            trace: request.trace.clone(),
            not_before_ms: start.not_before.map_or(0, unix_ms),
            caller: None,
            depth: 0,
            notify: start.notify,
        })
    }

    /// Starts an execution. `caller` is a synchronous caller's chain, which pins the execution to that caller's
    /// release.
    async fn start_for(
        &self,
        caller: Option<&Chain>,
        request: &Request,
        start: StartOptions,
    ) -> Result<Head, Error> {
        let space = &request.space;
        let function_id = &request.function_id;
        let new = self.new_execution(caller, request, start)?;
        let name = new.name.clone();
        let input = Arc::clone(&new.input);
        let created = match self.usage.admit_start(space) {
            Err(full) if !request.is_from_release => Err(full),
            _ => self.create(self.new_state(new)).await,
        };
        let (Some(name), Err(Error::Full(_) | Error::Store(StoreError::Precondition { .. }))) =
            (name, &created)
        else {
            return created;
        };
        let Some(id) = self.id_of_name(space, function_id, &name).await? else {
            return created;
        };
        let known = self.read(space, id, |state| {
            state.has_input(&input).then(|| state.head.clone())
        });
        known.await?.ok_or(Error::NameTaken { name, id })
    }

    /// Waits up to 15 minutes for an execution to finish. The execution continues if the caller disconnects.
    ///
    /// # Errors
    /// Fails on timeout, or if the execution or its result was removed.
    pub async fn wait(&self, space: &Space, id: ExecutionId) -> Result<(Head, Outcome), Error> {
        let (head, outcome) = self.wait_for_end(space, id).await?;
        if head.lacks_result() {
            return Err(Error::ResultRemoved(id));
        }
        Ok((head, outcome))
    }

    async fn wait_for_end(&self, space: &Space, id: ExecutionId) -> Result<(Head, Outcome), Error> {
        let until = Instant::now() + WAIT_MAX;
        let mut backoff = POLL_BACKOFF;
        let slot = self.cache.slot(space, id);
        let ended = |state: &State| {
            (state.head.status != Status::Running)
                .then(|| (state.head.clone(), state.outcome().clone()))
        };
        while Instant::now() < until {
            let notified = slot.ended.notified();
            if let Some(end) = slot
                .loaded
                .lock()
                .await
                .as_ref()
                .and_then(|loaded| ended(&loaded.state))
            {
                return Ok(end);
            }
            let pause = backoff.next_pause();
            if timeout_at(until.min(Instant::now() + pause), notified)
                .await
                .is_ok()
            {
                continue;
            }
            // If this node committed during the pause, the cached status is as fresh as a read.
            let is_known = |loaded: &Loaded| loaded.is_committed_within(pause);
            if slot.loaded.lock().await.as_ref().is_some_and(is_known) {
                continue;
            }
            match self.head(space, id).await {
                Ok(head) if head.status != Status::Running => return self.outcome(space, id).await,
                Ok(_) | Err(Error::Store(StoreError::Unavailable { .. })) => {}
                Err(error) => return Err(error),
            }
        }
        let message =
            format!("execution {id} is still running after {WAIT_MAX:?}: invoke asynchronously");
        Err(Failure::new(
            ErrorCode::DeadlineExceeded,
            Component::Gateway,
            Effect::Interrupted,
            message,
        )
        .into())
    }

    pub(super) async fn outcome(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<(Head, Outcome), Error> {
        self.read(space, id, |state| {
            (state.head.clone(), state.outcome().clone())
        })
        .await
    }

    pub(super) fn new_state(&self, mut new: NewExecution) -> State {
        let registry = self.args.registry.load();
        let target = &new.target;
        new.release =
            registry.release_running(&new.space, &target.function_id, target.version, new.release);
        State::new(new, &self.args.node_name, new_secret(), now_ms())
    }

    /// Finds the execution of a function that has this name.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub async fn id_of_name(
        &self,
        space: &Space,
        function_id: &FunctionId,
        name: &str,
    ) -> Result<Option<ExecutionId>, Error> {
        let Some(entry) = self
            .args
            .store
            .get(&keys::name(space, function_id, name))
            .await?
        else {
            return Ok(None);
        };
        let id = String::from_utf8_lossy(&entry.value).parse();
        Ok(Some(id.map_err(|_| damaged(&entry.key))?))
    }

    /// Builds a response on behalf of the function.
    pub fn completed(&self, body: Bytes) -> CompletedInvocation {
        CompletedInvocation {
            reply: Reply {
                status: 200,
                content_type: Some("application/json".to_owned()),
                body: body.into(),
                ..Reply::default()
            },
            node: Arc::clone(&self.args.node_name),
            start: StartKind::Warm,
            is_forwarded: false,
            phases: Phases::default(),
            rate_limit_status: None,
        }
    }
}

#[boxed_async]
impl WorkflowRunner for Workflows {
    async fn run(&self, request: Request) -> Result<CompletedInvocation, Failure> {
        let caller = request.trace.chain.as_deref();
        let id = self
            .start_for(caller, &request, StartOptions::default())
            .await?
            .id;
        let (head, outcome) = self
            .wait(&request.space, id)
            .await
            .map_err(|error| Failure {
                effect: Effect::Interrupted,
                ..error.into()
            })?;
        if head.status == Status::Succeeded {
            return Ok(self.completed(outcome.result_json()));
        }
        let error = outcome.error.unwrap_or_default().shortened(2048);
        let message = format!("execution {id} ended as {}: {error}", head.status);
        Err(Failure::new(
            ErrorCode::FunctionFailed,
            Component::Function,
            Effect::Finished,
            message,
        ))
    }
}

impl Outcome {
    /// The result as the body of an answer; `null` if there is none.
    pub fn result_json(&self) -> Bytes {
        let result = self.result.as_deref().filter(|text| !text.is_empty());
        Bytes::copy_from_slice(result.unwrap_or("null").as_bytes())
    }
}

/// Finds what a workflow calls, by a name or an ARN, with a qualifier or else in the workflow's release.
pub(super) fn resolve_call(
    registry: &Registry,
    space: &Space,
    release: Option<&ReleaseId>,
    name: &str,
) -> Result<Target, String> {
    let name = name.split_once(":function:").map_or(name, |(_, name)| name);
    let (function_id, qualifier) = Qualifier::split(name).map_err(|error| error.to_string())?;
    let in_release = || registry.version_in(release?, space, &function_id);
    let qualifier = qualifier.or_else(|| in_release().map(Qualifier::Version));
    let resolved = resolve(
        registry,
        space,
        &function_id,
        &qualifier.unwrap_or(Qualifier::Latest),
    );
    resolved
        .map(|(target, _)| target)
        .map_err(|failure| failure.message)
}

fn resolve<'a>(
    registry: &'a Registry,
    space: &Space,
    function_id: &FunctionId,
    qualifier: &Qualifier,
) -> Result<(Target, &'a Function), Failure> {
    let version = registry.resolve(space, function_id, qualifier, |_| None, rand::random())?;
    let registered = registry.at(space, function_id, version);
    let function = &*registered
        .expect("the registry has what it resolves")
        .function;
    let target = Target {
        id: ExecutionId::at(support::clock::now()),
        function_id: function_id.clone(),
        version: version.or_else(|| equal_version(registry, function)),
        durable: function.durable,
        retry: function.call_attempts().map(|attempts| CallRetry {
            attempts,
            backoff: function
                .delivery
                .as_ref()
                .and_then(|delivery| delivery.backoff)
                .unwrap_or_default(),
        }),
    };
    Ok((target, function))
}

/// Finds the published version equivalent to a durable function's current record: the live one, or else a recent one.
/// Unlike the record, a version is immutable.
fn equal_version(registry: &Registry, current: &Function) -> Option<Version> {
    let published = registry
        .versions_of(&current.space, &current.function_id)
        .filter(|_| current.is_durable())?;
    let live = published
        .aliases
        .get(&live_alias())
        .and_then(|alias| alias.record.target.as_ref());
    // The newest version may be one that a deploy is still checking.
    let newest = published.versions.keys().rev().take(2);
    let runs_alike = |version: &Version| {
        published.versions.get(version).is_some_and(|registered| {
            let record = &registered.function;
            (
                &record.provider,
                &record.sandbox,
                &record.placement,
                record.durable,
                record.limits(),
            ) == (
                &current.provider,
                &current.sandbox,
                &current.placement,
                current.durable,
                current.limits(),
            )
        })
    };
    live.map(|target| target.version)
        .into_iter()
        .chain(newest.copied())
        .find(runs_alike)
}

fn read_input(payload: &Bytes, function: &Function) -> Result<Arc<str>, Error> {
    let own_max = function
        .limits()
        .body_bytes
        .map_or(usize::MAX, |max| max as usize);
    let bytes = payload.len();
    let max = own_max.min(EXECUTION_PAYLOAD_BYTES_MAX);
    if bytes > max {
        let message = format!(
            "the payload has {bytes} bytes, but a workflow of this function accepts at most {max}"
        );
        return Err(Failure::new(
            ErrorCode::PayloadTooLarge,
            Component::Gateway,
            Effect::Refused,
            message,
        )
        .into());
    }
    let text = std::str::from_utf8(payload).map_err(|error| {
        TransitionError::Invalid(format!(
            "the payload is not valid text, expected JSON in UTF-8: {error}"
        ))
    })?;
    Ok(text.into())
}
