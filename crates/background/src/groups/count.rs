//! Counts the members that wait for their turn. Released members are left out, because a queue counts them.
//!
//! There is no stored counter, which every sender would have to write. The count reads small groups whole, and only the
//! start of a large one, whose remaining keys the store counts.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use store::{Entry, Error as StoreError};

use super::members::{Selection, StoredMember};
use super::view::HEAD;
use super::{Groups, PREFIX};

/// The keys per page: at first and after a large group, and at most. etcd visits all remaining keys for each page.
const PAGE_LEN_MIN: usize = 128;
const PAGE_LEN_MAX: usize = 2_048;

/// The store counts about this many keys in the time that it needs to return one record.
const COUNTED_PER_READ: usize = 20;

/// The waiting members of some functions.
#[derive(Debug, Default)]
pub(crate) struct WaitingCounts {
    /// By the prefix of the function's keys.
    functions: BTreeMap<String, Waiting>,
    /// The effort of counting, as a number of records read.
    pub(crate) cost: usize,
}

/// The waiting members of one function.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    pub(crate) len: usize,
    /// The one that joined first.
    pub(crate) oldest: Option<StoredMember>,
}

/// The group whose keys are being read.
#[derive(Debug, Default)]
struct GroupScan {
    /// The common part of its keys, without the last slash.
    path: String,
    keys_read: usize,
    /// The released members that have not been read yet.
    released: BTreeSet<String>,
    has_waiting: bool,
}

/// An element of a group's head.
#[derive(Deserialize)]
struct Released {
    name: String,
}

impl Groups {
    /// Counts the waiting members of the selected groups, or of all. Concurrent changes may or may not be included.
    pub(crate) async fn count_waiting(
        &self,
        selection: Option<&Selection>,
    ) -> Result<WaitingCounts, StoreError> {
        let prefix = selection.map_or_else(|| PREFIX.to_owned(), Selection::prefix);
        let mut counts = WaitingCounts::default();
        let mut group = GroupScan::default();
        let mut after = None::<String>;
        let mut len = PAGE_LEN_MIN;
        loop {
            let page = self.store.list_page(&prefix, after.as_deref(), len).await?;
            for entry in &page {
                counts.add(&mut group, entry);
            }
            let Some(last) = page.last().filter(|_| page.len() == len) else {
                return Ok(counts);
            };
            let mut skipped = 0;
            if group.has_waiting {
                let keys = self.store.count(&format!("{}/", group.path)).await?;
                let released = group.released.iter();
                let unread = released.filter(|name| name.as_str() > split(&last.key).1);
                skipped = keys.saturating_sub(group.keys_read + unread.count());
                counts.of_function(&group).len += skipped;
                counts.cost += keys / COUNTED_PER_READ;
                after = Some(format!("{}/~", group.path));
            } else {
                after = Some(last.key.clone());
            }
            len = if skipped > PAGE_LEN_MAX {
                PAGE_LEN_MIN
            } else {
                PAGE_LEN_MAX.min(2 * len)
            };
        }
    }
}

impl WaitingCounts {
    pub(crate) fn into_functions(self) -> impl Iterator<Item = Waiting> {
        self.functions.into_values()
    }

    fn add(&mut self, group: &mut GroupScan, entry: &Entry) {
        let (path, name) = split(&entry.key);
        if group.path != path {
            *group = GroupScan {
                path: path.to_owned(),
                ..GroupScan::default()
            };
        }
        self.cost += 1;
        group.keys_read += 1;
        if name == HEAD {
            let released: Vec<Released> = entry.decode().unwrap_or_default();
            group.released = released.into_iter().map(|member| member.name).collect();
        } else if !group.released.remove(name) {
            let waiting = self.of_function(group);
            waiting.len += 1;
            let oldest = waiting.oldest.as_ref();
            if oldest.is_none_or(|oldest| name < oldest.name())
                && let Some(member) = StoredMember::parse(entry)
            {
                waiting.oldest = Some(member);
            }
            group.has_waiting = true;
        }
    }

    fn of_function(&mut self, group: &GroupScan) -> &mut Waiting {
        let (function, _) = split(&group.path);
        self.functions.entry(function.to_owned()).or_default()
    }
}

/// Splits a key before its last segment.
fn split(key: &str) -> (&str, &str) {
    key.rsplit_once('/').unwrap_or_default()
}
