//! Decides which instances of a function this node should have, regardless of waiting calls. The decision is a pure
//! function.
//!
//! Each node decides for itself, but all follow the same rules and thus agree on which of them acts. See docs/adr/0002.

use std::cmp::Reverse;
use std::collections::HashMap;

use super::pick::MARGIN;
use super::site::{Needs, Site, preferred, shares};
use crate::instances::stop_reason::StopReason;

/// What this node should do about one instance key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Plan {
    /// Running and starting instances on peers that are not leaving.
    pub on_peers: u32,
    /// This node's share of `scaling.max`, which it may start without waiting for gossip.
    pub quota: u32,
    /// Whether this node is saturated, so that instances beyond its quota would hardly help.
    pub is_saturated: bool,
    /// Instances that stay for `scaling.min`.
    pub kept: u32,
    /// Instances that stay because a leaving peer counts them as its replacements.
    pub kept_for_peer: u32,
    /// Instances to start for `scaling.min`.
    pub for_min: u32,
    /// How far the cluster is below `scaling.min`, and how many nodes should try to fill the gap before this one.
    pub below_min: Option<(u32, u32)>,
    /// Whether one instance should stop, since `scaling.max` keeps another node from its share in `scaling.min`.
    pub is_in_way_of_min: bool,
    /// Instances to start for the calls of a peer, and why.
    pub for_peer: Option<(u32, &'static str)>,
    /// Instances to stop, even busy ones, and why.
    pub surplus: Option<(u32, StopReason)>,
    /// Why a start for a call happens here; `None` without peers.
    pub why_here: Option<&'static str>,
}

/// Plans for this node, which must be the first of the sites.
///
/// # Panics
/// Panics if `sites` is empty.
pub fn plan(sites: &[Site], needs: &Needs) -> Plan {
    let staying = sites.iter().filter(|site| !site.is_leaving);
    let total = sum(staying.map(Site::present));
    let cluster = Cluster {
        quotas: shares(needs.max, sites, needs),
        min_shares: min_shares(sites, needs.min),
        room: needs.max.saturating_sub(total),
        excess: total.saturating_sub(needs.max),
        sites,
        needs,
    };
    let here = &sites[0];
    let peers = &sites[1..];
    let staying = || peers.iter().filter(|site| !site.is_leaving);
    let ready_on_peers = sum(staying().map(|site| site.instances));
    let may_start = here.is_eligible() && here.has_room;
    Plan {
        on_peers: sum(staying().map(Site::present)),
        quota: cluster.quotas[0],
        is_saturated: here.is_saturated,
        kept: (cluster.min_shares[0]).max(needs.min.saturating_sub(ready_on_peers)),
        kept_for_peer: if peers.iter().any(is_handing_over) && !here.is_leaving {
            needed(sites, needs).saturating_sub(ready_on_peers)
        } else {
            0
        },
        for_min: cluster.for_min(),
        below_min: cluster.below_min(),
        is_in_way_of_min: cluster.is_in_way_of_min(),
        for_peer: may_start.then(|| cluster.for_peer()).flatten(),
        surplus: cluster.surplus().filter(|(count, _)| *count > 0),
        why_here: (!peers.is_empty()).then(|| cluster.why_here()),
    }
}

/// How far the peers have taken over a function from a leaving node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takeover {
    /// The peers have all the instances that the function needs.
    Complete,
    /// A peer is starting an instance.
    Starting,
    /// A peer could start an instance, but has not begun.
    Expected,
    /// No peer can start another instance.
    Impossible,
}

/// Determines how far the peers have taken over from this node, the first of the sites.
pub fn takeover(sites: &[Site], needs: &Needs) -> Takeover {
    let peers = || sites.iter().skip(1).filter(|site| !site.is_leaving);
    if missing_on_peers(sites, needs) == 0 {
        Takeover::Complete
    } else if peers().any(|site| site.starting > 0) {
        // The start may have taken the last of the peer's memory.
        Takeover::Starting
    } else if peers().any(|site| site.is_eligible() && site.has_room) {
        Takeover::Expected
    } else {
        Takeover::Impossible
    }
}

