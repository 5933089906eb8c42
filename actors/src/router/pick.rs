//! Chooses where an invocation runs: a pure function of what this node knows. See docs/adr/0002.

use protocol::NodeId;

use super::site::{Needs, Site, shares};

/// How many peers with free slots are compared. If every node chose the best of all peers, they would overload it.
const COMPARED_MAX: usize = 4;
/// A call is forwarded only to a peer that is less loaded by this factor, because a hop takes time and peer data is
/// stale.
pub(super) const MARGIN: f64 = 1.25;
/// A saturated node declines calls to a function that already has this many per CPU.
const CALLS_PER_PROCESSOR_MAX: f64 = 2.0;

/// What this node knows of itself, for one instance key.
#[derive(Debug, Clone, PartialEq)]
pub struct Local {
    pub site: Site,
    /// Whether one more invocation may wait here.
    pub may_wait: bool,
}

/// What this node knows of a peer, for one instance key.
#[derive(Debug, Clone, PartialEq)]
pub struct Remote {
    pub id: NodeId,
    /// The peer's estimated state.
    pub site: Site,
}

/// The part of the input that is the same for all nodes.
#[derive(Debug, Clone, PartialEq)]
pub struct PickRequest {
    /// Whether a peer forwarded the call, which must then not be forwarded again.
    pub is_forwarded: bool,
    /// Whether the call may start or wait for an instance. Otherwise a forwarded call is rejected unless a slot is
    /// free.
    pub may_start: bool,
    /// The function's requirements.
    pub needs: Needs,
    /// Whether the function's calls are so long that a network hop is negligible.
    pub is_hop_cheap: bool,
    /// The cluster is so large that gossip is slow, and all nodes would send their calls to one that was idle a while ago.
    pub is_gossip_slow: bool,
    /// How many overloaded peers have declined the call.
    pub declines: usize,
    /// A random number, which selects among the peers.
    pub dice: u32,
}

impl PickRequest {
    fn margin(&self) -> f64 {
        if self.is_hop_cheap { 1.0 } else { MARGIN }
    }
}

/// Where an invocation goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice {
    /// Use a free local slot.
    Local,
    /// Use a free slot on this peer.
    Peer(NodeId),
    /// Queue locally until a slot is free or an instance is ready.
    Wait,
    /// Start an instance locally.
    Cold,
    /// Start an instance or queue on this peer.
    ColdAt(NodeId),
    /// Reject the call.
    Shed(ShedReason),
}

/// Why no node accepts an invocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShedReason {
    /// All instances of the function are busy and no more invocations may wait.
    FunctionBusy,
    /// No node has capacity for an instance.
    NoRoom,
    /// No node runs this type of function, or has the labels of its `placement`.
    NoSite,
}

/// Chooses where an invocation runs: a free slot, else a start where it fits best, else a queue, else no node.
pub fn pick(local: &Local, peers: &[Remote], request: &PickRequest) -> Choice {
    let here = &local.site;
    if here.free_slots > 0 && (request.is_forwarded || !(here.is_saturated || here.is_outlier)) {
        return Choice::Local;
    }
    if request.is_forwarded {
        return pick_forwarded(local, request);
    }
    if let Some(choice) = pick_slot(here, peers, request, false) {
        return choice;
    }
    let nodes = Nodes::new(local, peers, request);
    (nodes.pick_slow_start())
        .or_else(|| nodes.pick_start())
        .or_else(|| pick_slot(here, peers, request, true))
        .or_else(|| nodes.pick_queue())
        .unwrap_or_else(|| Choice::Shed(nodes.shed_reason()))
}

/// Whether this node has more calls to a function than its CPUs can serve. As in the placement of starts, I/O-bound
/// calls count only through the instances that they occupy.
pub fn is_overloaded(here: &Site, needs: &Needs) -> bool {
    let occupied = needs.instances_for(here.busy);
    let needs_start =
        needs.instances_for(here.busy.saturating_add(1)) > occupied.max(here.present());
    let competes = here.busy > 1 && here.per_processor(here.busy) >= CALLS_PER_PROCESSOR_MAX;
    (needs_start && f64::from(occupied) * needs.cpus >= here.processors)
        || (here.is_saturated && competes)
}

fn pick_forwarded(local: &Local, request: &PickRequest) -> Choice {
    let here = &local.site;
    let fits = here.instances < request.needs.max && here.can_run && here.has_room;
    match (request.may_start, fits) {
        (true, true) if local.may_wait => Choice::Cold,
        (true, false) if local.may_wait && here.instances > 0 => Choice::Wait,
        (_, true) => Choice::Shed(ShedReason::FunctionBusy),
        (_, false) if here.instances > 0 => Choice::Shed(ShedReason::FunctionBusy),
        (_, false) if !here.can_run => Choice::Shed(ShedReason::NoSite),
        (_, false) => Choice::Shed(ShedReason::NoRoom),
    }
}

