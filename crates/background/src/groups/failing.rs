//! Tells all nodes which functions with groups are failing, for `delivery.whenFull`.
//!
//! Only the node that holds a group's next delivery sees it fail. That node stores a mark at
//! `group-failing/<space>/<function>/<expiry>`, which it renews after further failures and removes after a success.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::time::duration_ms;
use protocol::{FunctionId, Space};
use queue::Delivery;
use store::{Error as StoreError, GroupCommit, Store, Transaction, Write};
use support::clock::now_ms;

use super::timers::{self, Timer};

const PREFIX: &str = "group-failing/";

/// How long a mark outlasts the function's next attempt, at least. Marks are renewed at most this often.
const MARGIN_MS: u64 = 60_000;

type FunctionKey = (Space, FunctionId);

/// The functions whose latest attempt has failed.
#[derive(Debug)]
pub(crate) struct FailingFunctions {
    store: Arc<dyn Store>,
    commits: GroupCommit,
    /// When the marks that this node has stored expire.
    marks: Mutex<HashMap<FunctionKey, u64>>,
}

impl FailingFunctions {
    pub(super) fn new(store: Arc<dyn Store>, commits: GroupCommit) -> Self {
        Self {
            store,
            commits,
            marks: Mutex::default(),
        }
    }

    /// Marks the function of a delivery as failing. Its next attempt is expected to end within `next_within`.
    pub(crate) async fn record_failure(&self, delivery: &Delivery, next_within: Duration) {
        let function = function_of(delivery);
        let now_ms = now_ms();
        let needed_ms = now_ms + duration_ms(next_within) + MARGIN_MS;
        let until_ms = needed_ms + MARGIN_MS;
        let previous_ms = {
            let mut marks = self.marks.lock();
            if marks
                .get(&function)
                .is_some_and(|marked_ms| *marked_ms >= needed_ms)
            {
                return;
            }
            marks.retain(|_, marked_ms| *marked_ms > now_ms);
            marks.insert(function.clone(), until_ms)
        };
        let [mark, timer] = keys(&function, until_ms);
        let removal = Timer::Remove(vec![mark.clone()]).encode();
        let mut writes = vec![Write::Put(mark, Bytes::new()), Write::Put(timer, removal)];
        if let Some(previous_ms) = previous_ms {
            writes.extend(keys(&function, previous_ms).map(Write::Delete));
        }
        if !self.commit(writes).await {
            self.marks.lock().remove(&function);
        }
    }

    /// Removes this node's mark for the function of a delivery, if there is one.
    pub(crate) async fn record_success(&self, delivery: &Delivery) {
        if self.marks.lock().is_empty() {
            return;
        }
        let function = function_of(delivery);
        let marked_ms = self.marks.lock().remove(&function);
        if let Some(until_ms) = marked_ms {
            let writes = keys(&function, until_ms).map(Write::Delete);
            Box::pin(self.commit(writes.into())).await;
        }
    }

    /// Whether any node has marked the function of a delivery.
    pub(super) async fn contains(&self, delivery: &Delivery) -> Result<bool, StoreError> {
        let prefix = format!("{PREFIX}{}/{}/", delivery.space, delivery.function_id);
        let [expired, _] = keys(&function_of(delivery), now_ms());
        let current = self.store.list_page(&prefix, Some(&expired), 1).await?;
        Ok(!current.is_empty())
    }

    /// Returns `false` after an error. A mark that was not removed expires.
    async fn commit(&self, writes: Vec<Write>) -> bool {
        let transaction = Transaction {
            preconditions: Vec::new(),
            writes,
        };
        let committed = self.commits.commit(transaction).await;
        committed
            .inspect_err(
                |error| tracing::debug!(%error, "cannot update the mark of a failing function"),
            )
            .is_ok()
    }
}

fn function_of(delivery: &Delivery) -> FunctionKey {
    (delivery.space.clone(), delivery.function_id.clone())
}

/// The keys of a mark, and of the timer that removes it.
fn keys((space, function_id): &FunctionKey, until_ms: u64) -> [String; 2] {
    [
        format!("{PREFIX}{space}/{function_id}/{until_ms:016}"),
        timers::key(until_ms, &format!("{space}/{function_id}.failing")),
    ]
}