/// How many more instances must be ready on the peers before this node, the first of the sites, may stop its own.
pub(crate) fn missing_on_peers(sites: &[Site], needs: &Needs) -> u32 {
    let peers = sites.iter().skip(1).filter(|site| !site.is_leaving);
    needed(sites, needs).saturating_sub(sum(peers.map(|site| site.instances)))
}

/// How many instances the peers should have once they have replaced the `in_use` ones of this node, the first of the sites.
///
/// A node computes this once, before it announces that it is leaving. Later it could not tell the replacements from the
/// instances that the peers need for their own calls.
pub(crate) fn handoff_target(sites: &[Site], in_use: u32) -> u32 {
    // The peers are already starting replacements for a node that has a target.
    let peers = sites.iter().skip(1).filter(|site| site.handoff_target == 0);
    match in_use {
        0 => 0,
        _ => in_use.saturating_add(sum(peers.map(|site| site.instances))),
    }
}

/// The instances that the staying nodes need: for the current calls, for `scaling.min`, for the recent calls of leaving
/// nodes, and at least one.
fn needed(sites: &[Site], needs: &Needs) -> u32 {
    let calls = sum(sites.iter().map(|site| site.busy));
    let for_now = needs.instances_for(calls).max(needs.min).max(1);
    let leaving = sites.iter().filter(|site| is_handing_over(site));
    let targets = leaving.map(|site| site.handoff_target);
    targets.fold(for_now, u32::max).min(needs.max)
}

fn is_handing_over(site: &Site) -> bool {
    site.is_leaving && site.instances > 0
}

/// Spreads `scaling.min` evenly: by rank, and through all zones before a zone gets a second node.
fn min_shares(sites: &[Site], min: u32) -> Vec<u32> {
    let mut shares = vec![0; sites.len()];
    if min == 0 {
        return shares;
    }
    // If no node is eligible, fall back to full nodes, which can evict, and to unhealthy ones.
    let has_eligible = sites.iter().any(Site::is_eligible);
    let counts = |site: &Site| {
        if has_eligible {
            site.is_eligible()
        } else {
            site.can_run && !site.is_leaving
        }
    };
    let mut order: Vec<_> = (0..sites.len()).filter(|at| counts(&sites[*at])).collect();
    order.sort_unstable_by_key(|at| Reverse(sites[*at].rank));
    let mut zones: HashMap<u64, (usize, Vec<usize>)> = HashMap::new();
    for at in order {
        let position = zones.len();
        let zone = zones.entry(sites[at].zone);
        zone.or_insert_with(|| (position, Vec::new())).1.push(at);
    }
    let zone_count = zones.len();
    for (position, nodes) in zones.into_values() {
        let of_zone = even_share(min, zone_count, position);
        for (position, at) in nodes.iter().enumerate() {
            shares[*at] = even_share(of_zone, nodes.len(), position);
        }
    }
    shares
}

/// Divides `total` into `parts` and returns one of them. The first parts receive the remainder.
fn even_share(total: u32, parts: usize, position: usize) -> u32 {
    let parts = u32::try_from(parts).unwrap_or(u32::MAX);
    total / parts + u32::from(position < (total % parts) as usize)
}

fn sum(counts: impl Iterator<Item = u32>) -> u32 {
    counts.fold(0, u32::saturating_add)
}

struct Cluster<'a> {
    sites: &'a [Site],
    needs: &'a Needs,
    quotas: Vec<u32>,
    min_shares: Vec<u32>,
    /// How far the instances are below `scaling.max`, or above it.
    room: u32,
    excess: u32,
}

