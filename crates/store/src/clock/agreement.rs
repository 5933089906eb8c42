//! Decides the cluster time from the clocks of the nodes. Does no I/O, and reads no clock.
//!
//! A clock is given as its offset to the time since this machine's boot, which changes only when that clock is set.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use support::clock::Offsets;

#[cfg(test)]
mod tests;

const SECOND_US: i64 = 1_000_000;
const DAY_US: i64 = 24 * 3600 * SECOND_US;

/// A delayed reading makes a clock appear to be behind, so each clock votes with the highest of this many readings.
const READINGS_KEPT: usize = 3;
/// A silent peer keeps its vote for this many local publications, an hour by default. The count pauses while this node
/// is partitioned.
const SILENT_PUBLICATIONS_MAX: u32 = 720;
/// How long peers must be behind before a node abandons its own clock. After an outage, their stale readings arrive
/// first.
const SET_BACK_DELAY_US: i64 = SECOND_US;
/// Smaller differences are measurement noise.
const PRECISION_US: i64 = 1000;
/// A larger forward jump is suspect, unless at least three clocks vote on it.
const JUMP_MIN_US: i64 = 60 * SECOND_US;
/// Like `JUMP_MIN_US`, for the gap between two runs of the node, whose machine may have been off.
const OFF_MAX_US: i64 = 7 * DAY_US;
/// How long retention keeps using the old time after a suspect jump.
const JUMP_QUARANTINE_US: i64 = DAY_US;
/// The end of the year 9999. Sums of such times do not overflow.
const TIME_MS_MAX: u64 = 253_402_300_799_000;

/// What this node knows of all clocks.
#[derive(Debug)]
pub(super) struct Agreement {
    tolerance_us: u64,
    peers: BTreeMap<String, Peer>,
    /// The cluster time, once it was decided.
    time_us: Option<i64>,
    /// Whether that time comes from a majority.
    is_confirmed: bool,
    /// Since when the voted time has been behind this node's clock.
    outvoted_since_us: Option<i64>,
    suspect_jump: Option<SuspectJump>,
}

/// A clock reading that a peer published.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) offset_us: i64,
    /// The peer's cluster time, if a majority confirmed it.
    pub(super) agreed_us: Option<i64>,
    /// Whether the peer's earlier readings are invalid.
    pub(super) is_new: bool,
}

/// State that survives a restart. Times are milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SavedTime {
    retention_ms: u64,
    /// When a suspect jump is accepted, according to the clock after the jump.
    doubt_until_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct Peer {
    offsets_us: VecDeque<i64>,
    agreed_us: Option<i64>,
    silent_publications: u32,
}

/// A forward jump of the time that retention does not trust yet.
#[derive(Debug, Clone, Copy)]
struct SuspectJump {
    before_us: i64,
    /// When the jump is accepted, as time since boot.
    until_us: i64,
}

impl Agreement {
    pub(super) fn new(
        tolerance: Duration,
        (own_us, boot_us): (i64, i64),
        saved: Option<SavedTime>,
    ) -> Self {
        let suspect_jump = saved.and_then(|saved| {
            let before_us = offset_of(saved.retention_ms, boot_us);
            let left_us = match saved.doubt_until_ms {
                Some(until_ms) => (offset_of(until_ms, boot_us) - own_us).min(JUMP_QUARANTINE_US),
                None if own_us - before_us > OFF_MAX_US => JUMP_QUARANTINE_US,
                None => return None,
            };
            Some(SuspectJump {
                before_us,
                until_us: boot_us + left_us,
            })
        });
        Self {
            tolerance_us: u64::try_from(tolerance.as_micros()).unwrap_or(u64::MAX),
            peers: BTreeMap::new(),
            time_us: None,
            is_confirmed: false,
            outvoted_since_us: None,
            suspect_jump,
        }
    }

