//! Private connections to the instances of a pool. See docs/adr/0017.
//!
//! A connection takes no slot, because clients keep idle connections open, which would block the calls of a domain.

use std::net::SocketAddr;
use std::sync::Arc;

use protocol::InstanceId;
use tokio::time::Instant;

use super::{Pool, PooledInstance, PooledInstanceState};
use crate::instances::stop_reason::StopReason;

/// Keeps an instance from counting as idle until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionHold {
    pub(super) pool: Arc<Pool>,
    pub(super) id: InstanceId,
}

impl Pool {
    /// The instances that can accept a private connection now, with their addresses.
    pub(crate) fn private_addresses(&self) -> Vec<(InstanceId, SocketAddr)> {
        let slots = self.slots.lock();
        let awake = slots
            .instances
            .iter()
            .filter(|instance| instance.is_awake());
        let address = |instance: &PooledInstance| {
            Some((instance.id.clone(), instance.invoke.private_address()?))
        };
        awake.filter_map(address).collect()
    }

    /// Counts a connection to an instance. Returns `None` if the instance is frozen or out of service.
    pub(crate) fn hold(self: &Arc<Self>, id: &InstanceId) -> Option<ConnectionHold> {
        let mut slots = self.slots.lock();
        let instance = slots.find(id).filter(|instance| instance.is_awake())?;
        instance.connections += 1;
        Some(ConnectionHold {
            pool: Arc::clone(self),
            id: id.clone(),
        })
    }
}

impl ConnectionHold {
    /// Whether the instance is draining or gone.
    pub(crate) fn is_draining(&self) -> bool {
        let mut slots = self.pool.slots.lock();
        let instance = slots.find(&self.id);
        instance.is_none_or(|instance| instance.state == PooledInstanceState::Draining)
    }

    /// Drains the instance, so that the client cannot reconnect to it.
    pub(crate) fn drain(&self, reason: StopReason) {
        self.pool.drain(&self.id, reason);
    }
}

impl Drop for ConnectionHold {
    fn drop(&mut self) {
        if let Some(instance) = self.pool.slots.lock().find(&self.id) {
            instance.connections = instance.connections.saturating_sub(1);
            instance.idle_since = Instant::now();
        }
        if self.is_draining() {
            self.pool.request_check();
        }
    }
}

impl PooledInstance {
    fn is_awake(&self) -> bool {
        self.state == PooledInstanceState::Open && self.frozen.is_none()
    }
}
