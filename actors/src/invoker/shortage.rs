//! Says what was lacking when a call has waited for a slot in vain.

use catalog::registry::RegisteredFunction;
use protocol::{Component, ErrorCode};

use super::{Invoker, refusal};
use crate::instances::{PoolKind, WaitError};

impl Invoker {
    /// Explains why the function does not get more instances.
    pub(super) fn why_no_more_slots(&self, registered: &RegisteredFunction) -> String {
        let function = &registered.function;
        let limits = function.limits();
        let max = function.scaling().max;
        let pools = self.parts.pools.load();
        let status = (pools.get(registered.key).map(PoolKind::status)).unwrap_or_default();
        let on_peers = self.parts.routes.load().instances(registered.key);
        let budget = &self.parts.site_reader.budget;
        if status.starting > 0 {
            "instances are still starting".to_owned()
        } else if status.open.saturating_add(on_peers) >= max {
            let concurrency = limits.concurrency;
            format!(
                "all instances are busy (scaling.max is {max}, and limits.concurrency is {concurrency})"
            )
        } else if budget.has_room(registered.key, limits.memory_mb) {
            "all instances are busy, and no further one has started".to_owned()
        } else {
            "no further instance fits on the node (executor.memory_max and executor.instances_max)"
                .to_owned()
        }
    }

    /// Replaces a timeout with the missing capacity, if that is why the pool has no instance.
    pub(super) fn explain_timeout(
        &self,
        error: WaitError,
        registered: &RegisteredFunction,
    ) -> WaitError {
        let pools = self.parts.pools.load();
        let has_begun_nothing = match (pools.get(registered.key), &error) {
            (Some(PoolKind::Pool(pool)), WaitError::NotStarted) => pool.status().starting == 0,
            (Some(PoolKind::Runs(runs)), WaitError::TimedOut) => runs.running() == 0,
            _ => false,
        };
        let function = &registered.function;
        let memory_mb = function.limits().memory_mb;
        let budget = &self.parts.site_reader.budget;
        if !has_begun_nothing || budget.has_room(registered.key, memory_mb) {
            return error;
        }
        let max_mb = budget.memory_max_mb();
        let used_mb = budget.unavailable_to(registered.key).memory_mb;
        let shortage = match (used_mb + u64::from(memory_mb)).saturating_sub(max_mb) {
            0 => format!(
                "the node runs {} instances (executor.instances_max)",
                budget.instances_max()
            ),
            missing_mb => format!(
                "{missing_mb} MiB of memory is missing, because it needs {memory_mb} MiB and other instances have \
                 {used_mb} of the node's {max_mb} MiB (executor.memory_max)"
            ),
        };
        let message = format!(
            "an instance of function {} in space {} does not fit, and not enough could be evicted: {shortage}",
            function.function_id, function.space
        );
        let failure = refusal(ErrorCode::Overloaded, Component::Provider, message);
        WaitError::Failed(failure.retry_after_ms(1000))
    }
}
