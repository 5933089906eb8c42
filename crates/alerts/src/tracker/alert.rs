//! The state of one alert. It counts rounds instead of time, so that a pause or restart of the sender is no evidence that a
//! problem has persisted or disappeared.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use protocol::alert::AlertTarget;
use protocol::api::Finding;
use serde::{Deserialize, Serialize};

use crate::message::{Notification, Status};

/// A change is announced once this many rounds have seen it, which hides a quick restart.
pub(super) const CONFIRM_ROUNDS: u32 = 2;
/// An unconfirmed problem is forgotten after this many rounds without it, so that an intermittent one still fires.
const FORGET_ROUNDS: u32 = 6;
/// A problem that returns this soon after an improvement is a relapse.
const RELAPSE_WINDOW_MS: u64 = 30 * 60_000;
/// An alert is flapping after this many relapses in a row.
const FLAPPING_RELAPSES: u32 = 2;
/// A flapping alert resolves only after this many rounds (15 minutes) without the problem.
pub(super) const FLAPPING_ROUNDS: u32 = 45;

/// How bad a problem is. Several findings can have one identity, so both severities are counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Level {
    pub(super) errors: usize,
    pub(super) warnings: usize,
}

/// The time of a round.
#[derive(Debug, Clone, Copy)]
pub(super) struct RoundTime {
    /// The tracker's clock, which never goes back.
    pub(super) clock: u64,
    /// The cluster time, for messages.
    pub(super) now_ms: u64,
}

/// One problem. Times without a unit come from the tracker's clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Alert {
    /// The finding as it was last seen.
    pub(super) finding: Finding,
    pub(super) seen_at: u64,
    /// The nodes that did not respond when the finding was last seen, and so are not needed to see it.
    pub(super) seen_without: BTreeSet<String>,
    /// The announced level.
    level: Level,
    /// When the level was announced; 0 before the first announcement.
    pub(super) changed_at: u64,
    /// For each target's version, the last `changed_at` that it has received.
    pub(super) delivered: BTreeMap<String, u64>,
    started_at_ms: u64,
    resolved_at_ms: Option<u64>,
    /// The recent rounds in which the problem was worse than announced.
    worse_rounds: u32,
    /// The rounds since the last of those.
    calm_rounds: u32,
    /// The consecutive rounds in which the problem was better than announced.
    better_rounds: u32,
    /// When an improvement was announced, unless the problem has become worse since.
    improved_at: Option<u64>,
    relapses: u32,
}

impl Alert {
    pub(super) fn new(finding: Finding) -> Self {
        Self {
            finding,
            seen_at: 0,
            seen_without: BTreeSet::new(),
            level: Level::default(),
            changed_at: 0,
            delivered: BTreeMap::new(),
            started_at_ms: 0,
            resolved_at_ms: None,
            worse_rounds: 0,
            calm_rounds: 0,
            better_rounds: 0,
            improved_at: None,
            relapses: 0,
        }
    }

    pub(super) fn is_firing(&self) -> bool {
        self.level != Level::default()
    }

    pub(super) fn was_announced(&self) -> bool {
        self.changed_at > 0
    }

    /// Whether the problem disappeared before it was confirmed.
    pub(super) fn is_forgotten(&self) -> bool {
        !self.was_announced() && self.worse_rounds == 0
    }

    /// Whether a target knows of the problem, but not of its latest change.
    pub(super) fn has_outdated_target(&self) -> bool {
        self.delivered.values().any(|&at| at < self.changed_at)
    }

    /// Applies the level that a round has seen. An improvement must last for `improvement_rounds`. That is `None` if the
    /// round could have missed the problem.
    pub(super) fn observe(
        &mut self,
        seen: Level,
        improvement_rounds: Option<u32>,
        time: RoundTime,
    ) {
        let trend = seen.cmp(&self.level);
        if trend == Ordering::Greater {
            self.calm_rounds = 0;
            self.better_rounds = 0;
            self.worse_rounds += 1;
            if self.worse_rounds >= CONFIRM_ROUNDS {
                self.announce_worsening(seen, time);
            }
            return;
        }
        self.calm_rounds = self.calm_rounds.saturating_add(1);
        if self.calm_rounds >= FORGET_ROUNDS {
            self.worse_rounds = 0;
        }
        let Some(mut rounds) = improvement_rounds.filter(|_| trend == Ordering::Less) else {
            self.better_rounds = 0;
            return;
        };
        if self.is_flapping() {
            rounds = FLAPPING_ROUNDS;
        }
        self.better_rounds += 1;
        if self.better_rounds >= rounds {
            self.improved_at = Some(time.clock);
            self.announce(seen, time);
        }
    }

    /// Returns the latest change, unless the target has received it or was added after the resolution.
    pub(super) fn pending(&self, id: &str, target: &AlertTarget) -> Option<Notification> {
        let is_pending = match self.delivered.get(&target.version) {
            Some(&at) => at < self.changed_at,
            None => match self.resolved_at_ms {
                Some(at_ms) => target.created_at_ms < at_ms,
                None => self.was_announced(),
            },
        };
        is_pending.then(|| Notification {
            id: id.to_owned(),
            status: if self.is_firing() {
                Status::Firing
            } else {
                Status::Resolved
            },
            finding: self.finding.clone(),
            started_at_ms: self.started_at_ms,
            resolved_at_ms: self.resolved_at_ms,
            flapping: self.is_flapping(),
            changed_at: self.changed_at,
        })
    }

    pub(super) fn mark_delivered(&mut self, version: String, changed_at: u64) {
        let delivered = self.delivered.entry(version).or_default();
        *delivered = changed_at.max(*delivered);
    }

    fn is_flapping(&self) -> bool {
        self.relapses >= FLAPPING_RELAPSES
    }

    fn announce_worsening(&mut self, level: Level, time: RoundTime) {
        if let Some(improved_at) = self.improved_at.take() {
            let is_relapse = time.clock.saturating_sub(improved_at) < RELAPSE_WINDOW_MS;
            self.relapses = if is_relapse { self.relapses + 1 } else { 0 };
        }
        if !self.is_firing() {
            self.started_at_ms = time.now_ms;
        }
        self.announce(level, time);
    }

    fn announce(&mut self, level: Level, time: RoundTime) {
        self.level = level;
        self.changed_at = time.clock;
        self.resolved_at_ms = (!self.is_firing()).then_some(time.now_ms);
        self.worse_rounds = 0;
        self.better_rounds = 0;
    }
}
