//! Turns rounds of findings into notifications, and remembers which target has received which. It does no I/O and reads
//! no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use protocol::alert::{AlertFormat, AlertTarget};
use protocol::api::{Finding, Severity};
use protocol::silence::Silence;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::entry::Entry;
use crate::message::truncate;
use crate::notification::Notification;
use alert::{Alert, Level, RoundTime};
pub(crate) use observation::Observation;

mod alert;
mod observation;
#[cfg(test)]
mod tests;

/// A resolved alert is kept this long, to detect flapping and to overrule outdated copies of the tracker.
const RETENTION_MS: u64 = 60 * 60_000;
/// The clock advances by at least this much in each round, so that alerts still expire after the time was set back.
const CLOCK_STEP_MS: u64 = 10_000;
/// The limits on alerts, including recently resolved ones: of one space, of all spaces, and without a space.
const SPACE_ALERTS_MAX: usize = 20;
const ALL_SPACES_ALERTS_MAX: usize = 500;
const CLUSTER_ALERTS_MAX: usize = 200;
/// The subject of the alert that counts the findings beyond a limit.
const OVERFLOW: &str = "overflow";
/// More findings with one identity do not change the level.
const LEVEL_COUNT_MAX: usize = 3;
const TEXT_BYTES_MAX: usize = 1_000;
/// The interval of heartbeats, and of retries once [`QUICK_ATTEMPTS`] have failed. Rounds are 20 s apart, so this selects
/// every third one.
const PAUSE_MS: u64 = 45_000;
const QUICK_ATTEMPTS: usize = 3;

/// The findings of one round, by the ID of their alert. Each set has its errors first.
type Groups = BTreeMap<String, BTreeSet<Finding>>;

/// The state of all alerts. Copies on different nodes can be merged in any order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tracker {
    /// The time of the last round, in milliseconds. It follows the cluster time, but never goes back.
    clock: u64,
    alerts: BTreeMap<String, Alert>,
    /// The last request to each target, by the target's version.
    attempts: BTreeMap<String, Attempt>,
}

/// The result of a request to a target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Attempt {
    /// Counts the requests, so that a merge keeps the latest.
    number: u64,
    pub(crate) at_ms: u64,
    pub(crate) error: Option<String>,
    /// The number of consecutive failures.
    pub(crate) failures: usize,
    pub(crate) rejections: Rejections,
}

/// What a target's rejections have shown about the alerts that wait for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Rejections {
    /// The number of entries in the next message, while a rejected batch is being split.
    pub(crate) batch_len_max: Option<usize>,
    /// The keys of the entries that were rejected by themselves, in the order of their next attempts.
    pub(crate) keys: Vec<String>,
}

impl Tracker {
    /// Applies one round of checks.
    pub(crate) fn observe(&mut self, observation: &Observation) {
        let now_ms = observation.now_ms;
        let clock = now_ms.max(self.clock + CLOCK_STEP_MS);
        self.clock = clock;
        let mut groups = self.group(&observation.report.findings);
        self.admit(&mut groups);
        let silent = observation.silent_nodes();
        for (id, alert) in &mut self.alerts {
            let findings = groups.remove(id).unwrap_or_default();
            if let Some(finding) = combine(&findings) {
                alert.seen_without.clone_from(&silent);
                alert.update_finding(finding, clock);
            }
            let rounds = observation.improvement_rounds(alert, &silent);
            alert.observe(level_of(&findings), rounds, RoundTime { clock, now_ms });
            alert.remind(clock);
        }
    }

    /// The entries that a target is due while these silences are active.
    pub(crate) fn entries(&self, target: &AlertTarget, silences: &[Silence]) -> Vec<Entry> {
        let pending = self.pending(target, silences);
        if target.format == AlertFormat::Json || pending.is_empty() {
            return pending.into_iter().map(Entry::single).collect();
        }
        let known = self.alerts.iter().filter(|(id, alert)| {
            alert.is_firing()
                && alert.is_known_to(target)
                && pending.iter().all(|change| change.id != **id)
        });
        let known = Vec::from_iter(known.map(|(id, alert)| alert.notification(id, target)));
        Entry::grouped(pending, &known, self.clock)
    }

    /// Drops the resolutions of problems that a filter or a silence has kept from a target, so that they are not sent when
    /// the silence expires.
    pub(crate) fn drop_unwanted_resolutions(
        &mut self,
        targets: &[AlertTarget],
        silences: &[Silence],
    ) {
        for (id, alert) in &mut self.alerts {
            for target in webhooks(targets) {
                if !alert.is_firing()
                    && alert.is_undelivered(target)
                    && !alert.is_wanted_by(id, target, silences)
                {
                    alert.mark_delivered(target.version.clone(), alert.changed_at);
                }
            }
        }
    }

