//! Arranges notifications as the entries of a message. In chat messages, the alerts that one dead or drained node causes
//! share an entry.

use protocol::api::Severity;

use crate::VOLUME_NODES_CHECK;
use crate::notification::Notification;

/// How long a group waits for further alerts, which selects the second next round. A function counts as down only 30 s after
/// its node.
const GROUP_WAIT_MS: u64 = 35_000;

/// The unit that is never split across messages: one alert, or the group of one node.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    /// The changes that the entry delivers. There is at least one.
    pub(crate) changes: Vec<Notification>,
    /// The group's other open alerts, which the target already knows.
    pub(crate) unchanged: Vec<Notification>,
    /// The node that causes the alerts, if this is a group.
    pub(crate) node: Option<String>,
}

impl Entry {
    pub(crate) fn single(change: Notification) -> Self {
        Self {
            changes: vec![change],
            unchanged: Vec::new(),
            node: None,
        }
    }

    /// Groups the changes by the node that causes them, and leaves out the groups that are not due. `known` are the open
    /// alerts without a change, and `clock` is the tracker's.
    pub(crate) fn grouped(
        changes: Vec<Notification>,
        known: &[Notification],
        clock: u64,
    ) -> Vec<Self> {
        let mut entries: Vec<Self> = Vec::new();
        for change in changes {
            let node = change.finding.caused_by.clone();
            if node.is_none() {
                entries.push(Self::single(change));
            } else if let Some(group) = entries.iter_mut().find(|entry| entry.node == node) {
                group.changes.push(change);
            } else {
                let unchanged = known.iter().filter(|alert| alert.finding.caused_by == node);
                entries.push(Self {
                    changes: vec![change],
                    unchanged: unchanged.cloned().collect(),
                    node,
                });
            }
        }
        entries.retain(|entry| entry.node.is_none() || entry.is_due(clock));
        entries
    }

    /// Identifies the entry from one round to the next.
    pub(crate) fn key(&self) -> &str {
        self.node.as_deref().unwrap_or(&self.changes[0].id)
    }

    pub(crate) fn alerts(&self) -> impl Iterator<Item = &Notification> + Clone {
        self.changes.iter().chain(&self.unchanged)
    }

    /// The entry without the texts of its findings, for a service that has rejected them.
    pub(crate) fn without_texts(&self) -> Self {
        let mut entry = self.clone();
        entry.unchanged.clear();
        for change in &mut entry.changes {
            let finding = &mut change.finding;
            let subject = finding.subject.as_ref().unwrap_or(&finding.check);
            finding.problem = format!("{subject} (the service rejected the full text)");
            "run `hearth doctor` to see it".clone_into(&mut finding.remedy);
        }
        entry
    }

    /// Whether a group is worth a message now. Its other changes stay pending, and are part of its next message.
    fn is_due(&self, clock: u64) -> bool {
        if !self.alerts().any(Notification::is_firing) {
            return true;
        }
        let has_error = self.alerts().any(Notification::is_open_error);
        let is_new = !self.alerts().any(|alert| alert.is_known);
        let is_news = |change: &&Notification| {
            let finding = &change.finding;
            let is_error = finding.severity == Severity::Error;
            if !change.is_firing() {
                return change.is_known && is_error && !has_error;
            }
            // When a drained machine reboots, its node, etcd member and volumes are expected to be down.
            let affects_application =
                finding.space.is_some() && finding.check != VOLUME_NODES_CHECK;
            is_new || is_error || change.is_known || affects_application
        };
        let news = self.changes.iter().filter(is_news);
        let Some(first_at) = news.map(|change| change.changed_at).min() else {
            return false;
        };
        let may_grow = !has_error || self.alerts().any(|alert| alert.finding.space.is_some());
        // The reminders of a group are as far apart as its first alerts were.
        let is_reminder = self.changes.iter().any(|change| change.reminder);
        let waits = may_grow && (is_new || is_reminder);
        !waits || clock.saturating_sub(first_at) >= GROUP_WAIT_MS
    }
}
