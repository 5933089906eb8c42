//! Limits the number of connections per client address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use gateway_core::client::counted_address;
use parking_lot::Mutex;

/// Counts a listener's connections per address.
#[derive(Debug, Clone)]
pub(crate) struct AddressLimiter {
    open: Arc<Mutex<HashMap<IpAddr, usize>>>,
    connections_max: usize,
}

/// The permit for one connection of an address.
#[derive(Debug)]
pub(crate) struct AddressPermit {
    addresses: AddressLimiter,
    address: IpAddr,
}

impl AddressLimiter {
    /// Allows `connections_max` connections per address.
    pub(crate) fn new(connections_max: usize) -> Self {
        Self {
            open: Arc::default(),
            connections_max,
        }
    }

    /// Counts a connection. `None` if its address has reached the limit, unless `replace` closes another one.
    pub(crate) fn admit(
        &self,
        from: IpAddr,
        replace: impl FnOnce() -> bool,
    ) -> Option<AddressPermit> {
        let address = counted_address(from);
        let mut open = self.open.lock();
        let count = open.entry(address).or_default();
        if *count >= self.connections_max && !replace() {
            return None;
        }
        *count += 1;
        drop(open);
        Some(AddressPermit {
            addresses: self.clone(),
            address,
        })
    }
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        let mut open = self.addresses.open.lock();
        match open.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                open.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_counts_ipv6_networks_as_one_address() {
        let addresses = AddressLimiter::new(2);
        let admit = |from: &str| addresses.admit(from.parse().unwrap(), || false);
        let first = admit("192.0.2.1").unwrap();
        let second = admit("::ffff:192.0.2.1").unwrap();
        assert!(admit("192.0.2.1").is_none());
        let _other = admit("192.0.2.2").unwrap();
        drop(first);
        let third = admit("192.0.2.1").unwrap();
        drop((second, third));
        let _six = [admit("2001:db8::1").unwrap(), admit("2001:db8::2").unwrap()];
        assert!(admit("2001:db8::3").is_none());
        assert_eq!(
            addresses.open.lock().len(),
            2,
            "unused addresses are removed"
        );
    }
}
