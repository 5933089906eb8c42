//! Describes a node as a candidate for a function's instances, and divides instances among nodes.

use std::cmp::Reverse;

use protocol::{Function, InstanceKey, NodeId};

/// What is known of a node, for one instance key.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Site {
    pub free_slots: u32,
    /// Instances that accept calls.
    pub instances: u32,
    /// Instances that are starting.
    pub starting: u32,
    /// Whether a start has lasted so long that calls pile up behind it.
    pub is_start_slow: bool,
    /// Calls that run or wait.
    pub busy: u32,
    /// Whether all its instances are frozen, so that a call has to thaw one.
    pub is_frozen: bool,
    /// Whether calls fail there, or are far slower than on other nodes.
    pub is_outlier: bool,
    /// Whether the node supports the function's type and has the labels of its `placement`.
    pub can_run: bool,
    /// Whether the node has the function's image.
    pub has_image: bool,
    /// Whether one more instance fits within the node's memory and instance limits.
    pub has_room: bool,
    /// Whether recent starts failed because of the node itself.
    pub has_problem: bool,
    /// Whether the node is about to drain.
    pub is_leaving: bool,
    /// How many instances a leaving node waits for on the other nodes together.
    pub handoff_target: u32,
    /// The reserved fraction of the node's memory, from 0 to 1.
    pub memory_load: f64,
    /// The cores available to the node. Always positive.
    pub processors: f64,
    /// The cores requested by all busy and starting instances on the node.
    pub asked: f64,
    /// Whether the node's measured CPU load leaves no spare capacity.
    pub is_saturated: bool,
    /// The node's rendezvous hash for the key. The node with the highest rank is the key's home.
    pub rank: u64,
    /// A hash of the node's zone.
    pub zone: u64,
}

/// The requirements that determine where a function's instances are placed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Needs {
    /// `scaling.min`.
    pub min: u32,
    /// `scaling.max`.
    pub max: u32,
    /// Slots of an instance; at least 1.
    pub concurrency: u32,
    /// The cores that a busy instance requests. Always positive.
    pub cpus: f64,
    /// The share of its memory up to which a node counts as lightly loaded.
    pub pack_until: f64,
}

impl Needs {
    pub(crate) fn of(function: &Function, pack_until: f64) -> Self {
        let limits = function.limits();
        let scaling = function.scaling();
        Self {
            min: scaling.min,
            max: scaling.max,
            concurrency: limits.concurrency.max(1),
            cpus: limits.cpus,
            pack_until,
        }
    }

    /// The number of instances that `calls` concurrent calls occupy.
    pub(super) fn instances_for(&self, calls: u32) -> u32 {
        calls.div_ceil(self.concurrency)
    }
}

impl Site {
    /// Counts the open and starting instances.
    pub fn present(&self) -> u32 {
        self.instances.saturating_add(self.starting)
    }

    /// Whether the node should receive new instances.
    pub(super) fn is_healthy(&self) -> bool {
        !self.has_problem && !self.is_leaving
    }

    /// Whether the node receives a share when instances are divided.
    pub(super) fn is_eligible(&self) -> bool {
        self.can_run && self.is_healthy() && (self.has_room || self.present() > 0)
    }

    /// Divides a count by the node's CPUs.
    pub(super) fn per_processor(&self, count: u32) -> f64 {
        f64::from(count) / self.processors
    }

    /// A sort key that is higher for preferred nodes.
    fn preference(&self, needs: &Needs) -> impl Ord + use<> {
        let is_light = self.memory_load < needs.pack_until;
        (is_light, !self.is_saturated, self.has_image, self.rank)
    }
}