    /// The number of other clocks.
    pub(super) fn peers(&self) -> usize {
        self.peers.len()
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    pub(super) fn is_near(&self, one_us: i64, other_us: i64) -> bool {
        one_us.abs_diff(other_us) <= self.tolerance_us
    }

    /// Records a peer's reading, and returns whether the peer needs this node's clock.
    pub(super) fn record(&mut self, node: &str, reading: Reading) -> bool {
        let peer = self.peers.entry(node.to_owned()).or_default();
        if reading.is_new {
            peer.offsets_us.clear();
        }
        peer.offsets_us.truncate(READINGS_KEPT - 1);
        peer.offsets_us.push_front(reading.offset_us);
        (peer.agreed_us, peer.silent_publications) = (reading.agreed_us, 0);
        peer.offsets_us.len() == 1
    }

    /// Counts a local publication, and removes peers that have been silent for too long.
    pub(super) fn count_publication(&mut self) {
        self.peers.retain(|_, peer| {
            peer.silent_publications += 1;
            peer.silent_publications <= SILENT_PUBLICATIONS_MAX
        });
    }

    /// Recomputes the cluster time and the retention time.
    pub(super) fn update(&mut self, own_us: i64, boot_us: i64) -> Offsets {
        let was_confirmed = self.is_confirmed;
        let (voted_us, has_majority) = self.vote(own_us);
        // The first majority replaces a time that only this node's clock has shown.
        let time_us = if has_majority && !was_confirmed && !self.is_near(voted_us, own_us) {
            voted_us
        } else {
            self.smooth(voted_us, own_us, boot_us)
        };
        if let Some(before_us) = self.time_us.replace(time_us)
            && time_us - before_us > JUMP_MIN_US
        {
            self.suspect_jump = Some(SuspectJump {
                before_us: self
                    .suspect_jump
                    .map_or(before_us, |suspect_jump| suspect_jump.before_us),
                until_us: boot_us + JUMP_QUARANTINE_US,
            });
        }
        let is_certain = has_majority && self.peers.len() >= 2;
        self.suspect_jump.take_if(|suspect_jump| {
            is_certain
                || boot_us >= suspect_jump.until_us
                || time_us - suspect_jump.before_us <= JUMP_MIN_US
        });
        Offsets {
            time_us,
            retention_us: self
                .suspect_jump
                .map_or(time_us, |suspect_jump| suspect_jump.before_us),
        }
    }

    pub(super) fn saved(&self, boot_us: i64) -> SavedTime {
        let time_us = self.time_us.unwrap_or_default();
        let ms = |us: i64| u64::try_from(us / 1000).unwrap_or_default();
        SavedTime {
            retention_ms: ms(boot_us
                + self
                    .suspect_jump
                    .map_or(time_us, |suspect_jump| suspect_jump.before_us)),
            doubt_until_ms: self
                .suspect_jump
                .map(|suspect_jump| ms(time_us + suspect_jump.until_us)),
        }
    }

    /// Returns the voted time, and whether a majority of at least two clocks agrees on it.
    fn vote(&mut self, own_us: i64) -> (i64, bool) {
        let peers = self.peers.values();
        let others = peers.filter_map(|peer| peer.offsets_us.iter().copied().max());
        let mut clocks: Vec<i64> = others.chain([own_us]).collect();
        if clocks.len() == 1 {
            self.is_confirmed = false;
            return (own_us, false);
        }
        clocks.sort_unstable();
        let median_us = clocks[(clocks.len() - 1) / 2];
        let agreeing = clocks
            .iter()
            .filter(|clock_us| self.is_near(**clock_us, median_us));
        if agreeing.count() * 2 > clocks.len() {
            self.is_confirmed = true;
            return (median_us, true);
        }
        // The last majority is more reliable than any single clock. Failing that, use the lower median, because an
        // earlier time expires nothing too soon.
        let agreed_us = self.time_us.filter(|_| self.is_confirmed);
        let agreed_us = agreed_us.or_else(|| self.peers.values().find_map(|peer| peer.agreed_us));
        (agreed_us.unwrap_or(median_us), false)
    }

    /// Prefers the local clock, which is read without delay, and then the current cluster time.
    fn smooth(&mut self, voted_us: i64, own_us: i64, boot_us: i64) -> i64 {
        let is_own = self.is_near(voted_us, own_us);
        let outvoted_since_us = self.outvoted_since_us.take().unwrap_or(boot_us);
        match self.time_us {
            Some(time_us) if is_own && (time_us - own_us).abs() <= PRECISION_US => time_us,
            _ if is_own => own_us,
            Some(time_us) if self.is_near(time_us, voted_us) => time_us.max(voted_us),
            Some(time_us)
                if voted_us < time_us
                    && self.is_near(time_us, own_us)
                    && boot_us - outvoted_since_us < SET_BACK_DELAY_US =>
            {
                self.outvoted_since_us = Some(outvoted_since_us);
                time_us
            }
            _ => voted_us,
        }
    }
}

/// The offset of a clock that shows this time now.
pub(super) fn offset_of(time_ms: u64, boot_us: i64) -> i64 {
    time_ms.min(TIME_MS_MAX).cast_signed() * 1000 - boot_us
}
