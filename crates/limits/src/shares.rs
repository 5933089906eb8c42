//! The record of a concurrency limit: how much of it each node holds, and how much each needs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How long a node keeps the rounding remainder of a limit before it rotates to the next node.
const TURN_MICROS: u64 = 1_000_000;

/// The record in the store. A limit that nobody uses has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Shares {
    /// Distinguishes this record from an earlier one, whose time is unrelated.
    pub(crate) epoch: u64,
    /// The record's logical time, as in a [`Bucket`](crate::bucket::Bucket).
    pub(crate) at_micros: u64,
    /// The share of each node process.
    pub(crate) nodes: BTreeMap<String, Share>,
}

/// One node's share of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Share {
    /// The capacity reserved for this node.
    pub(crate) held: u64,
    /// The capacity that this node wants.
    pub(crate) demand: u64,
    /// When the node last reported, in the record's logical time.
    pub(crate) at_micros: u64,
}

impl Shares {
    pub(crate) fn new(epoch: u64) -> Self {
        Self {
            epoch,
            at_micros: 0,
            nodes: BTreeMap::new(),
        }
    }

    /// Advances the record's time, and removes nodes that have not reported for so long.
    pub(crate) fn advance(&mut self, to_micros: u64, own_id: &str, lost_after_micros: u64) {
        self.at_micros = self.at_micros.max(to_micros);
        let now = self.at_micros;
        self.nodes.retain(|node, share| {
            node == own_id || now.saturating_sub(share.at_micros) < lost_after_micros
        });
    }

    /// A node's share of `max`: its demand plus part of the spare capacity, or a proportional share if total demand
    /// exceeds `max`. Never includes capacity that others hold.
    pub(crate) fn fair_share(&self, own_id: &str, max: u64, demand: u64) -> u64 {
        let others = || self.others(own_id).map(|(_, share)| share);
        let held: u64 = others().map(|share| share.held).sum();
        let wanted = demand + others().map(|share| share.demand).sum::<u64>();
        let fair = match max.checked_sub(wanted) {
            Some(idle) => demand + idle / (others().count() as u64 + 1),
            None => self.proportional_share(own_id, max, demand, wanted),
        };
        fair.min(max.saturating_sub(held))
    }

    /// A node's share when total demand exceeds `max`. The rounding remainder rotates among the nodes, so that none
    /// starves when there are more nodes than permits.
    fn proportional_share(&self, own_id: &str, max: u64, demand: u64, wanted: u64) -> u64 {
        // Widened, so that no product overflows.
        let part = |demand: u64| {
            let part = u128::from(max) * u128::from(demand) / u128::from(wanted);
            u64::try_from(part).unwrap_or(max)
        };
        let others = || self.others(own_id).filter(|(_, share)| share.demand > 0);
        let given: u64 = others().map(|(_, share)| part(share.demand)).sum();
        let left = max - given - part(demand);
        let before = others().filter(|(node, _)| node.as_str() < own_id).count() as u64;
        let place = self.place_in_turn(before, others().count() as u64 + 1);
        part(demand) + u64::from(demand > 0 && place < left)
    }

    /// A node's position in the current rotation. Each node comes first once per round. The starting node varies, so
    /// that calls lasting one round do not always finish in the same node's turn.
    fn place_in_turn(&self, index: u64, nodes: u64) -> u64 {
        let turn = self.at_micros / TURN_MICROS;
        let offset = (turn / nodes).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        (index + turn + offset) % nodes
    }

    /// Whether another node needs more than it has.
    pub(crate) fn others_need_more(&self, own_id: &str) -> bool {
        self.others(own_id)
            .any(|(_, share)| share.demand > share.held)
    }

    /// The capacity that no node holds.
    pub(crate) fn unallocated(&self, max: u64) -> u64 {
        max.saturating_sub(self.nodes.values().map(|share| share.held).sum())
    }

