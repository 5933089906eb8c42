//! Routes a call to the node that stores its function's volumes, and holds it while the only instance is replaced. See
//! docs/adr/0085.

use std::sync::Arc;
use std::time::Duration;

use catalog::registry::{RegisteredFunction, Registry};
use protocol::invocation::RequestStream;
use protocol::{
    Component, Effect, ErrorCode, Failure, Function, Hop, Invocation, Volume, Workload,
};
use tokio::time::{Instant, sleep, timeout_at};

use super::wait::wait_deadline;
use super::{Attempt, AttemptOutcome, Invoker, micros, refusal};
use crate::instances::{PoolKind, WaitError};
use crate::volumes::VolumeHold;

/// How many times a call is rerouted while nodes disagree about the record, or the volume's node is paused or
/// restarting.
const LOOKUPS_MAX: u32 = 100;
const LOOKUP_PAUSE: Duration = Duration::from_millis(50);

impl Invoker {
    /// Makes one attempt, for a call that has entered the cluster here or was forwarded.
    pub(super) async fn route_to_volumes(
        &self,
        called: &RegisteredFunction,
        invocation: &mut Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        let is_forwarded = matches!(invocation.hop, Hop::Forwarded(_));
        if is_forwarded {
            attempt.is_from_release |=
                is_forwarded_by_release(&self.parts.registry.load(), &called.function, invocation);
        }
        attempt.routed();
        let mut last = outdated(&called.function);
        for _ in 0..LOOKUPS_MAX {
            let Some(target) = target_of(
                &self.parts.registry.load(),
                &called.function,
                attempt.is_from_release,
            ) else {
                break;
            };
            let outcome = match target.placed_volume() {
                Some(volume) if volume.node_id == self.parts.node_id => {
                    self.run_on_volumes(&target, volume, invocation, attempt)
                        .await
                }
                _ if is_forwarded => break,
                Some(volume) => {
                    self.forward_to_volumes(&target, volume, invocation, attempt)
                        .await
                }
                None if Workload::of(&target.function).is_pinned() => {
                    Err(unplaced(&target.function))
                }
                None => Ok(Box::pin(self.route_by_load(&target, invocation, attempt)).await),
            };
            match outcome {
                Ok(outcome) => return outcome,
                Err(failure) => last = failure,
            }
            sleep(LOOKUP_PAUSE).await;
        }
        AttemptOutcome::Failed(last)
    }

    /// Stops a function's instance on this node for a command, and waits until its volumes are free.
    pub(super) async fn hold_for_command(
        &self,
        function: &Function,
        until: Instant,
    ) -> Result<VolumeHold, Failure> {
        let hold = self.parts.volumes.hold(
            &function.space,
            &function.function_id,
            "a command is using its volumes",
        )?;
        match timeout_at(until, hold.stopped()).await {
            Ok(()) => Ok(hold),
            Err(_) => Err(stopped(
                function,
                "its instance has not freed its volumes in time",
            )),
        }
    }

    /// Checks that the volume's node is reachable and not drained.
    pub(super) fn check_volume_node(
        &self,
        function: &Function,
        volume: &Volume,
    ) -> Result<(), Failure> {
        let is_drained = if volume.node_id == self.parts.node_id {
            self.parts.site_reader.condition.is_drained()
        } else {
            let routes = self.parts.routes.load();
            let route = routes
                .peers
                .get(&volume.node_id)
                .filter(|route| !route.health.is_unreachable());
            route
                .ok_or_else(|| node_unavailable(function, volume, "does not answer"))?
                .state
                .drain
                .is_some()
        };
        if is_drained {
            return Err(node_unavailable(function, volume, "is drained"));
        }
        Ok(())
    }

    /// An error means that nothing ran, and that the call is routed again.
    async fn forward_to_volumes(
        &self,
        target: &RegisteredFunction,
        volume: &Volume,
        invocation: &Invocation,
        attempt: &mut Attempt,
    ) -> Result<AttemptOutcome, Failure> {
        let function = &target.function;
        if let Err(failure) = self.check_volume_node(function, volume) {
            let is_drained = self
                .parts
                .routes
                .load()
                .peers
                .get(&volume.node_id)
                .is_some_and(|route| route.state.drain.is_some());
            return if is_drained {
                Ok(AttemptOutcome::Failed(failure))
            } else {
                Err(failure)
            };
        }
        // The call must keep waiting on that peer, since no other node can serve it.
        attempt.returns.forbid();
        let failure = match self
            .forward(&volume.node_id, true, target, invocation, attempt)
            .await
        {
            AttemptOutcome::Retry(failure) if failure.effect == Effect::Refused => failure,
            AttemptOutcome::Retry(failure) => {
                attempt.local_failures += 1;
                return Ok(AttemptOutcome::Retry(failure));
            }
            outcome => return Ok(outcome),
        };
        let is_consumed = invocation
            .request_stream()
            .is_some_and(RequestStream::is_taken);
        let (failure, is_final) = match (failure.code, failure.component) {
            (ErrorCode::Unreachable, Component::Peer) => {
                (node_unavailable(function, volume, "does not answer"), false)
            }
            (ErrorCode::Draining, _) => (node_unavailable(function, volume, "is draining"), false),
            (ErrorCode::FunctionBusy, _) | (ErrorCode::Overloaded, Component::Provider) => {
                (failure, true)
            }
            _ => (failure, false),
        };
        if is_final || is_consumed {
            Ok(AttemptOutcome::Failed(failure))
        } else {
            Err(failure)
        }
    }

