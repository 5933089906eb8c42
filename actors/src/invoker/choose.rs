//! Builds the inputs of `pick` from the snapshots.

use std::collections::BTreeMap;

use catalog::registry::RegisteredFunction;
use protocol::{Component, ErrorCode, Failure, Reason};
use tokio::time::timeout_at;

use super::wait::{busy, queue_full};
use super::{Attempt, Invoker, refusal};
use crate::instances::{Kind, PoolKind};
use crate::router::pick::{Choice, Local, PickRequest, Remote, ShedReason, pick};
use crate::router::site::Site;
use crate::router::site_reader::{complete, slots_of};

/// How much information about the nodes is collected for `pick`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    /// Only peers with free slots, and none of the data for placing a start, since each rank costs a hash.
    FreeSlots,
    All,
}

impl Invoker {
    /// Chooses where an invocation runs, excluding the nodes that rejected it.
    pub(super) fn choose(
        &self,
        registered: &RegisteredFunction,
        pool: &PoolKind,
        attempt: &Attempt,
    ) -> Choice {
        let (local, peers, request) = self.view(registered, pool, attempt, Detail::FreeSlots);
        let is_free = |site: &Site| site.free_slots > 0 && !site.is_outlier;
        if is_free(&local.site) || peers.iter().any(|peer| is_free(&peer.site)) {
            return pick(&local, &peers, &request);
        }
        let (local, peers, request) = self.view(registered, pool, attempt, Detail::All);
        self.pick_with_eviction(registered, &local, &peers, &request)
    }

    /// Like [`pick`], but tries a full peer rather than reject the call. Gossip does not say how much of a peer's memory
    /// belongs to idle instances, which it can evict.
    pub(super) fn pick_with_eviction(
        &self,
        registered: &RegisteredFunction,
        local: &Local,
        peers: &[Remote],
        request: &PickRequest,
    ) -> Choice {
        let choice = pick(local, peers, request);
        if choice != Choice::Shed(ShedReason::NoRoom) {
            return choice;
        }
        let routes = self.parts.routes.load();
        let memory_mb = u64::from(registered.function.limits().memory_mb);
        let mut peers = peers.to_vec();
        for peer in &mut peers {
            let route = routes.peers.get(&peer.id);
            peer.site.has_room =
                route.is_some_and(|route| memory_mb <= route.state.load.memory_max_mb);
        }
        pick(local, &peers, request)
    }

    /// Chooses as [`Self::choose`] does. A node that has just started may not know its peers yet. If it cannot run the function
    /// itself, it waits for gossip to report a peer that can, instead of refusing the invocation.
    ///
    /// # Cancel safety
    /// Safe: dropping the future changes nothing.
    pub(super) async fn choose_after_joining(
        &self,
        registered: &RegisteredFunction,
        pool: &PoolKind,
        attempt: &Attempt,
    ) -> Choice {
        // As with every other wait, the function's whole time limit remains afterwards.
        let wait_max = attempt.begun + self.parts.start_timeout;
        let until = self.parts.joined_by.map(|time| time.min(wait_max));
        // A node that has joined already does not wait, so it needs no subscription to changes.
        let Some(until) = until.filter(|until| attempt.begun < *until) else {
            return self.choose(registered, pool, attempt);
        };
        let mut changes = self.parts.routes.changes();
        loop {
            let choice = self.choose(registered, pool, attempt);
            if choice != Choice::Shed(ShedReason::NoSite)
                || !matches!(timeout_at(until, changes.changed()).await, Ok(Ok(())))
            {
                return choice;
            }
        }
    }

    /// The failure for an invocation that entered the cluster here and that no node accepts.
    pub(super) fn shed_here(
        &self,
        why: ShedReason,
        registered: &RegisteredFunction,
        pool: &PoolKind,
    ) -> Failure {
        if why == ShedReason::NoSite && self.parts.site_reader.condition.is_drained() {
            let message = "the node is drained, and no other reachable node can run the function";
            return refusal(ErrorCode::Draining, Component::Gateway, message).retry_after_ms(1000);
        }
        shed_at(why, registered, pool)
    }

