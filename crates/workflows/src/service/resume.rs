//! Resumes failed workflows with the workflows that they have called, and moves workflows to the live code.

use std::time::Duration;

use protocol::workflow::Resume;
use protocol::{ExecutionId, Space};
use support::Backoff;
use tokio::time::Instant;

use super::start::resolve_call;
use super::storage::Read;
use super::{EndedWorkflow, Membership, Workflows};
use crate::head::Caller;
use crate::resumption::{Code, Resumption};
use crate::{Error, ErrorObject, Head, Outcome, Status, TransitionError};

/// How long a request waits for the trial of a move, which goes on without it.
const TRIAL_WAIT: Duration = Duration::from_secs(20);
const TRIAL_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(10), Duration::from_secs(1));

/// How long a request waits for a trial that has not had its turn in a group.
const TURN_WAIT: Duration = Duration::from_secs(1);

/// Maximum called workflows that a request validates. The rest are validated when their calls resume.
const CALLED_CHECKED_MAX: usize = 1000;

impl Workflows {
    /// Resumes a failed or timed-out workflow, or moves a workflow to the live code. It is still moving if the trial takes long.
    ///
    /// # Errors
    /// [`TransitionError::NotResumable`] and [`TransitionError::Ended`] leave it as it was; [`Error::NotFound`], [`Error::Full`], or a store error.
    pub async fn resume(
        &self,
        space: &Space,
        id: ExecutionId,
        options: Resume,
    ) -> Result<Head, Error> {
        let head = self.request_resume(space, id, options, None).await?;
        self.await_trial(head).await
    }

    /// Like [`Workflows::resume`], but does not wait for a trial. With a membership, a failed workflow is held until
    /// [`Workflows::lift_hold`].
    ///
    /// # Errors
    /// As [`Workflows::resume`].
    pub async fn request_resume(
        &self,
        space: &Space,
        id: ExecutionId,
        options: Resume,
        membership: Option<Membership>,
    ) -> Result<Head, Error> {
        self.usage.admit_progress(space)?;
        let (resumption, called) = Box::pin(self.prepare_resumption((space, id), options)).await?;
        Box::pin(self.check_called(space, called, options)).await?;
        Box::pin(self.store_resumption((space, id), &resumption, membership)).await
    }

    /// Waits for a while for the trial that [`Workflows::request_resume`] asked for, if any.
    ///
    /// # Errors
    /// [`TransitionError::NotResumable`] if the trial was rejected, or a store error.
    pub async fn await_trial(&self, mut head: Head) -> Result<Head, Error> {
        let is_paused = self.registry()?.is_paused(&head.space, &head.function_id);
        let began = Instant::now();
        let wait_max = |head: &Head| head.held_at_ms().map_or(TRIAL_WAIT, |_| TURN_WAIT);
        let mut backoff = TRIAL_BACKOFF;
        while head.is_moving() && !is_paused && began.elapsed() < wait_max(&head) {
            backoff.sleep().await;
            head = self.head(&head.space, head.id).await?;
        }
        match head.trial_error.take() {
            Some(why) => Err(TransitionError::NotResumable(why).into()),
            None => Ok(head),
        }
    }

