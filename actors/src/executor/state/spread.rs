//! Rebalances instances between nodes: starts some for the calls of peers, and drains those that belong elsewhere.

use std::time::Duration;

use catalog::registry::RegisteredFunction;
use tokio::time::Instant;

use super::Turn;
use crate::instances::PoolKind;
use crate::instances::stop_reason::StopReason;
use crate::router::plan::Plan;

/// How long calls wait before a node starts more instances than its share in `scaling.max`. By then gossip has told it what the
/// other nodes started in the same burst.
const BEYOND_QUOTA_AFTER: Duration = Duration::from_millis(500);
/// The delay is longer on a saturated node, so that the other nodes can start their shares first.
const SATURATED_BEYOND_QUOTA_AFTER: Duration = Duration::from_secs(3);
/// How long a node that drained surplus instances leaves that part of `scaling.max` to other nodes.
const REBALANCE_COOLDOWN: Duration = Duration::from_secs(5);
/// Calls that wait again within this time count as having waited all along.
const SHORTAGE_GAP_MAX: Duration = Duration::from_secs(2);
/// How long each node has to start the instances missing from `scaling.min`, before the next node tries.
const MIN_TURN: Duration = Duration::from_secs(5);
/// How long instances that were started in place of another node's are exempt from rebalancing for `scaling.min`.
const SUBSTITUTE_GRACE: Duration = Duration::from_mins(10);
/// How many functions a node takes on for its peers at once, so that it can observe the added load before taking more.
pub(super) const HELPED_MAX: usize = 8;

/// The rebalancing state of one pool.
#[derive(Debug, Default)]
pub(super) struct Spread {
    /// Whether the last sweep found a surplus. A single observation may be due to stale gossip.
    had_surplus: bool,
    gave_up_at: Option<Instant>,
    /// The first and last time that calls waited for instances beyond this node's share.
    shortage: Option<(Instant, Instant)>,
    below_min_since: Option<Instant>,
    substituted_at: Option<Instant>,
    /// Instances to start for the calls of a peer, and why.
    for_peer: Option<(u32, &'static str)>,
    /// Instances that stay, however idle, until a leaving peer sends its calls here.
    kept_for_peer: u32,
}

impl Spread {
    /// Drains the instances that belong on other nodes, and notes how many to start for the calls of peers.
    pub(super) fn rebalance(
        &mut self,
        registered: &RegisteredFunction,
        kind: &PoolKind,
        adopting: u32,
        turn: &Turn<'_>,
    ) {
        let Turn { now, placement, .. } = *turn;
        let status = kind.status();
        self.kept_for_peer = 0;
        let pool = match kind {
            PoolKind::Pool(pool) if status.open > 0 => pool,
            // Runs finish before gossip reports them, so each node keeps to its share until calls wait.
            PoolKind::Runs(runs) if status.calls() > 0 => {
                let plan = placement.plan(registered, kind, adopting);
                let unused = match status.waiters {
                    0 => 0,
                    _ => registered
                        .function
                        .scaling()
                        .max
                        .saturating_sub(plan.on_peers),
                };
                return runs.set_max(plan.quota.max(unused).max(1));
            }
            _ => return,
        };
        pool.set_spread(placement.instances(registered.key) > 0);
        let plan = placement.plan(registered, kind, adopting);
        let surplus = if placement.is_drained() && status.waiters == 0 {
            Some((status.open, StopReason::NodeDrained))
        } else if !placement.allows(registered) {
            Some((status.open, StopReason::LabelMissing))
        } else if plan.is_in_way_of_min && !is_within(self.substituted_at, SUBSTITUTE_GRACE, now) {
            plan.surplus.or(Some((1, StopReason::MinSpreads)))
        } else {
            plan.surplus
        };
        self.for_peer = plan.for_peer;
        self.kept_for_peer = plan.kept_for_peer.min(status.open);
        // The forecast knows nothing of the peer's calls, and would stop these instances right after the handoff.
        pool.note_need(self.kept_for_peer);
        let was_found = std::mem::replace(&mut self.had_surplus, surplus.is_some());
        let Some((count, reason)) = surplus.filter(|_| was_found) else {
            return;
        };
        self.had_surplus = false;
        self.gave_up_at = Some(now);
        let mut instances = pool.instances();
        instances.retain(|instance| instance.is_open);
        instances.sort_by_key(|instance| (instance.busy, !instance.freeze.is_frozen()));
        for instance in instances.iter().take(count as usize) {
            pool.drain(&instance.id, reason);
        }
    }

    pub(super) fn kept_for_peer(&self) -> u32 {
        self.kept_for_peer
    }

    pub(super) fn request_for_peer(&mut self, starts: (u32, &'static str)) {
        self.for_peer = Some(starts);
    }

    pub(super) fn take_for_peer(&mut self) -> Option<(u32, &'static str)> {
        self.for_peer.take()
    }

    /// How many of the instances that waiting calls need may start now, beside `local` ones.
    pub(super) fn within_quota(
        &mut self,
        wanted: u32,
        local: u32,
        plan: &Plan,
        now: Instant,
    ) -> u32 {
        if is_within(self.gave_up_at, REBALANCE_COOLDOWN, now) {
            return wanted.min(u32::from(local == 0));
        }
        let allowed = plan.quota.max(1).saturating_sub(local);
        if wanted <= allowed {
            return wanted;
        }
        let lasting = (self.shortage).filter(|(_, last)| now < *last + SHORTAGE_GAP_MAX);
        let since = lasting.map_or(now, |(since, _)| since);
        self.shortage = Some((since, now));
        let delay = if plan.is_saturated {
            SATURATED_BEYOND_QUOTA_AFTER
        } else {
            BEYOND_QUOTA_AFTER
        };
        if now >= since + delay {
            wanted
        } else {
            allowed
        }
    }

    /// The instances to start for `scaling.min`: this node's share, and in its turn those that others fail to start.
    pub(super) fn for_min(&mut self, plan: &Plan, now: Instant) -> u32 {
        let Some((missing, earlier_nodes)) = plan.below_min else {
            self.below_min_since = None;
            return plan.for_min;
        };
        let since = *self.below_min_since.get_or_insert(now);
        if now < since + MIN_TURN * (earlier_nodes + 1) {
            return plan.for_min;
        }
        self.substituted_at = Some(now);
        missing.max(plan.for_min)
    }

    /// Resets the timer by which nodes take turns to start missing `scaling.min` instances.
    pub(super) fn restart_turns(&mut self) {
        self.below_min_since = None;
    }
}

fn is_within(since: Option<Instant>, time: Duration, now: Instant) -> bool {
    since.is_some_and(|since| now < since + time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_waits_that_go_on_get_instances_beyond_the_quota() {
        let mut spread = Spread::default();
        let now = Instant::now();
        let plan = Plan {
            quota: 2,
            ..Plan::default()
        };
        let mut allowed =
            |millis| spread.within_quota(5, 1, &plan, now + Duration::from_millis(millis));
        assert_eq!([0, 300, 600, 9000].map(&mut allowed), [1, 1, 5, 1]);
    }

    #[test]
    fn node_makes_up_for_missing_instances_in_its_turn() {
        let mut spread = Spread::default();
        let now = Instant::now();
        let plan = Plan {
            below_min: Some((2, 1)),
            ..Plan::default()
        };
        let started = [0, 1, 2].map(|turns| spread.for_min(&plan, now + MIN_TURN * turns));
        assert_eq!(started, [0, 0, 2]);
    }
}
