//! Counts the relayed connections of each space.

use std::collections::HashMap;
use std::sync::Arc;

use cluster::peer::relay::RelayRejection;
use parking_lot::Mutex;
use protocol::Space;

#[derive(Debug, Default)]
pub(crate) struct ConnectionCounts(Mutex<HashMap<Space, usize>>);

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(super) struct Permit(Arc<ConnectionCounts>, Space);

impl ConnectionCounts {
    pub(super) fn admit(
        self: &Arc<Self>,
        space: &Space,
        max: usize,
    ) -> Result<Permit, RelayRejection> {
        let mut counts = self.0.lock();
        let count = counts.get(space).copied().unwrap_or(0);
        if count >= max {
            return Err(RelayRejection::Full(max));
        }
        counts.insert(space.clone(), count + 1);
        metrics::gauge!("hearth_private_connections").increment(1);
        Ok(Permit(Arc::clone(self), space.clone()))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock();
        if let Some((space, count @ 2..)) = counts.remove_entry(&self.1) {
            counts.insert(space, count - 1);
        }
        metrics::gauge!("hearth_private_connections").decrement(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_space_has_its_own_limit() {
        let counts = Arc::new(ConnectionCounts::default());
        let admit = |space: &str| counts.admit(&space.parse().unwrap(), 2);
        let held = [admit("one").unwrap(), admit("one").unwrap()];
        assert_eq!(admit("one").unwrap_err(), RelayRejection::Full(2));
        assert!(admit("two").is_ok());
        drop(held);
        assert!(counts.0.lock().is_empty());
    }
}
