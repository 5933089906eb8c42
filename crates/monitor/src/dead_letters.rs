//! Searches, redrives and deletes the dead letters of the whole cluster, whether each node has its own or all share them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use protocol::Space;
use protocol::time::unix_ms;
use queue::DlqEntry;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::Monitor;
use crate::api::{
    DeadLetterFilter, DeadLetterReason, DeadLetterSearch, DeadLettersChanged, MissingNode,
};
use crate::requests::{ChangeDeadLetters, SearchDeadLetters};

mod describe;

pub use describe::{detail, summary};

/// How long a node may search, and how long it may then change what it found.
pub(crate) const TIME_MAX: Duration = Duration::from_secs(10);
/// The page size for reading dead letters, each of which includes its event.
const PAGE_LEN: usize = 100;

/// The dead letters that a request concerns.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Selection {
    /// Restricts the selection to one space.
    pub space: Option<Space>,
    pub filter: DeadLetterFilter,
}

/// What to do with dead letters.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Change {
    /// Queue them again.
    Redrive,
    /// Delete them.
    Delete,
}

impl Monitor {
    /// Counts the selected dead letters and returns the newest `limit`. The event is included only if the filter has
    /// exactly one ID.
    pub async fn search_dead_letters(
        &self,
        selection: &Selection,
        limit: usize,
    ) -> DeadLetterSearch {
        let own = Box::pin(self.search_here(selection, limit));
        if self.shares_dead_letters {
            return own.await;
        }
        let request = SearchDeadLetters {
            selection: selection.clone(),
            limit,
        };
        let parts = self.gather(request, own).await;
        let mut found = DeadLetterSearch {
            missing: parts.missing(),
            ..DeadLetterSearch::default()
        };
        for (_, part) in parts.answers {
            found.total += part.total;
            found.reasons.extend(part.reasons);
            found.dead_letters.extend(part.dead_letters);
            found.missing.extend(part.missing);
        }
        found.compact(limit);
        found
    }

    /// Redrives or deletes the selected dead letters.
    pub async fn change_dead_letters(
        &self,
        selection: &Selection,
        change: Change,
    ) -> DeadLettersChanged {
        let own = Box::pin(self.change_here(selection, change));
        if self.shares_dead_letters {
            return own.await;
        }
        let request = ChangeDeadLetters {
            selection: selection.clone(),
            change,
        };
        let parts = self.gather(request, own).await;
        let mut sum = DeadLettersChanged {
            missing: parts.missing(),
            ..DeadLettersChanged::default()
        };
        for (_, part) in parts.answers {
            sum.changed += part.changed;
            sum.remaining += part.remaining;
            sum.missing.extend(part.missing);
        }
        sum
    }

    pub(crate) async fn search_here(
        &self,
        selection: &Selection,
        limit: usize,
    ) -> DeadLetterSearch {
        let describe = match selection.filter.ids.as_deref() {
            Some([_]) => detail,
            _ => summary,
        };
        let mut found = DeadLetterSearch::default();
        let scanned = self.scan(selection, |entry| {
            let letter = describe(entry);
            found.total += 1;
            found.reasons.push(DeadLetterReason {
                space: letter.space.clone(),
                function_id: letter.function_id.clone(),
                code: letter.code.clone(),
                message: letter.message.clone(),
                count: 1,
            });
            found.dead_letters.push(letter);
            if found.total.is_multiple_of(PAGE_LEN) {
                found.compact(limit);
            }
        });
        let error = scanned.await.err();
        found.missing.extend(error);
        found.compact(limit);
        found
    }

