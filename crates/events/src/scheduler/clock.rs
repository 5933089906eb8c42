//! The cluster time: the median of the clocks of its nodes, the earlier of the middle two if their number is even.
//!
//! Each node publishes its clock through the store. A received reading advances with the monotonic clock of this node. So a wall
//! clock that is changed, on any node, affects the median only after it was published, and hardly if it is one of three. A
//! reading that arrives late is too early, so slots fire late by that, and never early.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use protocol::NodeId;
use protocol::time::duration_ms;
use tokio::time::Instant;

/// After this many intervals without an update, a clock is ignored.
const SILENT_INTERVALS: u32 = 3;

/// How long to wait for the clocks of nodes that learn of this one: they publish at once.
const SETTLE: Duration = Duration::from_secs(1);

/// The clocks that this node has received.
#[derive(Debug)]
pub(super) struct Clocks {
    interval: Duration,
    readings: HashMap<NodeId, ClockReading>,
    /// Until then, clocks of unknown nodes may arrive.
    settles_at: Instant,
    /// Nodes whose clocks are expected but have not arrived.
    awaited: BTreeSet<NodeId>,
    /// How long to wait for these clocks.
    until: Instant,
}

#[derive(Debug)]
struct ClockReading {
    clock_ms: u64,
    at: Instant,
}

impl Clocks {
    /// Starts with the nodes that have published a clock before.
    pub(super) fn new(interval: Duration, awaited: BTreeSet<NodeId>, now: Instant) -> Self {
        Self {
            interval,
            readings: HashMap::new(),
            settles_at: now + SETTLE,
            awaited,
            until: clock_deadline(interval, now),
        }
    }

    /// Expects these nodes to publish their clocks now.
    pub(super) fn wait_for(&mut self, nodes: impl Iterator<Item = NodeId>, now: Instant) {
        self.settles_at = now + SETTLE;
        self.awaited.extend(nodes);
        self.until = clock_deadline(self.interval, now);
    }

    /// Records the clock of a node. Returns whether the node had been silent, and so needs this node's clock.
    pub(super) fn record_clock(&mut self, node: NodeId, clock_ms: u64, now: Instant) -> bool {
        self.awaited.remove(&node);
        self.readings
            .retain(|_, reading| is_fresh(reading, self.interval, now));
        let reading = ClockReading { clock_ms, at: now };
        self.readings.insert(node, reading).is_none()
    }

    /// Forgets the clock of a node that stops.
    pub(super) fn forget(&mut self, node: &NodeId) {
        self.awaited.remove(node);
        self.readings.remove(node);
    }

    /// Until when the cluster time may be unknown; `None` if it is known.
    pub(super) fn unknown_until(&self, now: Instant) -> Option<Instant> {
        let until = match self.awaited.is_empty() {
            true => self.settles_at,
            false => self.settles_at.max(self.until),
        };
        (now < until).then_some(until)
    }

    /// Takes the nodes whose expected clocks did not arrive.
    pub(super) fn take_silent(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.awaited)
    }

    /// The cluster time; `own_ms` is this node's own clock.
    pub(super) fn now_ms(&self, own_ms: u64, now: Instant) -> u64 {
        let fresh = self.readings.values();
        let fresh = fresh.filter(|reading| is_fresh(reading, self.interval, now));
        let clocks = fresh.map(|reading| {
            let since = now.saturating_duration_since(reading.at);
            let since = duration_ms(since);
            reading.clock_ms.saturating_add(since)
        });
        let mut clocks: Vec<u64> = clocks.chain([own_ms]).collect();
        clocks.sort_unstable();
        clocks[(clocks.len() - 1) / 2]
    }
}

/// The deadline for clocks: each node publishes within an interval, and at once when it learns of a new node.
fn clock_deadline(interval: Duration, now: Instant) -> Instant {
    now + interval + interval / 4
}

fn is_fresh(reading: &ClockReading, interval: Duration, now: Instant) -> bool {
    now.saturating_duration_since(reading.at) < interval * SILENT_INTERVALS
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn node(number: usize) -> NodeId {
        format!("n{number}").parse().unwrap()
    }

    /// Checks the cluster time that results from the own clock and the others.
    fn check(own: u64, others: &[u64], expected: u64) {
        let now = Instant::now();
        let mut clocks = Clocks::new(Duration::from_secs(5), BTreeSet::new(), now);
        for (number, other) in others.iter().enumerate() {
            assert!(clocks.record_clock(node(number), *other, now));
        }
        assert_eq!(clocks.now_ms(own, now), expected, "{own} and {others:?}");
    }

    #[test]
    fn cluster_time_is_lower_median_of_clocks() {
        check(7 * HOUR, &[], 7 * HOUR);
        check(8 * HOUR, &[7 * HOUR, 7 * HOUR + 5], 7 * HOUR + 5);
        check(6 * HOUR, &[7 * HOUR, 7 * HOUR + 5], 7 * HOUR);
        check(7 * HOUR, &[8 * HOUR, 7 * HOUR + 5], 7 * HOUR + 5);
        check(8 * HOUR, &[7 * HOUR], 7 * HOUR);
        check(7 * HOUR, &[8 * HOUR], 7 * HOUR);
        check(8 * HOUR, &[7 * HOUR, 7 * HOUR, 8 * HOUR], 7 * HOUR);
    }

    #[test]
    fn clock_advances_and_expires_when_node_is_silent() {
        let (interval, begun) = (Duration::from_secs(5), Instant::now());
        let mut clocks = Clocks::new(interval, BTreeSet::new(), begun);
        clocks.record_clock(node(1), HOUR, begun);
        let at = |seconds| begun + Duration::from_secs(seconds);
        assert_eq!(clocks.now_ms(9 * HOUR, at(10)), HOUR + 10_000);
        assert_eq!(clocks.now_ms(9 * HOUR, at(15)), 9 * HOUR);
        assert!(
            clocks.record_clock(node(1), HOUR, at(20)),
            "a silent node counts as new"
        );
        assert!(!clocks.record_clock(node(1), HOUR, at(21)));
        clocks.forget(&node(1));
        assert_eq!(clocks.now_ms(9 * HOUR, at(21)), 9 * HOUR);
    }

    #[test]
    fn starting_node_waits_for_clocks_of_known_nodes() {
        let (interval, begun) = (Duration::from_secs(4), Instant::now());
        let (settled, until) = (begun + SETTLE, begun + Duration::from_secs(5));
        let new = || Clocks::new(interval, BTreeSet::from([node(1), node(2)]), begun);
        let mut clocks = new();
        assert_eq!(clocks.unknown_until(begun), Some(until));
        clocks.record_clock(node(1), 0, begun);
        assert_eq!(clocks.unknown_until(settled), Some(until));
        clocks.record_clock(node(2), 0, begun);
        assert_eq!(
            clocks.unknown_until(begun),
            Some(settled),
            "further clocks may arrive"
        );
        assert_eq!(clocks.unknown_until(settled), None);
        let mut clocks = new();
        assert_eq!(clocks.unknown_until(until), None, "it stops waiting");
        assert_eq!(clocks.take_silent().len(), 2);
        clocks.wait_for([node(3)].into_iter(), until);
        assert!(clocks.unknown_until(until).is_some());
    }
}
