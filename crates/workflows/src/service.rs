//! The workflow service. Any node can read and change any workflow in the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use actors::calls::FunctionKey;
use actors::results::ResultLog;
use blob_store::Packages;
use catalog::{Catalog, Reader, Registry};
use config::settings::{LambdaSettings, WorkflowsSettings};
use metrics::Counter;
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure, FunctionId, Space};
use queue::Queue;
use serde_json::Value;
use store::{Error as StoreError, GroupCommit, Store};
use support::clock::now_ms;
use tokio::time::Instant;

use self::cache::Cache;
use self::failures::Failures;
use self::storage::Read;
use self::usage::Usage;
use crate::state::{Rules, execution_of_callback};
use crate::{Arns, CallbackAction, Checkpoint, Error, ErrorObject, Head, State, TransitionError};

mod cache;
mod checks;
mod deliver;
mod end;
mod failures;
#[cfg(feature = "test-util")]
mod fill;
mod hold;
mod index;
mod keys;
mod list;
mod maintenance;
mod reduce;
mod resume;
mod start;
mod storage;
#[cfg(test)]
mod tests;
mod unreadable;
mod usage;

pub use deliver::FunctionCaller;
pub use end::{EndHook, EndedWorkflow};
#[cfg(feature = "test-util")]
pub use fill::{FixtureSample, WorkflowFixture};
pub use hold::Membership;
pub use list::{Filter, Page};
pub use start::StartOptions;

/// The store prefix of all heads. A key continues with the space, a slash and the inverted ID in hexadecimal.
pub const HEADS_PREFIX: &str = keys::HEADS;

/// After a commit that took this long, the node may have been paused, and another may have taken over.
const PAUSE_SUSPECTED: Duration = Duration::from_secs(1);

/// What [`Workflows`] needs.
#[derive(Debug)]
pub struct Args {
    /// The settings of the section `workflows`.
    pub settings: WorkflowsSettings,
    /// The quota of all workflows, from [`WorkflowsSettings::bytes_max_for`].
    pub bytes_max: u64,
    /// The region and the account of ARNs.
    pub lambda: LambdaSettings,
    /// The `--name` of the node.
    pub node_name: Arc<str>,
    /// Stores the executions.
    pub store: Arc<dyn Store>,
    /// Queues work that is due.
    pub queue: Arc<dyn Queue>,
    /// The functions.
    pub registry: Reader<Registry>,
    /// Knows which features all nodes have.
    pub catalog: Catalog,
    /// Stores large history entries. If `None`, they go to the config store.
    pub packages: Option<Packages>,
    /// Whether only an execution's current invocation may write. Disabled only to test that the chaos checker detects
    /// the violation.
    pub is_fenced: bool,
}

/// Starts, runs and reads workflows.
#[derive(Debug)]
pub struct Workflows {
    args: Args,
    rules: Rules,
    arns: Arns,
    commits: GroupCommit,
    cache: Cache,
    checks: checks::CheckQueue,
    end_hook: OnceLock<Weak<dyn EndHook>>,
    usage: Usage,
    failures: Failures,
    results: ResultLog,
    unreadable: unreadable::Unreadable,
    checkpoints: Counter,
}

impl Workflows {
    /// Creates the service. Install the metrics recorder first.
    pub fn new(args: Args) -> Self {
        Self {
            rules: Rules::new(&args.settings, args.is_fenced),
            arns: Arns::new(&args.lambda),
            commits: GroupCommit::new(Arc::clone(&args.store)),
            cache: Cache::new(args.settings.cache_max.as_u64()),
            checks: checks::CheckQueue::new(),
            end_hook: OnceLock::new(),
            usage: Usage::new(args.bytes_max),
            failures: Failures::default(),
            results: ResultLog::default(),
            unreadable: unreadable::Unreadable::default(),
            checkpoints: metrics::counter!("hearth_workflow_checkpoints_total"),
            args,
        }
    }

    /// Writes ARNs, and executions in the form of AWS's API.
    pub fn arns(&self) -> &Arns {
        &self.arns
    }

    /// Returns the spaces that use more than `percent` of their share of `workflows.bytes_max`, unordered.
    pub fn spaces_above(&self, percent: u64) -> Vec<Space> {
        self.usage.spaces_above(percent)
    }

    /// Some of the workflows whose history this node has recently failed to read, since no live node has an archive of it.
    pub fn lacking_archives(&self) -> Vec<(Space, ExecutionId)> {
        self.unreadable.list()
    }

    /// The recent results of the workflows that this node has ended.
    pub fn results(&self) -> &ResultLog {
        &self.results
    }

    /// How many workflows of each function this node has ended as failed or timed out since the previous call.
    pub fn take_failures(&self) -> BTreeMap<FunctionKey, u64> {
        self.failures.take()
    }

