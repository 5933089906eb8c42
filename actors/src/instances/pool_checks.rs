//! Check requests from pools to the executor. Repeated requests for one pool are coalesced.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::InstanceKey;
use tokio::sync::Notify;

/// The keys of pools that the executor should check; outlives the executor's incarnations. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct PoolChecks {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    keys: Mutex<HashSet<InstanceKey>>,
    notify: Notify,
}

impl PoolChecks {
    /// Requests a check of a pool.
    pub(crate) fn request(&self, key: InstanceKey) {
        self.shared.keys.lock().insert(key);
        self.shared.notify.notify_one();
    }

    /// Waits for a request and takes all requested keys.
    ///
    /// # Cancel safety
    /// Safe: keys are taken only when the future completes.
    pub(crate) async fn next(&self) -> HashSet<InstanceKey> {
        loop {
            let keys = std::mem::take(&mut *self.shared.keys.lock());
            if !keys.is_empty() {
                return keys;
            }
            self.shared.notify.notified().await;
        }
    }
}