    fn others(&self, own_id: &str) -> impl Iterator<Item = (&String, &Share)> {
        let nodes = self.nodes.iter();
        nodes.filter(move |(node, _)| *node != own_id)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn shares(nodes: &[(&str, u64, u64)]) -> Shares {
        let share = |held, demand| Share {
            held,
            demand,
            at_micros: 0,
        };
        let nodes = nodes.iter();
        Shares {
            nodes: nodes
                .map(|(node, held, demand)| ((*node).to_owned(), share(*held, *demand)))
                .collect(),
            ..Shares::new(1)
        }
    }

    #[test]
    fn one_node_alone_may_use_all() {
        assert_eq!(Shares::new(1).fair_share("a", 20, 1), 20);
        assert_eq!(Shares::new(1).fair_share("a", 20, 100), 20);
    }

    #[test]
    fn idle_capacity_is_shared_and_held_capacity_is_kept() {
        let others = shares(&[("b", 2, 2)]);
        assert_eq!(others.fair_share("a", 20, 4), 11);
        let others = shares(&[("b", 20, 2)]);
        assert_eq!(others.fair_share("a", 20, 4), 0);
        assert!(shares(&[("a", 0, 4), ("b", 20, 2)]).others_need_more("b"));
    }

    #[test]
    fn overloaded_limit_is_split_by_demand() {
        let others = shares(&[("b", 5, 30)]);
        assert_eq!(others.fair_share("a", 20, 10), 5);
        let others = shares(&[("b", 0, 9), ("c", 0, 9)]);
        assert_eq!(others.fair_share("a", 4, 9), 2);
        let others = shares(&[("a", 2, 9), ("c", 0, 9)]);
        assert_eq!(others.fair_share("b", 4, 9), 1);
        let others = shares(&[("b", 10, 1_000)]);
        assert_eq!(others.fair_share("a", 10, 1), 0);
    }

    #[test]
    fn limit_of_one_goes_to_each_node_once_in_a_round() {
        let mut all = shares(&[("a", 0, 1), ("b", 0, 1), ("c", 0, 1)]);
        for round in 0..20 {
            let mut served = Vec::new();
            for turn in 0..3 {
                all.at_micros = (3 * round + turn) * TURN_MICROS;
                served.extend(
                    ["a", "b", "c"]
                        .into_iter()
                        .filter(|node| all.fair_share(node, 1, 1) == 1),
                );
            }
            served.sort_unstable();
            assert_eq!(served, ["a", "b", "c"], "round {round}");
        }
    }

    #[test]
    fn silent_node_loses_its_share() {
        let mut all = shares(&[("a", 1, 1), ("b", 1, 1)]);
        all.advance(4_999_999, "a", 5_000_000);
        assert_eq!(all.nodes.len(), 2);
        all.advance(5_000_000, "a", 5_000_000);
        assert_eq!(all.nodes.keys().collect::<Vec<_>>(), ["a"]);
    }

    proptest! {
        /// In whatever order nodes settle and whatever they need: together they never hold more than the limit, as long as each
        /// gives up only what it does not use. And when nothing changes any more, no node lacks something while there is capacity
        /// that no node needs.
        #[test]
        fn shares_never_exceed_the_limit(
            max in 1_u64..50,
            turns in prop::collection::vec((0_usize..3, 0_u64..60), 1..100),
        ) {
            const NAMES: [&str; 3] = ["a", "b", "c"];
            let mut all = Shares::new(1);
            let mut demands = [0; 3];
            let turn = |all: &mut Shares, index: usize, demand: u64| {
                let held = all.fair_share(NAMES[index], max, demand);
                all.nodes.insert(NAMES[index].to_owned(), Share { held, demand, at_micros: 0 });
            };
            for (index, demand) in turns {
                demands[index] = demand;
                turn(&mut all, index, demand);
                let held: u64 = all.nodes.values().map(|share| share.held).sum();
                prop_assert!(held <= max, "{held} of {max}");
            }
            for _ in 0..8 {
                for (index, demand) in demands.into_iter().enumerate() {
                    turn(&mut all, index, demand);
                }
            }
            let total: u64 = demands.iter().sum();
            for (name, demand) in NAMES.into_iter().zip(demands) {
                let held = all.nodes[name].held;
                prop_assert!(total > max || held >= demand, "{name} has {held} of {demand}");
            }
            let held: u64 = all.nodes.values().map(|share| share.held).sum();
            prop_assert!(total <= max || held == max, "{held} of {max} are held");
        }
    }
}
