//! How fast a node gossips in a cluster of a given size.
//!
//! In a round, chitchat starts three exchanges. Each carries two digests, with 35 to 45 bytes for every node, and the changes
//! that either side lacks. So a node's traffic has two parts, and each has its limit here:
//!
//! - Digests: `6 × nodes × 45 B / round`. The round grows with the cluster, until a death would take too long to detect.
//! - Changes: every change reaches every node once, whatever the round. The nodes share [`CHANGE_BYTES_PER_SECOND`].
//!
//! See docs/operate/cluster-size.md.

use std::time::Duration;

/// A cluster of up to this many nodes gossips without limits.
pub const SMALL_CLUSTER_NODES: usize = 8;

/// Upper bound on the round length. With 500 nodes, a node's last heartbeat spreads in under three rounds, and the node
/// is declared dead four rounds later. A longer round would miss the 6 s detection target.
const ROUND_MAX: Duration = Duration::from_millis(800);

/// The most gossip intervals in a round, so that a short `cluster.gossip_interval` has an effect in a large cluster too.
const INTERVALS_PER_ROUND_MAX: f64 = 4.0;

/// The bandwidth per node for all state changes. The overall target is 300 kB/s, of which digests use up to 180 kB/s
/// with 500 nodes.
const CHANGE_BYTES_PER_SECOND: f64 = 100_000.0;

/// The minimum budget per batch for hints and images. Enough for six hints.
const LIST_BYTES_MIN: f64 = 150.0;

/// Peer states are parsed less often as the cluster grows, because each change makes every consumer iterate over all
/// members.
const READ_INTERVAL_PER_NODE: Duration = Duration::from_millis(1);

/// The gossip rate limits for a given cluster size.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    /// `cluster.gossip_interval`.
    pub(super) interval: Duration,
    /// The number of live nodes, including this one.
    pub(super) nodes: usize,
}

impl Pace {
    /// How many gossip intervals a round takes; at least 1.
    pub(super) fn intervals_per_round(self) -> f64 {
        let for_size = self.nodes as f64 / SMALL_CLUSTER_NODES as f64;
        for_size
            .min(ROUND_MAX.div_duration_f64(self.interval))
            .clamp(1.0, INTERVALS_PER_ROUND_MAX)
    }

    /// The byte budget per batch for hints and images. Infinite in a small cluster.
    pub(super) fn list_bytes_max(self) -> f64 {
        let per_interval = CHANGE_BYTES_PER_SECOND * self.interval.as_secs_f64();
        (per_interval / self.further_nodes()).max(LIST_BYTES_MIN)
    }

    /// The delay after publishing `bytes` that keeps this node within its bandwidth share.
    pub(super) fn pause_after(self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 * self.further_nodes() / CHANGE_BYTES_PER_SECOND)
    }

    /// The shortest time between two readings of the peers' states.
    pub(super) fn read_interval(self) -> Duration {
        READ_INTERVAL_PER_NODE.mul_f64(self.further_nodes())
    }

    /// The number of nodes above [`SMALL_CLUSTER_NODES`].
    fn further_nodes(self) -> f64 {
        self.nodes.saturating_sub(SMALL_CLUSTER_NODES) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pace(interval_ms: u64, nodes: usize) -> Pace {
        let interval = Duration::from_millis(interval_ms);
        Pace { interval, nodes }
    }

    #[test]
    fn round_grows_with_cluster_up_to_its_limit() {
        let check = |interval_ms: u64, nodes, round_ms: f64| {
            let actual = pace(interval_ms, nodes).intervals_per_round() * interval_ms as f64;
            assert!(
                (actual - round_ms).abs() < 0.001,
                "{interval_ms} ms, {nodes} nodes: {actual} ms"
            );
        };
        check(200, 1, 200.0);
        check(200, 8, 200.0);
        check(200, 24, 600.0);
        check(200, 32, 800.0);
        check(200, 500, 800.0);
        check(50, 500, 200.0);
        check(500, 500, 800.0);
        check(2000, 500, 2000.0);
    }

    #[test]
    fn small_cluster_has_no_limits() {
        let pace = pace(200, SMALL_CLUSTER_NODES);
        assert!(pace.list_bytes_max().is_infinite());
        assert_eq!(pace.pause_after(1_000_000), Duration::ZERO);
        assert_eq!(pace.read_interval(), Duration::ZERO);
    }
}
