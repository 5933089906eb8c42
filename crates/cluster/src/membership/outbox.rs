//! Decides which changes of this node's gossip entries are published now, so that they stay within its share of the traffic.
//!
//! Entries are single values, such as `load`, or belong to a list, such as `hint:<key>`. A publication has all changed single
//! values, and as many entries of lists as the [`Pace`] allows. A pause follows that grows with its size.

use std::collections::BTreeMap;

use foldhash::HashMap;
use tokio::time::Instant;

use super::pace::Pace;

/// The key whose changes end a pause: peers must learn at once that a node drains, or cannot run functions.
const URGENT_KEY: &str = "status";

/// What chitchat sends before the changes of a node, after compression: its id and two versions.
const HEAD_BYTES: usize = 48;

/// What chitchat adds to a key and its value, after compression: their lengths and a version.
const ENTRY_BYTES: usize = 7;

/// A key with its new value; `None` deletes it.
pub(super) type Change = (String, Option<String>);

/// The published entries of this node, and the changes that wait.
#[derive(Debug)]
pub(super) struct Outbox {
    published: BTreeMap<String, String>,
    /// The keys whose values differ from the published ones, and since when.
    waiting: HashMap<String, Instant>,
    paused_until: Instant,
}

impl Outbox {
    pub(super) fn new(published: BTreeMap<String, String>, now: Instant) -> Self {
        Self {
            published,
            waiting: HashMap::default(),
            paused_until: now,
        }
    }

    /// Whether the last [`Self::take`] left changes for later.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Compares the node's current entries with the published ones, and returns the changes to publish now.
    pub(super) fn take(
        &mut self,
        entries: &BTreeMap<String, String>,
        pace: Pace,
        now: Instant,
    ) -> Vec<Change> {
        self.waiting = self.differences(entries, now);
        let is_paused = now < self.paused_until && !self.waiting.contains_key(URGENT_KEY);
        if is_paused || self.waiting.is_empty() {
            return Vec::new();
        }
        let mut changes = Vec::new();
        let mut bytes = HEAD_BYTES;
        let mut list_bytes = 0;
        for key in self.waiting_in_turn(entries) {
            let value = entries.get(&key).cloned();
            let size = compressed_bytes(&key, value.as_deref());
            if list_of(&key).is_some() {
                if list_bytes as f64 >= pace.list_bytes_max() {
                    continue;
                }
                list_bytes += size;
            }
            bytes += size;
            self.waiting.remove(&key);
            match &value {
                Some(value) => self.published.insert(key.clone(), value.clone()),
                None => self.published.remove(&key),
            };
            changes.push((key, value));
        }
        self.paused_until = now + pace.pause_after(bytes);
        changes
    }

    fn differences(
        &self,
        entries: &BTreeMap<String, String>,
        now: Instant,
    ) -> HashMap<String, Instant> {
        let changed = entries
            .keys()
            .filter(|key| self.published.get(*key) != entries.get(*key));
        let deleted = self
            .published
            .keys()
            .filter(|key| !entries.contains_key(*key));
        changed
            .chain(deleted)
            .map(|key| (key.clone(), self.waiting.get(key).copied().unwrap_or(now)))
            .collect()
    }

    /// Orders the waiting keys. Each list has one queue for added and deleted keys, and one for changed values. The queues take
    /// turns, so that neither many images nor busy functions hold up the hint of a new instance.
    fn waiting_in_turn(&self, entries: &BTreeMap<String, String>) -> Vec<String> {
        let mut by_age: Vec<(Instant, &str)> = (self.waiting.iter())
            .map(|(key, since)| (*since, key.as_str()))
            .collect();
        by_age.sort_unstable();
        let mut queue_lens: HashMap<(Option<&str>, bool), usize> = HashMap::default();
        let mut turns = Vec::with_capacity(by_age.len());
        for (_, key) in by_age {
            let is_new_value = self.published.contains_key(key) && entries.contains_key(key);
            let len = queue_lens.entry((list_of(key), is_new_value)).or_default();
            turns.push((*len, key));
            *len += 1;
        }
        turns.sort_by_key(|(turn, _)| *turn);
        turns.into_iter().map(|(_, key)| key.to_owned()).collect()
    }
}

fn list_of(key: &str) -> Option<&str> {
    key.split_once(':').map(|(list, _)| list)
}

/// Estimates the size of a change in a message. Long keys are hexadecimal, and long values are JSON with the same fields on all
/// nodes.
fn compressed_bytes(key: &str, value: Option<&str>) -> usize {
    ENTRY_BYTES + key.len() / 2 + value.map_or(0, str::len) / 4
}

#[cfg(test)]
mod tests;