    /// Whether an open alert reaches nobody, because every webhook that should receive it keeps failing.
    pub(crate) fn has_undeliverable_alert(
        &self,
        targets: &[AlertTarget],
        silences: &[Silence],
    ) -> bool {
        let keeps_failing = |target: &AlertTarget| {
            self.last_attempt(target)
                .is_some_and(|attempt| attempt.failures >= QUICK_ATTEMPTS)
        };
        let mut open = self.alerts.iter().filter(|(_, alert)| alert.is_firing());
        open.any(|(id, alert)| {
            let mut recipients = webhooks(targets)
                .filter(|target| alert.is_wanted_by(id, target, silences))
                .peekable();
            recipients.peek().is_some()
                && recipients.all(|target| keeps_failing(target) && alert.is_undelivered(target))
        })
    }

    pub(crate) fn alert_ids(&self) -> impl Iterator<Item = &String> {
        self.alerts.keys()
    }

    /// The changes that a target has not received: those without a space first, and then the oldest.
    fn pending(&self, target: &AlertTarget, silences: &[Silence]) -> Vec<Notification> {
        let alerts = self.alerts.iter();
        let pending = alerts.filter(|(id, alert)| {
            alert.is_undelivered(target) && alert.is_wanted_by(id, target, silences)
        });
        let mut pending = Vec::from_iter(pending.map(|(id, alert)| alert.notification(id, target)));
        pending.sort_by_key(|alert| {
            let finding = &alert.finding;
            (finding.space.is_some(), alert.changed_at, finding.severity)
        });
        pending
    }

    pub(crate) fn last_attempt(&self, target: &AlertTarget) -> Option<&Attempt> {
        self.attempts.get(&target.version)
    }

    /// Records the result of a request with these notifications.
    pub(crate) fn record(
        &mut self,
        target: &AlertTarget,
        sent: &[Notification],
        result: Result<(), String>,
        now_ms: u64,
    ) {
        let attempt = self.attempts.entry(target.version.clone()).or_default();
        attempt.number = now_ms.max(attempt.number + 1);
        attempt.at_ms = now_ms;
        attempt.error = result.err();
        if attempt.error.is_some() {
            attempt.failures += 1;
            return;
        }
        attempt.failures = 0;
        for notification in sent {
            if let Some(alert) = self.alerts.get_mut(&notification.id) {
                alert.mark_delivered(target.version.clone(), notification.changed_at);
            }
        }
    }

    /// Remembers a target's rejections for the next round.
    pub(crate) fn set_rejections(&mut self, target: &AlertTarget, rejections: Rejections) {
        if let Some(attempt) = self.attempts.get_mut(&target.version) {
            attempt.rejections = rejections;
        }
    }

    /// Merges another node's copy. The latest change of each alert wins, and deliveries by either node count.
    pub(crate) fn merge(&mut self, mut other: Self) {
        if other.clock > self.clock {
            std::mem::swap(self, &mut other);
        }
        for (version, attempt) in other.attempts {
            let own = self.attempts.entry(version).or_default();
            if attempt.number > own.number {
                *own = attempt;
            }
        }
        // The newer copy may have removed the resolutions that would overrule such an old one.
        if self.clock - other.clock >= RETENTION_MS {
            return;
        }
        for (id, mut alert) in other.alerts {
            if let Some(own) = self.alerts.get_mut(&id) {
                if alert.changed_at > own.changed_at {
                    std::mem::swap(own, &mut alert);
                }
                for (version, changed_at) in alert.delivered {
                    own.mark_delivered(version, changed_at);
                }
            } else if alert.was_announced() {
                self.alerts.insert(id, alert);
            }
        }
    }

    /// Removes expired alerts, and the state of targets that no longer exist.
    pub(crate) fn prune(&mut self, targets: &[AlertTarget]) {
        let exists = |version: &String| targets.iter().any(|target| target.version == *version);
        self.attempts.retain(|version, _| exists(version));
        self.alerts.retain(|_, alert| {
            alert.delivered.retain(|version, _| exists(version));
            let is_needed = is_recent(alert, self.clock) || alert.has_outdated_target();
            is_needed && !alert.is_forgotten()
        });
    }