    /// Reattaches a resumed workflow to the execution that it called, and resumes that execution if it had failed.
    pub(super) async fn rejoin_call(
        &self,
        (space, id): (&Space, ExecutionId),
        caller: Caller,
    ) -> Result<(), Error> {
        let last = self.read(space, caller.id, |state| state.last_resumption());
        let Some((resumed_at_ms, options)) = last.await? else {
            return Ok(());
        };
        let head = match self.head(space, id).await {
            Err(Error::NotFound(_)) => {
                let failed = self.change((space, caller.id), Read::First, |state, now_ms| {
                    state.fail_removed_call(caller.operation, id, now_ms);
                    Ok(())
                });
                return failed.await;
            }
            found => found?,
        };
        if is_failed_workflow(&head) && head.ended_at_ms <= Some(resumed_at_ms) {
            let resumed = Box::pin(async {
                let (resumption, _) = self.prepare_resumption((space, id), options).await?;
                self.store_resumption((space, id), &resumption, None).await
            });
            match resumed.await {
                // After a refusal, the call fails as before.
                Ok(_) | Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let ended = self.change((space, id), Read::First, |state, _| {
            if state.head.status != Status::Running && !state.head.is_moving() {
                return Ok(Some((state.head.clone(), state.outcome().clone())));
            }
            state.head.caller = Some(caller);
            Ok(None)
        });
        let Some(mut called) = ended.await? else {
            return Ok(());
        };
        if called.0.lacks_result() {
            let why = Error::ResultRemoved(id).to_string();
            called.0.status = Status::Failed;
            called.1 = Outcome::error(ErrorObject::new("Execution.ResultRemoved", why));
        }
        let completed = self.change((space, caller.id), Read::First, |state, now_ms| {
            state.complete_call(caller.operation, &called, now_ms);
            Ok(())
        });
        completed.await
    }

    /// Checks a resumption, and returns it with the failed workflows that would be resumed for its calls.
    async fn prepare_resumption(
        &self,
        (space, id): (&Space, ExecutionId),
        options: Resume,
    ) -> Result<(Resumption, Vec<ExecutionId>), Error> {
        // While its function is paused, no delivery records its timeout or runs its end hook.
        let advanced = self.change((space, id), Read::First, |state, _| Ok(state.head.clone()));
        let head = advanced.await?;
        if let Some(ended) = self.read(space, id, EndedWorkflow::pending).await? {
            Box::pin(self.run_end_hook(ended)).await?;
        }
        if matches!(head.status, Status::Succeeded | Status::Stopped) {
            return Err(TransitionError::Ended(head.status).into());
        }
        let mut resumption = Resumption {
            force: options.force,
            code: self.code_for(&head, options)?,
            lost_calls: Vec::new(),
        };
        let calls = self.read(space, id, |state| state.calls_to_resume(&resumption));
        let calls = calls.await?;
        let mut failed = Vec::new();
        for (position, called) in calls {
            match self.head(space, called).await {
                Ok(head) if head.status != Status::Stopped => {
                    failed.extend(is_failed_workflow(&head).then_some(called));
                }
                Ok(_) | Err(Error::NotFound(_)) => resumption.lost_calls.push(position),
                Err(error) => return Err(error),
            }
        }
        let checked = self.read(space, id, |state| {
            state.check_resumption(&resumption, self.rules)
        });
        checked.await??;
        Ok((resumption, failed))
    }

    /// Refuses a resumption that a called workflow would refuse.
    pub(super) async fn check_called(
        &self,
        space: &Space,
        mut called: Vec<ExecutionId>,
        options: Resume,
    ) -> Result<(), Error> {
        for _ in 0..CALLED_CHECKED_MAX {
            let Some(id) = called.pop() else { break };
            match self.prepare_resumption((space, id), options).await {
                Ok((_, further)) => called.extend(further),
                Err(Error::Refused(TransitionError::NotResumable(why))) => {
                    // Somebody may have resumed it since its caller was read.
                    let head = self.head(space, id).await?;
                    if !is_failed_workflow(&head) || head.is_moving() {
                        continue;
                    }
                    let why = format!("in the called workflow {id}, {why}");
                    return Err(TransitionError::NotResumable(why).into());
                }
                // It was resumed meanwhile, and has finished.
                Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn store_resumption(
        &self,
        key: (&Space, ExecutionId),
        resumption: &Resumption,
        membership: Option<Membership>,
    ) -> Result<Head, Error> {
        let (member_key, joining) = membership.map(|new| (new.key, new.transaction)).unzip();
        let joining = joining.unwrap_or_default();
        let stored = self.change_with(key, Read::IfNeeded, joining, |state, now_ms| {
            let had_ended = state.head.is_settled();
            state.resume(resumption, self.rules, now_ms)?;
            if let Some(member_key) = member_key.as_deref().filter(|_| had_ended) {
                state.head.hold(member_key, now_ms);
            }
            Ok(state.head.clone())
        });
        stored.await
    }

    /// Returns the live code for a move. For a plain resume, checks that the original code still exists and returns
    /// `None`.
    fn code_for(&self, head: &Head, options: Resume) -> Result<Option<Code>, Error> {
        let registry = self.registry()?;
        let space = &head.space;
        let id = &head.function_id;
        if !options.latest {
            let own = registry.at(space, id, head.version);
            if head.durable.is_none()
                || own.is_some_and(|registered| registered.function.is_durable())
            {
                return Ok(None);
            }
            let why = format!(
                "the code of {id} that it ran is gone: latest (--latest) moves it to the live code"
            );
            return Err(TransitionError::NotResumable(why).into());
        }
        let live = resolve_call(&registry, space, None, id.as_str());
        let live = live.map_err(TransitionError::NotResumable)?;
        let durable = live.durable.ok_or_else(|| {
            TransitionError::NotResumable(format!("function {id} is not durable"))
        })?;
        Ok(Some(Code {
            version: live.version,
            release: registry.release_running(space, id, live.version, None),
            durable,
        }))
    }
}

fn is_failed_workflow(head: &Head) -> bool {
    head.status.is_failure() && head.durable.is_some()
}