    pub(crate) async fn change_here(
        &self,
        selection: &Selection,
        change: Change,
    ) -> DeadLettersChanged {
        // Collect all IDs first, so that a delivery that fails again immediately is not redriven twice.
        let mut ids = Vec::new();
        let error = self
            .scan(selection, |entry| {
                ids.push((summary(entry).accepted_at_ms, entry.delivery.id));
            })
            .await
            .err();
        // Events join their groups again in the order in which they were accepted.
        ids.sort_by_key(|(accepted_at_ms, _)| *accepted_at_ms);
        let mut result = DeadLettersChanged {
            changed: 0,
            remaining: ids.len(),
            missing: Vec::from_iter(error),
        };
        let until = Instant::now() + TIME_MAX;
        for (_, id) in ids.into_iter().take_while(|_| Instant::now() < until) {
            let outcome = match change {
                Change::Redrive => Box::pin(self.emitter.redrive(id)).await,
                Change::Delete => Box::pin(self.emitter.purge(id)).await,
            };
            match outcome {
                Ok(is_changed) => result.changed += usize::from(is_changed),
                Err(error) => {
                    result.missing.push(self.failed_here(error.to_string()));
                    break;
                }
            }
            result.remaining -= 1;
        }
        result
    }

    /// Visits the selected dead letters of this node's queue.
    async fn scan(
        &self,
        selection: &Selection,
        mut visit: impl FnMut(&DlqEntry),
    ) -> Result<(), MissingNode> {
        let queue = self.emitter.queue();
        let mut visit_page = |page: &[DlqEntry]| {
            page.iter()
                .filter(|entry| selection.contains(entry))
                .for_each(&mut visit);
        };
        let scan = async {
            let _permit = self.searches.acquire().await;
            if let Some(ids) = &selection.filter.ids {
                for id in ids.iter().filter_map(|id| id.parse().ok()) {
                    visit_page(queue.find_in_dlq(id).await?.as_slice());
                }
                return Ok::<_, queue::Error>(());
            }
            let mut after = 0;
            loop {
                let page = match &selection.space {
                    Some(space) => queue.list_dlq_of(space, after, PAGE_LEN).await?,
                    None => queue.list_dlq(after, PAGE_LEN).await?,
                };
                visit_page(&page);
                match page.last() {
                    Some(last) if page.len() >= PAGE_LEN => after = last.position,
                    _ => return Ok(()),
                }
            }
        };
        match tokio::time::timeout(TIME_MAX, scan).await {
            Ok(scanned) => scanned.map_err(|error| self.failed_here(error.to_string())),
            Err(_) => Err(self.failed_here(format!(
                "not all dead letters were read within {TIME_MAX:?}"
            ))),
        }
    }

    fn failed_here(&self, error: String) -> MissingNode {
        MissingNode {
            node: self.control.node_name.to_string(),
            error,
        }
    }
}

impl Selection {
    fn contains(&self, entry: &DlqEntry) -> bool {
        let filter = &self.filter;
        let delivery = &entry.delivery;
        self.space
            .as_ref()
            .is_none_or(|space| *space == delivery.space)
            && filter
                .function
                .as_ref()
                .is_none_or(|id| *id == delivery.function_id)
            && filter
                .code
                .as_ref()
                .is_none_or(|code| code == entry.reason.code.as_str())
            && filter
                .until_ms
                .is_none_or(|until| unix_ms(entry.died_at) <= until)
    }
}

impl DeadLetterSearch {
    /// Joins equal reasons, and keeps the newest dead letters.
    fn compact(&mut self, limit: usize) {
        let mut reasons = BTreeMap::<_, DeadLetterReason>::new();
        for reason in self.reasons.drain(..) {
            let key = (
                reason.space.clone(),
                reason.function_id.clone(),
                reason.code.clone(),
            );
            reasons
                .entry(key)
                .and_modify(|known| known.count += reason.count)
                .or_insert(reason);
        }
        self.reasons.extend(reasons.into_values());
        self.reasons.sort_by_key(|reason| Reverse(reason.count));
        self.dead_letters
            .sort_by_key(|letter| Reverse(letter.died_at_ms));
        self.dead_letters.truncate(limit);
    }
}