/// Picks a free slot on the node with the fewest calls per CPU. Peers with only frozen instances are used if no other
/// peer has a free slot.
fn pick_slot(
    here: &Site,
    peers: &[Remote],
    request: &PickRequest,
    with_outliers: bool,
) -> Option<Choice> {
    let is_free = |site: &Site| site.free_slots > 0 && (with_outliers || !site.is_outlier);
    let cost = |site: &Site| {
        let weight = if site.is_saturated { 2.0 } else { 1.0 };
        site.per_processor(site.busy.saturating_add(1)) * weight
    };
    let has_running = peers
        .iter()
        .any(|peer| is_free(&peer.site) && !peer.site.is_frozen);
    let free =
        (peers.iter()).filter(|peer| is_free(&peer.site) && !(has_running && peer.site.is_frozen));
    let count = free.clone().count();
    let compared = free.cycle().skip(request.dice as usize % count.max(1));
    let best = (compared.take(count.min(COMPARED_MAX)))
        .min_by(|first, second| cost(&first.site).total_cmp(&cost(&second.site)));
    match best {
        Some(peer) if !is_free(here) || cost(&peer.site) * request.margin() < cost(here) => {
            Some(Choice::Peer(peer.id.clone()))
        }
        _ => is_free(here).then_some(Choice::Local),
    }
}

/// This node, at index 0, and its peers.
struct Nodes<'a> {
    local: &'a Local,
    peers: &'a [Remote],
    request: &'a PickRequest,
    needs: &'a Needs,
    sites: Vec<Site>,
    /// Each node's share of `scaling.max`, as far as the instances on the other nodes leave room for it.
    quotas: Vec<u32>,
}

impl<'a> Nodes<'a> {
    fn new(local: &'a Local, peers: &'a [Remote], request: &'a PickRequest) -> Self {
        let needs = &request.needs;
        let sites = std::iter::once(local.site).chain(peers.iter().map(|peer| peer.site));
        let sites: Vec<_> = sites.collect();
        let staying = sites.iter().filter(|site| !site.is_leaving);
        let total = staying.map(Site::present).fold(0, u32::saturating_add);
        let room = needs.max.saturating_sub(total);
        let mut quotas = shares(needs.max, &sites, needs);
        for (quota, site) in quotas.iter_mut().zip(&sites) {
            *quota = site.present().saturating_add(room).min(*quota);
        }
        Self {
            quotas,
            local,
            peers,
            request,
            needs,
            sites,
        }
    }

    /// The nodes at which one more invocation may wait.
    fn open(&self) -> impl Iterator<Item = usize> {
        usize::from(!self.local.may_wait)..self.sites.len()
    }

    /// The instances that a node has, or will start for the calls that wait there.
    fn claimed(&self, at: usize) -> u32 {
        let site = &self.sites[at];
        let needed = self.needs.instances_for(site.busy);
        site.present().max(needed.min(self.quotas[at].max(1)))
    }

    fn slots(&self, at: usize) -> u32 {
        self.claimed(at).saturating_mul(self.needs.concurrency)
    }

    fn claimed_in_all(&self) -> u32 {
        let staying = (0..self.sites.len()).filter(|at| !self.sites[*at].is_leaving);
        staying.fold(0, |sum, at| sum.saturating_add(self.claimed(at)))
    }

    fn choice(&self, at: usize, here: Choice) -> Choice {
        match at.checked_sub(1) {
            Some(peer) => Choice::ColdAt(self.peers[peer].id.clone()),
            None => here,
        }
    }

    /// The queue of a node whose first instances are slow to start. That node knows how many the traffic needs, whereas
    /// each other node would start one more.
    fn pick_slow_start(&self) -> Option<Choice> {
        if self.request.declines > 0 || self.sites.iter().any(|site| site.instances > 0) {
            return None;
        }
        let starting = self.open().filter(|at| {
            let site = &self.sites[*at];
            let is_light = site.memory_load < self.needs.pack_until;
            site.is_start_slow && site.can_run && site.is_healthy() && is_light
        });
        let at =
            starting.min_by_key(|at| self.sites[*at].busy / self.sites[*at].starting.max(1))?;
        Some(self.choice(at, Choice::Wait))
    }