impl Cluster<'_> {
    fn staying(&self) -> impl Iterator<Item = (usize, &Site)> {
        (self.sites.iter().enumerate()).filter(|(_, site)| !site.is_leaving)
    }

    fn total(&self) -> u32 {
        (self.needs.max - self.room).saturating_add(self.excess)
    }

    /// How far a node is below its share of `scaling.min`. If its share is the whole minimum, instances on any node
    /// count, since moving them gains nothing.
    fn lacks(&self, at: usize) -> u32 {
        let present = if self.min_shares[at] == self.needs.min {
            self.total()
        } else {
            self.sites[at].present()
        };
        self.min_shares[at].saturating_sub(present)
    }

    /// Nodes that have instances come first: the function is known to start there.
    fn below_min(&self) -> Option<(u32, u32)> {
        let here = &self.sites[0];
        let missing = self.needs.min.saturating_sub(self.total());
        let order = |site: &Site| (site.instances > 0, site.rank);
        let earlier =
            || (self.sites.iter()).filter(|site| site.is_eligible() && order(site) > order(here));
        (missing > 0 && here.is_eligible()).then(|| (missing, sum(earlier().map(|_| 1))))
    }

    /// Higher-ranked nodes use the headroom below `scaling.max` first.
    fn for_min(&self) -> u32 {
        if self.min_shares[0] == 0 {
            return 0;
        }
        let earlier = (self.staying()).filter(|(_, site)| site.rank > self.sites[0].rank);
        let taken = sum(earlier.map(|(at, _)| self.lacks(at)));
        self.lacks(0).min(self.room.saturating_sub(taken))
    }

    fn for_peer(&self) -> Option<(u32, &'static str)> {
        let replacements = (self.replacements(), "a node with instances is leaving");
        let relief = (self.relief(), "another node is short of CPU for its calls");
        let wanted = [replacements, relief].into_iter();
        (wanted.map(|(count, reason)| (count.min(self.room), reason))).find(|(count, _)| *count > 0)
    }

    /// This node's share of the instances that must replace those on leaving nodes. It includes what the node starts for
    /// `scaling.min`, and the shares of all nodes add up to exactly what is missing.
    fn replacements(&self) -> u32 {
        if !self.sites.iter().any(is_handing_over) {
            return 0;
        }
        let needed = needed(self.sites, self.needs);
        let shares = shares(needed, self.sites, self.needs);
        let mut takers = preferred(self.sites, self.needs);
        takers.retain(|at| self.sites[*at].is_eligible() && self.sites[*at].has_room);
        let mut missing = needed.saturating_sub(self.total());
        let mut starts = vec![0; self.sites.len()];
        for &at in &takers {
            starts[at] = self.lacks(at).min(missing);
            missing -= starts[at];
        }
        for &at in &takers {
            let planned = self.sites[at].present().saturating_add(starts[at]);
            let more = shares[at].saturating_sub(planned).min(missing);
            starts[at] += more;
            missing -= more;
        }
        // The rest is the share of nodes that are full.
        starts[0]
            + if takers.first() == Some(&0) {
                missing
            } else {
                0
            }
    }

    /// The instances to start to offload a CPU-saturated peer. The headroom below `scaling.max` goes to `scaling.min`
    /// first, and then to higher-ranked nodes.
    fn relief(&self) -> u32 {
        let wishes = self.relief_wishes();
        let taken = self.staying().skip(1).map(|(at, site)| {
            let wish = u32::from(site.rank > self.sites[0].rank) * wishes[at];
            wish.max(self.lacks(at))
        });
        wishes[0].min(self.room.saturating_sub(sum(taken)))
    }

    /// How many instances each node would start to offload saturated peers.
    fn relief_wishes(&self) -> Vec<u32> {
        let mut wishes = vec![0; self.sites.len()];
        let competes =
            |site: &Site| site.busy > 1 || (site.busy == 1 && site.asked > self.needs.cpus);
        let sources = || (self.sites.iter()).filter(|site| site.is_saturated && competes(site));
        let loads = sources().map(|site| site.per_processor(site.busy));
        let Some(load) = loads.max_by(f64::total_cmp) else {
            return wishes;
        };
        let is_helping =
            |site: &Site| !site.is_saturated && (site.free_slots > 0 || site.starting > 0);
        // As many nodes join as are saturated, so that their number doubles.
        let mut joining = if self.staying().any(|(_, site)| is_helping(site)) {
            0
        } else {
            sources().count()
        };
        for at in preferred(self.sites, self.needs) {
            let site = &self.sites[at];
            if site.free_slots > 0 || site.starting > 0 || !site.has_room {
                continue;
            }
            if site.instances > 0 {
                let is_less_loaded =
                    site.per_processor(site.busy.saturating_add(1)) * MARGIN < load;
                let below_quota = self.quotas[at].saturating_sub(site.instances);
                wishes[at] = u32::from(is_less_loaded) * below_quota.min(site.instances);
            } else if joining > 0 && !site.is_saturated && site.asked < site.processors {
                (wishes[at], joining) = (1, joining - 1);
            }
        }
        wishes
    }

    /// Whether no instance may start before one stops, and earlier moves are complete.
    fn is_full(&self) -> bool {
        let is_moving = self.staying().any(|(_, site)| site.starting > 0);
        self.room == 0 && !self.sites[0].is_leaving && !is_moving
    }

    fn surplus(&self) -> Option<(u32, StopReason)> {
        let here = &self.sites[0];
        if !self.is_full() {
            return None;
        }
        let above_share = self.above(0, self.quotas[0]);
        if self.excess > 0 {
            let count = above_share.max(self.must_go_below_share().into());
            return Some((count.min(self.excess), StopReason::ClusterAboveMax));
        }
        let reason = StopReason::CpuShortage;
        let count_max = above_share.min(here.instances / 2);
        (here.is_saturated && here.busy > 0).then(|| (self.movable(count_max), reason))
    }

    /// Counts a node's instances above a share of `scaling.max`. A node keeps its share of `scaling.min`, and its last
    /// instance, which may be the only one that some node can reach.
    fn above(&self, at: usize, share: u32) -> u32 {
        let kept = share.max(self.min_shares[at]).max(1);
        self.sites[at].instances.saturating_sub(kept)
    }

    /// Whether this node must stop an instance within its share, because nodes without a share keep their last ones.
    fn must_go_below_share(&self) -> bool {
        let largest = (self.staying()).max_by_key(|(at, site)| (self.above(*at, 0), site.rank));
        self.above(0, 0) > 0
            && largest.is_some_and(|(at, _)| at == 0)
            && (self.staying()).all(|(at, _)| self.above(at, self.quotas[at]) == 0)
    }

    /// How many instances can move to other nodes without leaving them with more per CPU than this one.
    fn movable(&self, count_max: u32) -> u32 {
        let here = &self.sites[0];
        let is_taken = |count: &u32| {
            let level = here.per_processor(here.instances - count);
            let takers = self
                .staying()
                .skip(1)
                .filter(|(_, site)| site.has_room && (!site.is_saturated || site.instances > 0));
            let room = takers.map(|(at, site)| {
                let places = site.present().saturating_add(1)..=self.quotas[at];
                let fitting = places
                    .take(*count as usize)
                    .take_while(|instances| site.per_processor(*instances) <= level);
                sum(fitting.map(|_| 1))
            });
            sum(room) >= *count
        };
        (1..=count_max).take_while(is_taken).last().unwrap_or(0)
    }

    /// Whether this node must stop an instance for another node's `scaling.min`. The node furthest above its share
    /// does, once its calls fit on its other instances, so that none waits for the start.
    fn is_in_way_of_min(&self) -> bool {
        let beyond = |at: usize| self.sites[at].instances.saturating_sub(self.min_shares[at]);
        let largest = || {
            self.staying()
                .max_by_key(|(at, site)| (beyond(*at), site.rank))
        };
        let is_kept_waiting = |(at, site): (usize, &Site)| self.lacks(at) > 0 && site.has_room;
        let here = &self.sites[0];
        self.is_full()
            && beyond(0) > 0
            && self.needs.instances_for(here.busy) < here.instances
            && self.staying().any(is_kept_waiting)
            && largest().is_some_and(|(at, _)| at == 0)
    }

    fn why_here(&self) -> &'static str {
        let nodes = self
            .sites
            .iter()
            .enumerate()
            .filter(|(_, site)| site.can_run);
        match nodes.max_by_key(|(_, site)| site.rank) {
            None | Some((0, _)) => "this is the function's home node",
            Some((_, home)) if home.is_leaving => "the home node is leaving",
            Some((_, home)) if home.has_problem => "starts fail on the home node",
            Some((_, home)) if !home.has_room || home.memory_load >= self.needs.pack_until => {
                "the home node is short of memory"
            }
            Some((_, home)) if home.is_saturated => "the home node's CPUs are saturated",
            Some((_, home)) if self.sites[0].has_image && !home.has_image => {
                "the home node lacks the image"
            }
            Some(_) => "the home node's CPUs are taken by busy instances, or it rejected the call",
        }
    }
}

#[cfg(test)]
mod tests;
