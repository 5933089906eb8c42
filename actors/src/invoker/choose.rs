//! Builds the inputs of `pick` from the snapshots.

use catalog::registry::Registered;
use protocol::{Component, ErrorCode, Failure, Function};
use tokio::time::timeout_at;

use super::{Attempt, Invoker, refusal};
use crate::executor::{Kind, PoolKind};
use crate::router::PeerRoute;
use crate::router::pick::{
    Choice, Local, PickRequest, Remote, ShedReason, StartCapacity, pick, rank,
};

impl Invoker {
    /// Chooses where an invocation runs, leaving out the nodes that refused it.
    pub(super) fn choose(
        &self,
        registered: &Registered,
        pool: &PoolKind,
        attempt: &Attempt,
    ) -> Choice {
        let (mut local, mut peers, request) = self.view(registered, pool, attempt);
        // A rank costs a hash, and matters only where no slot is free.
        if peers.iter().all(|peer| peer.free_slots == 0) {
            self.add_ranks(registered, &mut local, &mut peers);
        }
        pick(&local, &peers, &request)
    }

    pub(super) fn add_ranks(
        &self,
        registered: &Registered,
        local: &mut Local,
        peers: &mut [Remote],
    ) {
        local.start_capacity.rank = rank(registered.key, &self.parts.node_id);
        for peer in peers {
            peer.start_capacity.rank = rank(registered.key, &peer.id);
        }
    }

    /// Chooses as [`Self::choose`] does. A node that has just started may not know its peers yet. If it cannot run the function
    /// itself, it waits for gossip to report a peer that can, instead of refusing the invocation.
    ///
    /// # Cancel safety
    /// Safe: dropping the future changes nothing.
    pub(super) async fn choose_after_joining(
        &self,
        registered: &Registered,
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

    /// The inputs of `pick`: this node, the peers and the request. [`Self::add_ranks`] completes them.
    pub(super) fn view(
        &self,
        registered: &Registered,
        pool: &PoolKind,
        attempt: &Attempt,
    ) -> (Local, Vec<Remote>, PickRequest) {
        let routes = self.parts.routes.load();
        let is_candidate = |route: &&std::sync::Arc<PeerRoute>| {
            route.is_usable() && !attempt.refused_by.contains(&route.peer.id)
        };
        let peers = match attempt.peer_refusals > self.parts.refusals_max {
            // Enough peers were tried; only this node is left.
            true => Vec::new(),
            false => routes
                .peers
                .values()
                .filter(is_candidate)
                .map(|route| {
                    let mut remote = remote(registered, route);
                    if attempt.without_slot.contains(&remote.id) {
                        remote.free_slots = 0;
                    }
                    remote
                })
                .collect(),
        };
        let request = PickRequest {
            is_forwarded: false,
            may_start: true,
            instances_max: registered.function.scaling().max,
            pack_until: self.parts.pack_until,
            dice: rand::random(),
        };
        (
            self.local(registered, pool, attempt.is_refused_here),
            peers,
            request,
        )
    }

    pub(super) fn local(
        &self,
        registered: &Registered,
        pool: &PoolKind,
        is_refused_here: bool,
    ) -> Local {
        let function = &registered.function;
        let kind = Kind::of(function);
        let used = self.parts.budget.used();
        let waiting = match pool {
            PoolKind::Pool(pool) => pool.may_wait(),
            PoolKind::Runs(runs) => runs.may_wait(),
        };
        let has_image = function.image_digest().is_none_or(|digest| {
            let launch = self.parts.launchers.get(kind);
            launch.is_some_and(|launch| launch.images().iter().any(|image| image == digest))
        });
        Local {
            free_slots: if is_refused_here {
                0
            } else {
                pool.free_slots()
            },
            instances: pool.instances(),
            may_wait: waiting && !is_refused_here,
            start_capacity: StartCapacity {
                can_run: self.parts.launchers.can_run(kind) && !is_refused_here,
                has_image,
                // Idle instances can be stopped to make room, so only the node's limits count here.
                has_room: self.parts.budget.could_fit(function.limits().memory_mb),
                load: ratio(used.memory_mb, self.parts.budget.memory_max_mb()),
                rank: 0,
            },
        }
    }
}

fn remote(registered: &Registered, route: &PeerRoute) -> Remote {
    let function: &Function = &registered.function;
    let load = &route.state.load;
    let (free_slots, instances) = route
        .slots(registered.key)
        .map_or((0, 0), |slots| slots.counts());
    Remote {
        id: route.peer.id.clone(),
        free_slots,
        instances,
        is_frozen: route.is_frozen(registered.key),
        in_flight: route.health.in_flight(),
        start_capacity: StartCapacity {
            can_run: route.can_run(function),
            has_image: route.has_image(function),
            has_room: load.memory_used_mb + u64::from(function.limits().memory_mb)
                <= load.memory_max_mb
                && load.instances < load.instances_max,
            load: ratio(load.memory_used_mb, load.memory_max_mb),
            rank: 0,
        },
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "the ratio is only compared, so its rounding does not matter"
)]
fn ratio(used: u64, max: u64) -> f64 {
    if max == 0 {
        1.0
    } else {
        used as f64 / max as f64
    }
}

/// The failure for an invocation that no node takes, although this node could start an instance. When starts fail here, it says
/// why.
pub(super) fn shed_at(why: ShedReason, registered: &Registered, pool: &PoolKind) -> Failure {
    let pool = pool.pool().filter(|_| why != ShedReason::NoSite);
    let failure = pool.and_then(|pool| pool.start_failure());
    failure.unwrap_or_else(|| shed(why, registered))
}

/// The failure for an invocation that no node takes.
pub(super) fn shed(why: ShedReason, registered: &Registered) -> Failure {
    let function = &registered.function;
    let (id, space) = (&function.function_id, &function.space);
    match why {
        ShedReason::FunctionBusy => {
            let max = function.scaling().max;
            let message = format!(
                "all instances of function {id} in space {space} are busy (scaling.max is {max}) and no more invocations may wait"
            );
            refusal(ErrorCode::FunctionBusy, Component::Function, message).retry_after_ms(1000)
        }
        ShedReason::NoRoom => {
            let memory_mb = function.limits().memory_mb;
            let message = format!(
                "no node has room for an instance of function {id} in space {space} ({memory_mb} MiB)"
            );
            refusal(ErrorCode::Overloaded, Component::Provider, message).retry_after_ms(1000)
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