    /// The inputs of `pick`: this node, the peers and the request.
    pub(super) fn view(
        &self,
        registered: &RegisteredFunction,
        pool: &PoolKind,
        attempt: &Attempt,
        detail: Detail,
    ) -> (Local, Vec<Remote>, PickRequest) {
        let site_reader = &self.parts.site_reader;
        let routes = self.parts.routes.load();
        let needs = site_reader.needs(&registered.function);
        let mut local = Local {
            site: site_reader.slots_here(pool),
            may_wait: false,
        };
        if detail == Detail::All {
            local.site = site_reader.complete_here(local.site, registered);
            local.may_wait = pool.may_wait() && !site_reader.condition.is_drained();
        }
        // After enough peers were tried, only this node is left. If that cannot run the function, and free slots were only taken
        // by other calls, a peer's queue is the last try.
        let is_last_try = attempt.peer_refusals == self.parts.refusals_max + 1
            && detail == Detail::All
            && !local.site.can_run
            && !attempt.without_slot.is_empty();
        let may_forward = attempt.peer_refusals <= self.parts.refusals_max || is_last_try;
        let peers = (routes.peers.values().filter(|_| may_forward)).filter_map(|route| {
            let id = &route.peer.id;
            let mut site = slots_of(route, registered, &needs, local.site.processors);
            if is_last_try || attempt.without_slot.contains(id) {
                site.free_slots = 0;
            }
            site.is_outlier |= attempt.declined_by.contains(id);
            let site = match detail {
                Detail::FreeSlots if site.free_slots == 0 => return None,
                Detail::FreeSlots => site,
                Detail::All => complete(site, route, registered),
            };
            let is_candidate = route.is_usable()
                && route.state.drain.is_none()
                && !attempt.refused_by.contains(id);
            is_candidate.then(|| Remote {
                id: id.clone(),
                site,
            })
        });
        let mut peers: Vec<_> = peers.collect();
        if detail == Detail::All {
            narrow(&mut local, &mut peers, attempt);
        }
        if attempt.is_refused_here {
            (local.site.free_slots, local.site.can_run, local.may_wait) = (0, false, false);
        }
        let request = PickRequest {
            is_forwarded: false,
            may_start: true,
            needs,
            is_hop_cheap: pool
                .pool()
                .is_some_and(|pool| pool.stats().are_calls_long()),
            is_gossip_slow: routes.is_gossip_slow(),
            declines: attempt.declined_by.len(),
            dice: rand::random(),
        };
        (local, peers, request)
    }
}

/// Excludes nodes on which a start would not help: those that earlier attempts rule out, and leaving nodes that are replaced.
fn narrow(local: &mut Local, peers: &mut [Remote], attempt: &Attempt) {
    let runs_here = local.site.instances > 0 && local.may_wait && !attempt.is_refused_here;
    let needs_instance = attempt.returns.has_returned()
        && (runs_here || peers.iter().any(|peer| peer.site.instances > 0));
    let serves = |site: &Site| !site.is_leaving && site.instances > 0;
    let is_replaced = serves(&local.site) || peers.iter().any(|peer| serves(&peer.site));
    let peers = peers.iter_mut().map(|peer| &mut peer.site);
    for site in peers.chain([&mut local.site]) {
        site.can_run &= site.has_image || !attempt.needs_image;
        site.can_run &= site.instances > 0 || !needs_instance;
        site.can_run &= !(site.is_leaving && is_replaced);
    }
}

/// Like [`shed`], but prefers the local pool's start failure, and then the limit of its queue.
pub(super) fn shed_at(
    why: ShedReason,
    registered: &RegisteredFunction,
    pool: &PoolKind,
) -> Failure {
    let startable = pool.pool().filter(|_| why != ShedReason::NoSite);
    let limit = (pool.reached_limit()).filter(|_| why == ShedReason::FunctionBusy);
    (startable.and_then(|pool| pool.start_failure()))
        .or_else(|| limit.map(|limit| queue_full(limit, &registered.function)))
        .unwrap_or_else(|| shed(why, registered))
}

/// The failure for an invocation that no node accepts.
pub(super) fn shed(why: ShedReason, registered: &RegisteredFunction) -> Failure {
    let function = &registered.function;
    let id = &function.function_id;
    let space = &function.space;
    match why {
        ShedReason::FunctionBusy => busy(format!(
            "function {id} in space {space} has no free slot on the nodes that could be reached"
        )),
        ShedReason::NoRoom => {
            let memory_mb = function.limits().memory_mb;
            let message = format!(
                "no node has capacity for an instance of function {id} in space {space} ({memory_mb} MiB)"
            );
            refusal(ErrorCode::Overloaded, Component::Provider, message).retry_after_ms(1000)
        }
        ShedReason::NoSite if !function.may_run_on(&BTreeMap::new()) => {
            let labels: Vec<_> = (function.placement.iter())
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            let labels = labels.join(", ");
            let message = format!(
                "no reachable node that runs this type of function has the labels in the placement of function {id} in space {space} ({labels}): see node.labels"
            );
            let is_process = matches!(Kind::of(function), Kind::Process);
            refusal(ErrorCode::EngineUnavailable, Component::Provider, message)
                .with_reason(is_process.then_some(Reason::ProcessesDisabled))
                .retry_after_ms(1000)
        }
        ShedReason::NoSite => {
            let message = match Kind::of(function) {
                Kind::Container => {
                    "no reachable node has a container engine or the native runtime: start Docker or Podman, or see \"containers run in\" in a node's log"
                }
                Kind::Process => {
                    "no reachable node may run functions of type process (--allow-process)"
                }
            };
            refusal(ErrorCode::EngineUnavailable, Component::Provider, message).retry_after_ms(1000)
        }
    }
}