    /// A hash that changes with announcements and deliveries, but not with every round.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (id, alert) in self
            .alerts
            .iter()
            .filter(|(_, alert)| alert.was_announced())
        {
            (id, alert.changed_at, &alert.delivered).hash(&mut hasher);
        }
        for (version, attempt) in &self.attempts {
            (version, &attempt.error).hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Assigns findings to alerts. `hearth doctor` lists a problem of all responding nodes without a node, so the same
    /// problem gains or loses its node when another node stops or starts. It then still belongs to its firing alert.
    fn group(&self, findings: &[Finding]) -> Groups {
        let mut groups = Groups::new();
        for finding in findings {
            let own_id = id_of(finding);
            let mut is_covered = false;
            for (id, alert) in &self.alerts {
                if alert.is_firing() && differs_only_in_scope(&alert.finding, finding) {
                    is_covered |= alert.finding.node.is_none();
                    let group = groups.entry(id.clone()).or_default();
                    group.insert(Finding {
                        node: alert.finding.node.clone(),
                        ..finding.clone()
                    });
                }
            }
            if !is_covered || self.alerts.get(&own_id).is_some_and(Alert::is_firing) {
                groups.entry(own_id).or_default().insert(finding.clone());
            }
        }
        groups
    }

    /// Creates alerts for new groups, errors first. Groups beyond a limit are counted in one further alert.
    fn admit(&mut self, groups: &mut Groups) {
        let mut counts: BTreeMap<Option<String>, usize> = BTreeMap::new();
        let mut in_spaces = 0;
        for alert in self.alerts.values() {
            if is_recent(alert, self.clock) && alert.finding.subject.as_deref() != Some(OVERFLOW) {
                *counts.entry(alert.finding.space.clone()).or_default() += 1;
                in_spaces += usize::from(alert.finding.space.is_some());
            }
        }
        let new = groups
            .iter()
            .filter(|(id, _)| !self.alerts.contains_key(*id));
        let new = new.filter_map(|(id, group)| Some((group.first()?, id)));
        let mut excess: BTreeMap<Option<String>, Vec<Severity>> = BTreeMap::new();
        for (finding, id) in new.collect::<BTreeSet<_>>() {
            let count = counts.entry(finding.space.clone()).or_default();
            let full_scope = match finding.space {
                Some(_) if *count >= SPACE_ALERTS_MAX => Some(finding.space.clone()),
                Some(_) => (in_spaces >= ALL_SPACES_ALERTS_MAX).then_some(None),
                None => (*count >= CLUSTER_ALERTS_MAX).then_some(None),
            };
            if let Some(space) = full_scope {
                excess.entry(space).or_default().push(finding.severity);
            } else {
                *count += 1;
                in_spaces += usize::from(finding.space.is_some());
                self.alerts.insert(id.clone(), Alert::new(finding.clone()));
            }
        }
        for (space, severities) in excess {
            let finding = overflow(space, &severities);
            let id = id_of(&finding);
            groups.insert(id.clone(), BTreeSet::from([finding.clone()]));
            self.alerts.entry(id).or_insert_with(|| Alert::new(finding));
        }
    }
}

impl Attempt {
    /// Whether enough time has passed for the next heartbeat, or for a retry after many failures.
    pub(crate) fn is_pause_over(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.at_ms) >= PAUSE_MS
    }

    pub(crate) fn is_retry_due(&self, now_ms: u64) -> bool {
        self.failures < QUICK_ATTEMPTS || self.is_pause_over(now_ms)
    }
}

/// The ID of a finding's alert.
pub(crate) fn id_of(finding: &Finding) -> String {
    let identity = (
        &finding.check,
        &finding.node,
        &finding.space,
        &finding.subject,
    );
    let hash = Sha256::digest(serde_json::to_vec(&identity).expect("strings have a JSON form"));
    hash[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

fn webhooks(targets: &[AlertTarget]) -> impl Iterator<Item = &AlertTarget> {
    targets
        .iter()
        .filter(|target| target.format != AlertFormat::Heartbeat)
}

fn is_recent(alert: &Alert, clock: u64) -> bool {
    alert.is_firing() || clock.saturating_sub(alert.changed_at.max(alert.seen_at)) < RETENTION_MS
}

/// Whether both findings describe the same problem, one for a node and the other for all nodes.
fn differs_only_in_scope(left: &Finding, right: &Finding) -> bool {
    left.node.is_some() != right.node.is_some()
        && left.check == right.check
        && left.space == right.space
        && left.subject == right.subject
        && left.problem == right.problem
}

fn level_of(findings: &BTreeSet<Finding>) -> Level {
    let count = |severity: Severity| {
        let matching = findings.iter().filter(|found| found.severity == severity);
        matching.take(LEVEL_COUNT_MAX).count()
    };
    Level {
        errors: count(Severity::Error),
        warnings: count(Severity::Warning),
    }
}

/// Returns the most severe finding, with the problems of all.
fn combine(findings: &BTreeSet<Finding>) -> Option<Finding> {
    let mut combined = findings.first()?.clone();
    let problems: Vec<_> = findings.iter().map(|found| &*found.problem).collect();
    combined.problem = problems.join("; ");
    truncate(&mut combined.problem, TEXT_BYTES_MAX);
    truncate(&mut combined.remedy, TEXT_BYTES_MAX);
    Some(combined)
}

fn overflow(space: Option<String>, severities: &[Severity]) -> Finding {
    Finding {
        severity: severities.iter().copied().fold(Severity::Warning, Ord::min),
        check: crate::CHECK.to_owned(),
        node: None,
        space,
        subject: Some(OVERFLOW.to_owned()),
        problem: format!(
            "the limit on alerts is reached; further findings: {}",
            severities.len()
        ),
        remedy: "run `hearth doctor` to see all findings".to_owned(),
        caused_by: None,
        silenced_until_ms: None,
    }
}
