//! Finds the subscribers that may not have finished an event whose key has passed its window.
//!
//! Events have no records, and each node knows only its own queue. So a node with old deliveries reports the age of
//! each function's oldest one at `swept/event-backlogs/<node>`. A group's waiting events are covered by its first one.

use std::collections::HashMap;
use std::time::Duration;

use protocol::time::{duration_ms, unix_ms};
use protocol::{FunctionId, Space};
use queue::backend::Backlog;
use serde::{Deserialize, Serialize};
use store::{Error as StoreError, Store};

const PREFIX: &str = "swept/event-backlogs/";

/// How long the report of a node that is down still counts. Its deliveries may have moved to other nodes.
const REPORT_AGE_MAX_MS: u64 = 3_600_000;

/// How much later than its key a delivery may be dated.
const QUEUEING_MS: u64 = 1_000;

pub(super) type Subscriber = (Space, FunctionId);

/// When the oldest unfinished delivery of each function was accepted, if that was long ago.
#[derive(Debug, Default)]
pub(super) struct OldBacklogs(HashMap<Subscriber, u64>);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    at_ms: u64,
    oldest_ms: Vec<(Subscriber, u64)>,
}

impl OldBacklogs {
    /// Reads the reports of all nodes, and removes outdated ones.
    pub(super) async fn read(store: &dyn Store, now: u64) -> Result<Self, StoreError> {
        let mut backlogs = HashMap::new();
        for entry in store.list(PREFIX).await?.entries {
            let report = entry.decode::<Report>().ok();
            match report.filter(|report| now.abs_diff(report.at_ms) < REPORT_AGE_MAX_MS) {
                Some(report) => {
                    for (subscriber, at_ms) in report.oldest_ms {
                        let oldest_ms = backlogs.entry(subscriber).or_insert(at_ms);
                        *oldest_ms = at_ms.min(*oldest_ms);
                    }
                }
                None => store.delete(&entry.key, None).await.map(drop)?,
            }
        }
        Ok(Self(backlogs))
    }

    /// Whether one of the subscribers has unfinished work from this time or earlier.
    pub(super) fn reach(&self, subscribers: &[Subscriber], at_ms: u64) -> bool {
        subscribers
            .iter()
            .filter_map(|subscriber| self.0.get(subscriber))
            .any(|oldest_ms| *oldest_ms <= at_ms + QUEUEING_MS)
    }
}

/// Reports a node's backlogs that are older than half the window.
pub(super) async fn report(
    store: &dyn Store,
    node_name: &str,
    backlogs: Vec<Backlog>,
    window: Duration,
    now: u64,
) -> Result<(), StoreError> {
    let oldest_ms: Vec<_> = backlogs
        .into_iter()
        .map(|backlog| {
            (
                (backlog.space, backlog.function_id),
                unix_ms(backlog.oldest),
            )
        })
        .filter(|(_, at_ms)| now.saturating_sub(*at_ms) >= duration_ms(window / 2))
        .collect();
    let key = format!("{PREFIX}{node_name}");
    if !oldest_ms.is_empty() {
        let report = Report {
            at_ms: now,
            oldest_ms,
        };
        let value = serde_json::to_vec(&report).expect("a report has string keys only");
        store.put(&key, value.into(), None).await?;
    } else if store.get(&key).await?.is_some() {
        store.delete(&key, None).await?;
    }
    Ok(())
}