/// The indexes of the eligible sites, best first. If none is eligible, falls back to all that can run the function.
pub(super) fn preferred(sites: &[Site], needs: &Needs) -> Vec<usize> {
    let has_eligible = sites.iter().any(Site::is_eligible);
    let counts = |site: &Site| site.is_eligible() || (!has_eligible && site.can_run);
    let mut order: Vec<_> = (0..sites.len()).filter(|at| counts(&sites[*at])).collect();
    order.sort_unstable_by_key(|at| Reverse(sites[*at].preference(needs)));
    order
}

/// Counts the eligible peers that outrank a node; `None` if the node is not eligible itself.
pub(crate) fn eligible_ahead(here: &Site, peers: &[Site]) -> Option<usize> {
    let is_ahead = |peer: &&Site| peer.is_eligible() && peer.rank > here.rank;
    here.is_eligible()
        .then(|| peers.iter().filter(is_ahead).count())
}

/// Divides instances among the sites. In order of preference, each receives as many as its CPUs can keep busy. The rest
/// is divided in proportion to CPUs. Nodes with the same information compute the same shares.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the casts saturate, and the numbers are rounded before"
)]
pub(super) fn shares(total: u32, sites: &[Site], needs: &Needs) -> Vec<u32> {
    let mut order = preferred(sites, needs);
    let mut shares = vec![0; sites.len()];
    let mut left = total;
    for at in &order {
        shares[*at] = left.min((sites[*at].processors / needs.cpus).ceil() as u32);
        left -= shares[*at];
    }
    if left == 0 {
        return shares;
    }
    let processors: f64 = order.iter().map(|at| sites[*at].processors).sum();
    let per_processor = f64::from(left) / processors;
    for at in &order {
        let more = left.min((per_processor * sites[*at].processors).floor() as u32);
        shares[*at] += more;
        left -= more;
    }
    let load = |at: &usize| sites[*at].per_processor(shares[*at] + 1);
    order.sort_by(|first, second| load(first).total_cmp(&load(second)));
    for at in order.into_iter().take(left as usize) {
        shares[at] += 1;
    }
    shares
}

/// The rendezvous rank of a node for a key: all nodes compute the same one, and a node that leaves moves only its own keys.
pub fn rank(key: InstanceKey, node: &NodeId) -> u64 {
    let hash = InstanceKey::hash([key.as_bytes().as_slice(), node.as_str().as_bytes()]);
    let mut rank = [0; 8];
    rank.copy_from_slice(&hash.as_bytes()[..8]);
    u64::from_be_bytes(rank)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The defaults of a function.
    pub(crate) const NEEDS: Needs = Needs {
        min: 0,
        max: 10,
        concurrency: 1,
        cpus: 1.0,
        pack_until: 0.7,
    };

    /// Idle nodes with these CPU counts. The first is the home node.
    pub(crate) fn idle(processors: &[f64]) -> Vec<Site> {
        let site = |(at, processors): (u64, &f64)| Site {
            can_run: true,
            has_image: true,
            has_room: true,
            processors: *processors,
            rank: u64::MAX - at,
            ..Site::default()
        };
        (0..).zip(processors).map(site).collect()
    }

    #[test]
    fn home_gets_what_its_processors_keep_busy_and_the_rest_goes_by_processors() {
        let of = |processors: &[f64]| shares(10, &idle(processors), &NEEDS);
        assert_eq!(of(&[64.0, 64.0]), [10, 0]);
        assert_eq!(of(&[4.0, 4.0, 4.0]), [4, 4, 2]);
        assert_eq!(of(&[1.0, 1.0, 1.0]), [4, 3, 3]);
        assert_eq!(of(&[0.13, 0.4, 0.4, 0.4]), [1, 3, 3, 3]);
    }

    proptest! {
        #[test]
        fn shares_add_up_to_the_total(total in 0..2000u32, processors in prop::collection::vec(0.01..200.0f64, 1..30), cpus in 0.01..16.0f64) {
            let shares = shares(total, &idle(&processors), &Needs { cpus, ..NEEDS });
            prop_assert_eq!(shares.iter().sum::<u32>(), total);
        }
    }
}