    /// A slot of an instance that is about to start, or the node for one more instance.
    fn pick_start(&self) -> Option<Choice> {
        let has_coming_slot = |at: &usize| {
            let site = &self.sites[*at];
            site.can_run && self.claimed(*at) > site.instances && site.busy < self.slots(*at)
        };
        // After a decline, the calls of other nodes have probably taken those slots.
        let coming = self
            .open()
            .filter(|at| self.request.declines == 0 && has_coming_slot(at));
        if let Some(at) = coming.max_by_key(|at| self.sites[*at].rank) {
            return Some(self.choice(at, Choice::Wait));
        }
        let claimed = self.claimed_in_all();
        if claimed >= self.needs.max {
            return None;
        }
        let fits = |at: &usize| self.sites[*at].can_run && self.sites[*at].has_room;
        let fitness = |at: usize| (at, self.fitness(at, claimed == 0));
        let mut fitting: Vec<_> = self.open().filter(fits).map(fitness).collect();
        let class = fitting.iter().map(|(_, fitness)| fitness.class).max()?;
        fitting.retain(|(_, fitness)| fitness.class == class);
        let place = self.request.dice as usize % self.places().clamp(1, fitting.len());
        let (_, (at, _), _) = fitting.select_nth_unstable_by(place, |(_, first), (_, second)| {
            (first.load.total_cmp(&second.load)).then(second.tie.cmp(&first.tie))
        });
        Some(self.choice(*at, Choice::Cold))
    }

    /// How many of the best nodes are candidates for a start. With slow gossip, this is the number of nodes with
    /// instances, and more after each decline, because the function must spread before gossip reports the load.
    fn places(&self) -> usize {
        if !self.request.is_gossip_slow {
            return 1;
        }
        let with_instances = (0..self.sites.len()).filter(|at| self.claimed(*at) > 0);
        with_instances.count() * (1 + 2 * self.request.declines)
    }

    /// Rates a node for a start. The first instance ignores requested CPUs, which change with each call, so that all
    /// nodes choose the same home.
    fn fitness(&self, at: usize, is_first: bool) -> Fitness {
        let site = &self.sites[at];
        let needs = self.needs;
        let asked = f64::from(needs.instances_for(site.busy)) * needs.cpus;
        let asked = asked.max(site.asked);
        let is_light = site.memory_load < needs.pack_until;
        let has_spare = is_light && (is_first || asked < site.processors);
        Fitness {
            class: [
                site.is_healthy() && !site.is_outlier,
                is_light,
                !site.is_saturated,
                has_spare,
                has_spare && site.has_image,
                is_light && self.claimed(at) < self.quotas[at],
            ],
            load: match (is_light, has_spare) {
                (false, _) => site.memory_load,
                (true, false) => (asked + needs.cpus) / site.processors,
                (true, true) => 0.0,
            },
            tie: (site.has_image, site.rank),
        }
    }

    /// The queue that is expected to be served first.
    fn pick_queue(&self) -> Option<Choice> {
        let is_last_resort = |at: &usize| self.sites[*at].is_leaving || self.sites[*at].is_outlier;
        let cost = |at: &usize| {
            let site = &self.sites[*at];
            let slots = f64::from(self.slots(*at));
            let capacity = if site.is_saturated {
                slots.min(site.processors)
            } else {
                slots
            };
            let margin = if *at == 0 { 1.0 } else { self.request.margin() };
            f64::from(site.busy.saturating_add(1)) / capacity * margin
        };
        let serves = |at: &usize| {
            let site = &self.sites[*at];
            site.instances > 0 || (site.can_run && self.claimed(*at) > 0)
        };
        let best = self.open().filter(serves).min_by(|first, second| {
            (is_last_resort(first).cmp(&is_last_resort(second)))
                .then(cost(first).total_cmp(&cost(second)))
        });
        best.map(|at| self.choice(at, Choice::Wait))
    }

    fn shed_reason(&self) -> ShedReason {
        let here = &self.local.site;
        // The queue for the first instance is full.
        let is_queue_full = here.can_run && here.has_room && !self.local.may_wait;
        let has_instances = self.sites.iter().any(|site| site.instances > 0);
        if has_instances || is_queue_full || self.claimed_in_all() >= self.needs.max {
            ShedReason::FunctionBusy
        } else if self.sites.iter().any(|site| site.can_run) {
            ShedReason::NoRoom
        } else {
            ShedReason::NoSite
        }
    }
}

/// How well a node suits one more instance.
struct Fitness {
    /// The criteria that the node meets, most important first.
    class: [bool; 6],
    load: f64,
    tie: (bool, u64),
}

#[cfg(test)]
#[path = "pick_tests.rs"]
mod tests;