    /// Stores a checkpoint and returns the response body. If `sender` is set, the execution must belong to that
    /// function.
    ///
    /// # Errors
    /// After [`Error::Refused`], nothing was stored. After any other error, the same request may be retried.
    pub async fn checkpoint(
        &self,
        (space, id): (&Space, ExecutionId),
        sender: Option<&FunctionId>,
        checkpoint: &Checkpoint,
    ) -> Result<Value, Error> {
        self.admit_progress(space, id).await?;
        let registry = self.registry()?;
        let began = Instant::now();
        let changed = self.change((space, id), Read::IfNeeded, |state, now_ms| {
            check_sender(&state.head, sender)?;
            let release = state.head.release_of_invocation().cloned();
            let resolve =
                |name: &str| start::resolve_call(&registry, space, release.as_ref(), name);
            let acknowledged = state.checkpoint(checkpoint, &resolve, self.rules, now_ms)?;
            Ok(state.acknowledgement(acknowledged))
        });
        let answer = changed.await.map_err(hide_absence)?;
        // Check the token again. The response lets the function start its next step, which a newer invocation may
        // already have run.
        if began.elapsed() > PAUSE_SUSPECTED && self.rules.is_fenced {
            let head = self.head(space, id).await.map_err(hide_absence)?;
            let token = head
                .invocation
                .map(|invocation| invocation.token(invocation.checkpoints));
            if token.as_deref() != answer["CheckpointToken"].as_str() {
                return Err(TransitionError::StaleToken.into());
            }
        }
        self.checkpoints.increment(1);
        Ok(answer)
    }

    /// Returns a page of operations to the invocation that holds `token`.
    ///
    /// # Errors
    /// [`TransitionError::StaleToken`], or a store error.
    pub async fn operations(
        &self,
        (space, id): (&Space, ExecutionId),
        (sender, token): (Option<&FunctionId>, &str),
        (from, len_max): (usize, usize),
    ) -> Result<Value, Error> {
        let page = self.read(space, id, |state| {
            check_sender(&state.head, sender)?;
            state.check_token(token)?;
            let trial = state.head.running_trial();
            let view = trial.and_then(|_| state.trial_view(now_ms()));
            Ok(view
                .as_ref()
                .unwrap_or(state)
                .operations_page(from, len_max))
        });
        page.await.map_err(hide_absence)?
    }

    /// Completes a callback of a space, or extends it.
    ///
    /// # Errors
    /// [`TransitionError::UnknownCallback`], [`TransitionError::CallbackEnded`], or a store error.
    pub async fn callback(
        &self,
        space: &Space,
        callback: &str,
        action: &CallbackAction,
    ) -> Result<(), Error> {
        let id = execution_of_callback(callback).ok_or(TransitionError::UnknownCallback)?;
        if *action != CallbackAction::Heartbeat {
            self.admit_progress(space, id).await?;
        }
        let changed = self.change((space, id), Read::First, |state, now_ms| {
            if state.head.is_reduced() {
                let why = "its execution has ended, and its details were removed";
                return Err(TransitionError::CallbackEnded(why));
            }
            state.callback(callback, action, now_ms)
        });
        changed.await.map_err(|error| match error {
            Error::NotFound(_) => TransitionError::UnknownCallback.into(),
            error => error,
        })
    }

    /// Stops an execution, and returns it; also if it was stopped before, or a part of its history is lost.
    ///
    /// # Errors
    /// [`Error::NotFound`], [`TransitionError::Ended`], or a store error.
    pub async fn stop(
        &self,
        space: &Space,
        id: ExecutionId,
        error: &ErrorObject,
    ) -> Result<Head, Error> {
        let changed = self.change((space, id), Read::First, |state, now_ms| {
            state.stop(error.clone(), now_ms)?;
            Ok(state.head.clone())
        });
        match changed.await {
            Err(Error::Failed(_) | Error::Store(StoreError::Damaged { .. })) => {}
            stopped => return stopped,
        }
        let (before, revision) = self.versioned_head(space, id).await?;
        let mut state = State::without_history(before.clone());
        let now_ms = now_ms();
        state.stop(error.clone(), now_ms)?;
        self.conclude(&mut state, &before, now_ms);
        self.write(&mut state, Some((&before, revision)), 1).await?;
        Ok(state.head)
    }

    /// Reads an execution with its history, and passes it to `view`.
    ///
    /// # Errors
    /// [`Error::NotFound`], or a store error.
    pub async fn read<T>(
        &self,
        space: &Space,
        id: ExecutionId,
        view: impl FnOnce(&State) -> T,
    ) -> Result<T, Error> {
        let slot = self.cache.slot(space, id);
        let mut cached = slot.loaded.lock().await;
        let loaded = self.load((space, id), cached.take()).await?;
        let viewed = view(&loaded.state);
        self.cache.keep(&mut cached, loaded);
        Ok(viewed)
    }

    fn registry(&self) -> Result<Arc<Registry>, Failure> {
        let registry = self.args.registry.get();
        registry.is_loaded.then_some(registry).ok_or_else(|| {
            let message = "this node has not loaded the functions yet";
            Failure::new(
                ErrorCode::StoreUnavailable,
                Component::Store,
                Effect::Refused,
                message,
            )
        })
    }
}

fn check_sender(head: &Head, sender: Option<&FunctionId>) -> Result<(), TransitionError> {
    match sender {
        Some(function_id) if *function_id != head.function_id => Err(TransitionError::StaleToken),
        _ => Ok(()),
    }
}

/// Reports a missing execution as a token error, so that a token reveals nothing about other executions.
fn hide_absence(error: Error) -> Error {
    match error {
        Error::NotFound(_) => TransitionError::StaleToken.into(),
        error => error,
    }
}

/// 128 random bits, as text.
fn new_secret() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}
