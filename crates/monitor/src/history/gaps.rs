//! Tracks the reasons why the counts of the last hour may be incomplete.

use std::collections::BTreeMap;

use cluster::Members;

use crate::api::{HistoryRange, MissingNode};

/// What this node knows about missing counts.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    /// Why the counts of earlier processes have not been read yet.
    pub(super) unread: Option<String>,
    /// The latest time at which an earlier process may have ended without saving its counts.
    pub(super) crashed_ms: Option<u64>,
    /// When each peer was last alive, by name. Gossip forgets a dead node long before its calls are an hour old.
    last_seen_ms: BTreeMap<String, u64>,
}

impl Gaps {
    /// Why this node's own counts of a range are incomplete.
    pub(crate) fn own(&self, range: HistoryRange, now_ms: u64) -> Option<String> {
        if self.crashed_ms >= Some(range.start_ms(now_ms)) {
            let why =
                "it stopped unexpectedly, so the calls of its last two seconds may not be counted";
            return Some(why.to_owned());
        }
        self.unread.clone()
    }

    /// Records which peers are alive.
    pub(crate) fn observe(&mut self, members: &Members, now_ms: u64) {
        for member in members.values().filter(|member| member.is_alive) {
            self.last_seen_ms.insert(member.state.name.clone(), now_ms);
        }
        let start_ms = HistoryRange::Hour.start_ms(now_ms);
        self.last_seen_ms.retain(|_, seen_ms| *seen_ms >= start_ms);
    }

    /// The nodes that were alive within the last hour, and that gossip has forgotten.
    pub(crate) fn departed(&self, members: &Members) -> Vec<MissingNode> {
        let is_known = |name: &str| members.values().any(|member| member.state.name == name);
        let names = self.last_seen_ms.keys().filter(|name| !is_known(name));
        let departed = names.map(|name| MissingNode {
            node: name.clone(),
            error: "it has left the cluster, so its calls are not counted".to_owned(),
        });
        departed.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn crash_is_reported_while_it_is_within_the_range() {
        let mut gaps = Gaps::default();
        assert_eq!(gaps.own(HistoryRange::Hour, NOW_MS), None);
        gaps.crashed_ms = Some(NOW_MS);
        for (range, minutes, is_reported) in [
            (HistoryRange::Recent, 4, true),
            (HistoryRange::Recent, 6, false),
            (HistoryRange::Hour, 59, true),
            (HistoryRange::Hour, 61, false),
        ] {
            let gap = gaps.own(range, NOW_MS + minutes * 60_000);
            assert_eq!(gap.is_some(), is_reported, "{range:?}, {minutes} minutes");
        }
    }

    #[test]
    fn forgotten_node_is_reported_for_an_hour() {
        let mut gaps = Gaps::default();
        gaps.last_seen_ms.insert("n2".to_owned(), NOW_MS);
        let members = Members::new();
        for (minutes, count) in [(59, 1), (61, 0)] {
            gaps.observe(&members, NOW_MS + minutes * 60_000);
            assert_eq!(gaps.departed(&members).len(), count, "{minutes} minutes");
        }
    }
}
