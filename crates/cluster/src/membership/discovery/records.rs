//! The store records in which nodes announce their peer addresses, and the removal of stale ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use protocol::NodeId;
use serde::{Deserialize, Serialize};
use store::{Error, Precondition, Revision, Store, unless_conflict};
use tokio::time::Instant;

use crate::membership::Members;

/// A record's key is `peers/<node id>`. No other part of any release lists or watches this prefix.
pub(super) const PREFIX: &str = "peers/";

/// How long a node must be absent from gossip before its record is removed. A partitioned node writes it again.
pub(super) const GONE_AFTER: Duration = Duration::from_hours(1);

/// The most records that one check removes.
const REMOVALS_MAX: usize = 64;

/// The records, by node id.
pub(super) type Records = BTreeMap<String, Record>;

/// A record as it was listed.
pub(super) struct Record {
    /// `None` if the value cannot be read.
    pub(super) address: Option<SocketAddr>,
    revision: Revision,
}

/// The stored value.
#[derive(Serialize, Deserialize)]
struct Announcement {
    address: SocketAddr,
}

/// Tracks the record revision of each node that is absent from gossip, and when this node first saw it absent. Uses
/// only the local clock.
#[derive(Default)]
pub(super) struct AbsenceTracker(BTreeMap<String, (Revision, Instant)>);

impl AbsenceTracker {
    /// Updates the tracker from a listing, and returns the nodes whose records should be removed.
    pub(super) fn update(
        &mut self,
        records: &Records,
        members: &Members,
        now: Instant,
    ) -> Vec<(String, Revision)> {
        let before = std::mem::take(&mut self.0);
        let mut gone = Vec::new();
        for (node, record) in records {
            if members.contains_key(node.as_str()) {
                continue;
            }
            let since = match before.get(node) {
                Some(&(revision, since)) if revision == record.revision => since,
                _ => now,
            };
            if now.duration_since(since) >= GONE_AFTER && gone.len() < REMOVALS_MAX {
                gone.push((node.clone(), record.revision));
            }
            self.0.insert(node.clone(), (record.revision, since));
        }
        gone
    }
}

pub(super) async fn list(store: &dyn Store) -> Result<Records, Error> {
    let listing = store.list(PREFIX).await?;
    let records = listing.entries.into_iter().filter_map(|entry| {
        let value = entry.decode::<Announcement>().ok();
        let record = Record {
            address: value.map(|value| value.address),
            revision: entry.revision,
        };
        Some((entry.key.strip_prefix(PREFIX)?.to_owned(), record))
    });
    Ok(records.collect())
}

pub(super) async fn announce(
    store: &dyn Store,
    node: &NodeId,
    address: SocketAddr,
) -> Result<(), Error> {
    let value = serde_json::to_vec(&Announcement { address }).expect("an address has a JSON form");
    let key = format!("{PREFIX}{node}");
    store.put(&key, value.into(), None).await?;
    Ok(())
}

/// Removes records, except those that were written or removed meanwhile.
pub(super) async fn remove(store: &dyn Store, gone: Vec<(String, Revision)>) -> Result<(), Error> {
    for (node, revision) in gone {
        let key = format!("{PREFIX}{node}");
        unless_conflict(store.delete(&key, Some(Precondition::At(revision))).await)?;
    }
    Ok(())
}
