//! Chooses where an invocation runs: a pure function of what this node knows.

use protocol::{InstanceKey, NodeId};

/// What this node knows of itself, for one instance key.
#[derive(Debug, Clone, PartialEq)]
pub struct Local {
    /// Free slots.
    pub free_slots: u32,
    /// Instances up or starting.
    pub instances: u32,
    /// Whether one more invocation may wait here.
    pub may_wait: bool,
    /// Whether it could hold an instance.
    pub start_capacity: StartCapacity,
}

/// What this node knows of a peer, for one instance key.
#[derive(Debug, Clone, PartialEq)]
pub struct Remote {
    /// The peer.
    pub id: NodeId,
    /// Free slots it is thought to have.
    pub free_slots: u32,
    /// Instances it is thought to have.
    pub instances: u32,
    /// Whether all of them are frozen, so that a call has to thaw one.
    pub is_frozen: bool,
    /// Calls from this node in flight there.
    pub in_flight: u32,
    /// Whether it could hold an instance.
    pub start_capacity: StartCapacity,
}

/// Whether a node could hold one more instance.
#[derive(Debug, Clone, PartialEq)]
pub struct StartCapacity {
    /// It runs this type of function.
    pub can_run: bool,
    /// It has the image.
    pub has_image: bool,
    /// Memory and instance count leave room for one more.
    pub has_room: bool,
    /// Share of its memory that is reserved, 0 to 1.
    pub load: f64,
    /// Its rendezvous rank for the key: the node with the highest rank is the key's home.
    pub rank: u64,
}

/// The part of the input that is the same for all nodes.
#[derive(Debug, Clone, PartialEq)]
pub struct PickRequest {
    /// A peer forwarded it, so it is not forwarded again.
    pub is_forwarded: bool,
    /// It may start an instance or wait for one; a forwarded invocation without this takes a free slot or is refused.
    pub may_start: bool,
    /// Instances the function may have in all.
    pub instances_max: u32,
    /// The load up to which the cluster counts as lightly loaded.
    pub pack_until: f64,
    /// Two random numbers, for the power of two choices.
    pub dice: (u32, u32),
}

/// Where an invocation goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice {
    /// A free slot here.
    Local,
    /// A free slot of that peer.
    Peer(NodeId),
    /// The queue here, until a slot is free or an instance is ready.
    Wait,
    /// A start here.
    Cold,
    /// A start, or the queue, of that peer.
    ColdAt(NodeId),
    /// No node takes it.
    Shed(ShedReason),
}

/// Why no node takes an invocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShedReason {
    /// All instances of the function are busy and no more invocations may wait.
    FunctionBusy,
    /// No node has room for an instance.
    NoRoom,
    /// No node runs this type of function.
    NoSite,
}

/// Chooses where an invocation runs: a free slot here, else a free slot of a peer, else a start where it fits best, else a queue,
/// else no node.
pub fn pick(local: &Local, peers: &[Remote], request: &PickRequest) -> Choice {
    if local.free_slots > 0 {
        return Choice::Local;
    }
    if request.is_forwarded {
        return pick_forwarded(local, request);
    }
    if let Some(peer) = two_choices(peers, request.dice) {
        return Choice::Peer(peer.id.clone());
    }
    let instances = peers
        .iter()
        .map(|peer| peer.instances)
        .fold(local.instances, u32::saturating_add);
    if instances < request.instances_max
        && let Some(choice) = pick_site(local, peers, request)
    {
        return choice;
    }
    pick_queue(local, peers, instances, request)
}

fn pick_forwarded(local: &Local, request: &PickRequest) -> Choice {
    let fits = local.instances < request.instances_max
        && local.start_capacity.can_run
        && local.start_capacity.has_room;
    match (request.may_start, fits) {
        (true, true) if local.may_wait => Choice::Cold,
        (true, false) if local.may_wait && local.instances > 0 => Choice::Wait,
        (_, true) => Choice::Shed(ShedReason::FunctionBusy),
        (_, false) if local.instances > 0 => Choice::Shed(ShedReason::FunctionBusy),
        (_, false) if !local.start_capacity.can_run => Choice::Shed(ShedReason::NoSite),
        (_, false) => Choice::Shed(ShedReason::NoRoom),
    }
}

