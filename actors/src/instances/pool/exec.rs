//! Commands that users run inside the instances of a pool. See docs/adr/0075.

use std::sync::Arc;

use protocol::InstanceId;

use super::{ConnectionHold, Pool, PooledInstanceState};

impl Pool {
    /// Like [`Pool::hold`], but also for an instance that is suspended, since a user may want to find out why it is
    /// unhealthy.
    pub(crate) fn hold_for_command(self: &Arc<Self>, id: &InstanceId) -> Option<ConnectionHold> {
        let mut slots = self.slots.lock();
        let instance = slots.find(id)?;
        if instance.state == PooledInstanceState::Draining || instance.frozen.is_some() {
            return None;
        }
        instance.connections += 1;
        Some(ConnectionHold {
            pool: Arc::clone(self),
            id: id.clone(),
        })
    }
}
