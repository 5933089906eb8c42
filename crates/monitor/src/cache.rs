//! Caches values for one tick, so that concurrent readers share one computation.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// The maximum number of cached values per tick. Additional values are computed for each caller.
const ENTRIES_MAX: usize = 512;

type Cells<K, V> = HashMap<K, Arc<OnceCell<V>>>;

/// The values of the latest tick.
#[derive(Debug)]
pub struct TickCache<K, V>(Mutex<(u32, Cells<K, V>)>);

impl<K, V> Default for TickCache<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Hash + Eq, V: Clone> TickCache<K, V> {
    /// Returns the value of a key. Only the first caller of a tick runs `compute`; if it is cancelled, the next one does.
    pub async fn get(&self, tick: u32, key: K, compute: impl Future<Output = V>) -> V {
        self.cell(tick, key).get_or_init(|| compute).await.clone()
    }

    fn cell(&self, tick: u32, key: K) -> Arc<OnceCell<V>> {
        let (latest, cells) = &mut *self.0.lock();
        if tick > *latest {
            *latest = tick;
            cells.clear();
        }
        if cells.len() < ENTRIES_MAX {
            Arc::clone(cells.entry(key).or_default())
        } else {
            cells.get(&key).cloned().unwrap_or_default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn value_is_computed_once_for_each_key_and_tick() {
        let cache = TickCache::default();
        let slow = async {
            tokio::task::yield_now().await;
            1
        };
        assert_eq!(
            tokio::join!(cache.get(0, "a", slow), cache.get(0, "a", async { 2 })),
            (1, 1)
        );
        assert_eq!(cache.get(0, "b", async { 3 }).await, 3);
        assert_eq!(cache.get(1, "a", async { 4 }).await, 4);
    }
}