    /// An error means that nothing ran, and that the call is routed again.
    async fn run_on_volumes(
        &self,
        target: &Arc<RegisteredFunction>,
        volume: &Volume,
        invocation: &mut Invocation,
        attempt: &mut Attempt,
    ) -> Result<AttemptOutcome, Failure> {
        let function = &target.function;
        let begun = Instant::now();
        if let Err(failure) = self.check_volume_node(function, volume) {
            return Ok(AttemptOutcome::Failed(failure));
        }
        let until = wait_deadline(function, invocation);
        // No other node can serve the call.
        attempt.may_return = false;
        let pool = match self.open_pool(target, invocation.deadline, attempt).await {
            Ok(PoolKind::Pool(pool)) => pool,
            Ok(runs) => {
                return Ok(match self.hold_for_command(function, until).await {
                    Ok(_hold) => {
                        Box::pin(self.wait_and_run(&runs, target, invocation, attempt)).await
                    }
                    Err(failure) => AttemptOutcome::Failed(failure),
                });
            }
            Err(outcome) => return Ok(outcome),
        };
        let replaced = async {
            let mut changes = self.parts.registry.changes();
            let is_target = || {
                target_of(
                    &self.parts.registry.load(),
                    function,
                    attempt.is_from_release,
                )
                .is_some_and(|record| record.key == target.key)
            };
            while is_target() && changes.changed().await.is_ok() {}
        };
        let wait = async {
            tokio::select! {
                biased;
                waited = attempt.checkout(&pool, invocation, until) => waited,
                () = replaced => Err(WaitError::Closed),
            }
        };
        let waited = self.watch_caller(wait, target, invocation, attempt).await;
        let waited_us = micros(begun.elapsed());
        Ok(match waited {
            Ok(checkout) => {
                attempt.note_wait(&checkout, waited_us);
                self.run(checkout, target, invocation, attempt).await
            }
            Err(WaitError::Closed) => return Err(outdated(function)),
            Err(error) => match self.why_stopped(target) {
                Some(why) if error == WaitError::NotStarted => {
                    AttemptOutcome::Failed(stopped(function, why))
                }
                _ => self.on_wait_error(error, target, attempt, waited_us),
            },
        })
    }

    fn why_stopped(&self, target: &RegisteredFunction) -> Option<&'static str> {
        let registry = self.parts.registry.load();
        let function = &target.function;
        let active = registry.active_record(&function.space, &function.function_id);
        if active.is_some_and(|record| record.key != target.key) {
            return Some("a release is using its volumes");
        }
        self.parts.volumes.hold_reason(function)
    }
}

/// Infers whether a release made a forwarded call, since the peer protocol does not say. Peers forward all other calls to
/// the record in service.
fn is_forwarded_by_release(
    registry: &Registry,
    called: &Function,
    invocation: &Invocation,
) -> bool {
    let in_service = registry.in_service(&called.space, &called.function_id);
    // This node may not have seen the release begin.
    let application = registry.application_of(&called.space, &called.function_id);
    let last_known = application.map_or(0, |application| application.last_release);
    let chain = invocation.trace.chain.as_deref();
    let release = chain.and_then(|chain| chain.release.as_ref());
    in_service.is_none_or(|record| record.function.version != called.version)
        && release
            .is_some_and(|release| registry.is_checking(release) || release.number > last_known)
}

/// Selects the record to run. Only a release may call a version that is not in service.
fn target_of(
    registry: &Registry,
    called: &Function,
    is_from_release: bool,
) -> Option<Arc<RegisteredFunction>> {
    let space = &called.space;
    let id = &called.function_id;
    if is_from_release {
        registry.at(space, id, called.version).cloned()
    } else {
        registry.in_service(space, id).cloned()
    }
}

fn node_unavailable(function: &Function, volume: &Volume, state: &str) -> Failure {
    let id = &function.function_id;
    let space = &function.space;
    let name = &volume.name;
    let node = &volume.node_name;
    let message = format!(
        "function {id} in space {space} runs only on node {node}, which has its volume {name} and {state}"
    );
    refusal(ErrorCode::EngineUnavailable, Component::Provider, message).retry_after_ms(1000)
}

pub(super) fn unplaced(function: &Function) -> Failure {
    let id = &function.function_id;
    let space = &function.space;
    let message = format!(
        "the volumes of function {id} in space {space} are missing, or on several nodes: see `hearth volume list`"
    );
    refusal(ErrorCode::EngineUnavailable, Component::Provider, message).retry_after_ms(1000)
}

fn stopped(function: &Function, why: &str) -> Failure {
    let message = format!(
        "function {} in space {} cannot run now: {why}",
        function.function_id, function.space
    );
    refusal(ErrorCode::FunctionBusy, Component::Function, message).retry_after_ms(1000)
}

fn outdated(function: &Function) -> Failure {
    super::transient_failure(&format!(
        "function {} or its volumes changed while the call waited",
        function.function_id
    ))
}
