//! Waits for the pool of a function that was just registered or replaced.

use std::sync::atomic::Ordering;
use std::time::Duration;

use catalog::registry::RegisteredFunction;
use protocol::{Component, Deadline, ErrorCode};
use tokio::time::Instant;

use super::{Attempt, AttemptOutcome, Invoker, refusal, transient_failure};
use crate::instances::PoolKind;

/// How long an invocation waits for its function's pool, which the executor opens shortly after the registry has the function.
const POOL_OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// How much later than its peers a node usually sees a change, at most.
const CHANGE_SPREAD: Duration = Duration::from_millis(250);

impl Invoker {
    /// Waits for the function's open pool. A function that was just registered has no pool yet; a closed pool belongs to a record
    /// that is no longer current.
    pub(super) async fn open_pool(
        &self,
        registered: &RegisteredFunction,
        deadline: Deadline,
        attempt: &mut Attempt,
    ) -> Result<PoolKind, AttemptOutcome> {
        let open = || {
            let pools = self.parts.pools.load();
            pools
                .get(registered.key)
                .filter(|pool| !pool.is_closed())
                .cloned()
        };
        if let Some(pool) = open() {
            return Ok(pool);
        }
        let until = Instant::from_std(deadline.instant()).min(Instant::now() + POOL_OPEN_TIMEOUT);
        let mut pools = self.parts.pools.changes();
        let mut registry = self.parts.registry.changes();
        loop {
            if let Some(pool) = open() {
                return Ok(pool);
            }
            if !self.is_current(registered) {
                // These retries need no delay or limit, because each one uses a newer record.
                return Err(AttemptOutcome::Retry(transient_failure(
                    "the function changed while it was looked up",
                )));
            }
            let changed = async {
                tokio::select! {
                    changed = pools.changed() => changed,
                    changed = registry.changed() => changed,
                }
            };
            if !matches!(tokio::time::timeout_at(until, changed).await, Ok(Ok(()))) {
                break;
            }
        }
        if self.parts.is_draining.load(Ordering::Acquire) {
            return Err(AttemptOutcome::Failed(refusal(
                ErrorCode::Draining,
                Component::Gateway,
                "the node is draining",
            )));
        }
        attempt.local_failures += 1;
        Err(AttemptOutcome::Retry(transient_failure(
            "the function has no instances on this node yet",
        )))
    }

    /// Gives this node a moment to see a change that a peer has seen already. Otherwise it would start the old version again.
    pub(super) async fn wait_for_change(&self, registered: &RegisteredFunction) {
        let until = Instant::now() + CHANGE_SPREAD;
        let mut changes = self.parts.registry.changes();
        while self.is_current(registered)
            && matches!(
                tokio::time::timeout_at(until, changes.changed()).await,
                Ok(Ok(()))
            )
        {}
    }

    fn is_current(&self, registered: &RegisteredFunction) -> bool {
        let function = &registered.function;
        let registry = self.parts.registry.load();
        let newest = registry.at(&function.space, &function.function_id, function.version);
        newest.is_some_and(|newest| newest.key == registered.key)
    }
}
