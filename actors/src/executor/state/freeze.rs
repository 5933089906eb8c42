//! Decides which instances are frozen, and which are thawed without a call.

use std::time::Duration;

use tokio::time::Instant;

use super::{Action, PoolTable};
use crate::instances::Kind;
use crate::instances::pool::{Checkout, Transition};
use crate::instances::stop_reason::StopReason;

/// Limits freezes and thaws per sweep, because starts queue behind them in a container engine.
const TASKS_MAX: usize = 64;

/// Work for a provider's freezer.
#[derive(Debug)]
pub(in crate::executor) enum FreezerTask {
    Freeze(Transition),
    /// Includes the reason for which the instance would stop.
    Sleep(Transition, StopReason),
    Reclaim(Transition),
    /// Includes the reason for the scaling history.
    Thaw(Checkout, &'static str),
}

/// Freezes instances that have been idle for `executor.freeze_after`, and thaws those that should run.
pub(super) fn freeze_idle(
    pools: &PoolTable,
    idle_min: Duration,
    now: Instant,
    is_available: impl Fn(Kind) -> bool,
) -> Vec<Action> {
    let mut actions = Vec::new();
    let mut frozen = 0;
    for (_, entry) in pools.active() {
        let Some(pool) = entry.pool() else {
            continue;
        };
        let status = pool.status();
        frozen += status.frozen;
        let kind = Kind::of(entry.function());
        if status.open == 0 || !is_available(kind) {
            continue;
        }
        let action = |task| Action::Freezer { kind, task };
        let freezes = entry.function().scaling().freeze;
        while actions.len() < TASKS_MAX
            && let Some((checkout, reason)) = pool.take_to_thaw(freezes)
        {
            actions.push(action(FreezerTask::Thaw(checkout, reason)));
        }
        if freezes {
            let due = pool.begin_freezes(idle_min, TASKS_MAX - actions.len(), now);
            actions.extend(due.into_iter().map(FreezerTask::Freeze).map(action));
        }
    }
    metrics::gauge!("hearth_instances_frozen").set(frozen);
    actions
}
