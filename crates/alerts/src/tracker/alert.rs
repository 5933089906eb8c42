//! The state of one alert. It counts rounds instead of time, so that a pause or restart of the sender is no evidence that a
//! problem has persisted or disappeared.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use protocol::alert::AlertTarget;
use protocol::api::{Finding, Severity};
use protocol::silence::Silence;
use serde::{Deserialize, Serialize};

use crate::notification::{Notification, Status};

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
/// An open error is announced again after this time.
const REMINDER_INTERVAL_MS: u64 = 24 * 60 * 60_000;
/// An alert stays in the group of a node for this many rounds after the node's return, while its function starts.
pub(super) const UNGROUP_ROUNDS: u32 = 9;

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
    /// When the problem was first announced. A target that has received this change or a later one knows of the problem.
    #[serde(default)]
    fired_at: u64,
    /// Whether the last announcement only repeats the one before.
    #[serde(default)]
    is_reminder: bool,
    /// The consecutive rounds in which the problem was no longer caused by the node in its finding.
    #[serde(default)]
    ungrouped_rounds: u32,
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
            fired_at: 0,
            is_reminder: false,
            ungrouped_rounds: 0,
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

    /// Takes the finding that a round has seen. If the problem outlasts the node that caused it, it is announced again by
    /// itself, because the resolution of the node's group would otherwise suggest that it is over.
    pub(super) fn update_finding(&mut self, mut finding: Finding, clock: u64) {
        let cause = self.finding.caused_by.take().filter(|_| self.is_firing());
        if cause.is_none() || cause == finding.caused_by {
            self.ungrouped_rounds = 0;
        } else if self.ungrouped_rounds < UNGROUP_ROUNDS {
            self.ungrouped_rounds += 1;
            finding.caused_by = cause;
        } else {
            self.ungrouped_rounds = 0;
            self.is_reminder = false;
            self.changed_at = clock;
        }
        self.finding = Finding {
            silenced_until_ms: None,
            ..finding
        };
        self.seen_at = clock;
    }

    /// Announces an error again if it has been open and unchanged for a day.
    pub(super) fn remind(&mut self, clock: u64) {
        if self.level.errors > 0 && clock.saturating_sub(self.changed_at) >= REMINDER_INTERVAL_MS {
            self.is_reminder = true;
            self.changed_at = clock;
        }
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

    /// Whether the target has not received the latest change, and was not added after the resolution.
    pub(super) fn is_undelivered(&self, target: &AlertTarget) -> bool {
        match self.delivered.get(&target.version) {
            Some(&at) => at < self.changed_at,
            None => match self.resolved_at_ms {
                Some(at_ms) => target.created_at_ms < at_ms,
                None => self.was_announced(),
            },
        }
    }

    pub(super) fn is_known_to(&self, target: &AlertTarget) -> bool {
        let delivered = self.delivered.get(&target.version);
        delivered.is_some_and(|&at| at >= self.fired_at)
    }

    /// Whether the target should get the latest change. One that knows of the problem also learns that it has become a
    /// warning or is resolved.
    pub(super) fn is_wanted_by(
        &self,
        id: &str,
        target: &AlertTarget,
        silences: &[Silence],
    ) -> bool {
        let finding = self.announced_finding();
        let is_silenced = silences
            .iter()
            .any(|silence| silence.selector.matches(id, &finding));
        if self.is_known_to(target) {
            !is_silenced || !self.is_firing()
        } else {
            !is_silenced && target.filter.matches(&finding)
        }
    }

    pub(super) fn notification(&self, id: &str, target: &AlertTarget) -> Notification {
        let is_known = self.is_known_to(target);
        Notification {
            id: id.to_owned(),
            status: if self.is_firing() {
                Status::Firing
            } else {
                Status::Resolved
            },
            finding: self.announced_finding(),
            started_at_ms: self.started_at_ms,
            resolved_at_ms: self.resolved_at_ms,
            flapping: self.is_flapping(),
            reminder: self.is_reminder && is_known,
            changed_at: self.changed_at,
            is_known,
        }
    }

    pub(super) fn mark_delivered(&mut self, version: String, changed_at: u64) {
        let delivered = self.delivered.entry(version).or_default();
        *delivered = changed_at.max(*delivered);
    }

    /// The finding with the announced severity, since the last one seen may not be confirmed yet.
    fn announced_finding(&self) -> Finding {
        let severity = match self.level {
            Level { errors: 1.., .. } => Severity::Error,
            Level { warnings: 1.., .. } => Severity::Warning,
            Level { .. } => self.finding.severity,
        };
        Finding {
            severity,
            ..self.finding.clone()
        }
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
            // A target that has missed the last resolution still needs one.
            if !self.has_outdated_target() {
                self.fired_at = time.clock;
            }
        }
        self.announce(level, time);
    }

    fn announce(&mut self, level: Level, time: RoundTime) {
        self.level = level;
        self.is_reminder = false;
        self.changed_at = time.clock;
        self.resolved_at_ms = (!self.is_firing()).then_some(time.now_ms);
        self.worse_rounds = 0;
        self.better_rounds = 0;
    }
}
