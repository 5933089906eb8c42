//! Rate-limits changes to this node's gossip entries, to keep the node within its bandwidth share.
//!
//! An entry is a single value, such as `load`, or part of a list, such as `hint:<key>`. Each batch contains all changed
//! single values, and as many list entries as the [`Pace`] allows. The delay before the next batch is proportional to
//! its size.

use std::collections::BTreeMap;

use foldhash::HashMap;
use tokio::time::Instant;

use super::pace::Pace;

/// Changes to this key skip the delay, because peers must learn immediately that a node is draining or cannot run
/// functions.
const URGENT_KEY: &str = "status";

/// Compressed size of chitchat's per-node header: the ID and two versions.
const HEAD_BYTES: usize = 48;

/// Compressed overhead of one chitchat entry: two lengths and a version.
const ENTRY_BYTES: usize = 7;

/// A key with its new value; `None` deletes it.
pub(super) type Change = (String, Option<String>);

/// This node's published entries and pending changes.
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
        for key in self.waiting_round_robin(entries) {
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

    /// Orders the pending keys. Each list has one queue for added and deleted keys, and one for changed values. The
    /// queues are served round-robin, so that many images or busy functions cannot delay the hint for a new instance.
    fn waiting_round_robin(&self, entries: &BTreeMap<String, String>) -> Vec<String> {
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