/// Draws two peers with free slots at random, and returns the one with more free slots or, if equal, with fewer calls in flight.
/// Peers with only frozen instances are drawn when no other has a free slot.
fn two_choices(peers: &[Remote], dice: (u32, u32)) -> Option<&Remote> {
    let mut free: Vec<&Remote> = peers.iter().filter(|peer| peer.free_slots > 0).collect();
    if free.iter().any(|peer| !peer.is_frozen) {
        free.retain(|peer| !peer.is_frozen);
    }
    let count = u32::try_from(free.len()).ok().filter(|count| *count > 0)?;
    let first = dice.0 % count;
    // The second draw is among the others, so that two peers are always compared where there are two.
    let second = if count > 1 {
        (first + 1 + dice.1 % (count - 1)) % count
    } else {
        first
    };
    let (first, second) = (free[first as usize], free[second as usize]);
    let better = |peer: &Remote| (peer.free_slots, std::cmp::Reverse(peer.in_flight));
    Some(if better(second) > better(first) {
        second
    } else {
        first
    })
}

/// The node for one more instance: the key's home while the cluster is lightly loaded, else the least loaded one. A node that
/// has the image goes before one that has to pull it.
fn pick_site(local: &Local, peers: &[Remote], request: &PickRequest) -> Option<Choice> {
    let fits = |start_capacity: &StartCapacity| start_capacity.can_run && start_capacity.has_room;
    let local_site = fits(&local.start_capacity).then_some((
        &local.start_capacity,
        local.may_wait,
        Choice::Cold,
    ));
    let peer_sites = peers
        .iter()
        .filter(|peer| fits(&peer.start_capacity))
        .map(|peer| (&peer.start_capacity, true, Choice::ColdAt(peer.id.clone())));
    let sites: Vec<_> = local_site
        .into_iter()
        .filter(|(_, may_wait, _)| *may_wait)
        .chain(peer_sites)
        .collect();
    let has_image = sites
        .iter()
        .any(|(start_capacity, ..)| start_capacity.has_image);
    let sites = sites
        .into_iter()
        .filter(|(start_capacity, ..)| start_capacity.has_image || !has_image);
    let is_light = |start_capacity: &StartCapacity| start_capacity.load < request.pack_until;
    sites
        .max_by(|(left, ..), (right, ..)| {
            let light = is_light(left).cmp(&is_light(right));
            let by_rank = left.rank.cmp(&right.rank);
            light.then_with(|| {
                if is_light(left) {
                    by_rank
                } else {
                    right.load.total_cmp(&left.load).then(by_rank)
                }
            })
        })
        .map(|(_, _, choice)| choice)
}

/// The queue of a node that has instances, or no node.
fn pick_queue(local: &Local, peers: &[Remote], instances: u32, request: &PickRequest) -> Choice {
    if local.instances > 0 && local.may_wait {
        return Choice::Wait;
    }
    let busiest = peers
        .iter()
        .filter(|peer| peer.instances > 0)
        .max_by_key(|peer| (peer.instances, peer.start_capacity.rank));
    if let Some(peer) = busiest {
        return Choice::ColdAt(peer.id.clone());
    }
    let can_run =
        local.start_capacity.can_run || peers.iter().any(|peer| peer.start_capacity.can_run);
    // The queue for the first instance is full.
    let is_queue_full =
        local.start_capacity.can_run && local.start_capacity.has_room && !local.may_wait;
    Choice::Shed(
        match (
            instances >= request.instances_max || instances > 0 || is_queue_full,
            can_run,
        ) {
            (true, _) => ShedReason::FunctionBusy,
            (false, true) => ShedReason::NoRoom,
            (false, false) => ShedReason::NoSite,
        },
    )
}

/// The rendezvous rank of a node for a key: all nodes compute the same one, and a node that leaves moves only its own keys.
pub fn rank(key: InstanceKey, node: &NodeId) -> u64 {
    let hash = InstanceKey::hash([key.as_bytes().as_slice(), node.as_str().as_bytes()]);
    let mut rank = [0; 8];
    rank.copy_from_slice(&hash.as_bytes()[..8]);
    u64::from_be_bytes(rank)
}

#[cfg(test)]
#[path = "pick_tests.rs"]
mod tests;
