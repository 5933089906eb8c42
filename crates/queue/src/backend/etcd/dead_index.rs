//! The task that counts the cluster's dead letters by function. Keys do not name the function, so each node reads every
//! dead letter once.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;
use std::time::Duration;

use etcd_client::GetOptions;
use tokio::time::{Instant, sleep};

use super::keys::{DeadKey, Range};
use super::search::pages;
use super::shared::Shared;
use crate::backend::Error;
use crate::backend::dead_usage::{DeadCharge, pause_after_count};
use crate::backend::lease_table::micros;

/// The keys of dead letters up to this age are listed in every round. Older ones are listed only if their number has
/// changed.
const RECENT: Duration = Duration::from_secs(30);

/// The dead letters that this node has read; `None` for one that cannot be decoded.
pub(super) type DeadIndex = HashMap<DeadKey, Option<DeadCharge>>;

impl Shared {
    /// Keeps this node's count of the dead letters up to date.
    pub(super) async fn watch_dead_letters(&self) -> ! {
        loop {
            let started = Instant::now();
            match self.update_dead_index().await {
                Ok(()) => self.publish_dead_usage(),
                Err(error) => tracing::debug!(%error, "counting dead letters failed"),
            }
            sleep(pause_after_count(started.elapsed())).await;
        }
    }

    /// Reads the new dead letters, and forgets those that are gone.
    async fn update_dead_index(&self) -> Result<(), Error> {
        if self.state.lock().stats().dead == 0 {
            *self.dead_index.lock() = DeadIndex::new();
            return Ok(());
        }
        let boundary = self.clock.now().saturating_sub(micros(RECENT));
        let is_old = |key: &DeadKey| key.position <= boundary;
        let Range { from, end } = self.keys.dead_until(boundary);
        let count = GetOptions::new().with_range(end).with_count_only();
        let old_stored = self.get(from.into_bytes(), count).await?.count();
        let old_known = (self.dead_index.lock().keys().filter(|key| is_old(key))).count();
        let are_old_known = usize::try_from(old_stored) == Ok(old_known);
        let range = if are_old_known {
            self.keys.dead_after(boundary)
        } else {
            self.keys.all_dead()
        };
        let mut stored = HashSet::new();
        self.each_key(range, |key| {
            stored.extend(self.keys.dead_of(key));
            ControlFlow::Continue(())
        })
        .await?;
        (self.dead_index.lock())
            .retain(|key, _| stored.remove(key) || (are_old_known && is_old(key)));
        let unknown = Vec::from_iter(stored);
        for keys in pages(&unknown) {
            self.read_letters(keys).await?;
        }
        Ok(())
    }

    fn publish_dead_usage(&self) {
        let mut usage = self.options.empty_dead_usage();
        for letter in self.dead_index.lock().values().flatten() {
            usage.add(letter);
        }
        self.state.lock().dead_usage = usage;
    }
}
