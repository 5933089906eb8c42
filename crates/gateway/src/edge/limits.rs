//! Enforces the edge's limits: memory for bodies, and connections per address.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use config::settings::LimitsSettings;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes of a body that one permit stands for.
const STEP_BYTES: usize = 1024;

/// Bodies up to this size need no permits: `limits.in_flight_max` bounds their number.
const SMALL_BYTES_MAX: usize = 64 * 1024;

/// The limits of the edge, and the permits for bodies that all requests share.
#[derive(Debug)]
pub(crate) struct EdgeLimits {
    settings: LimitsSettings,
    bodies: Arc<Semaphore>,
}

/// The memory reserved for a body, released with its last byte.
#[derive(Debug)]
pub(crate) struct Room {
    bodies: Arc<Semaphore>,
    taken: Option<OwnedSemaphorePermit>,
}

/// `limits.bodies_max` is exhausted.
#[derive(Debug)]
pub(crate) struct NoRoom;

impl EdgeLimits {
    /// Starts with all permits free.
    pub(crate) fn new(settings: LimitsSettings) -> Self {
        let bytes = usize::try_from(settings.bodies_max.as_u64()).unwrap_or(usize::MAX);
        let steps = (bytes / STEP_BYTES).min(Semaphore::MAX_PERMITS);
        Self {
            settings,
            bodies: Arc::new(Semaphore::new(steps)),
        }
    }

    /// The same permits, with another size and time limit for a body that has an archive.
    pub(crate) fn for_upload(&self, bytes_max: u64, timeout: std::time::Duration) -> Self {
        let mut settings = self.settings.clone();
        (settings.body_max.0, settings.body_timeout) = (bytes_max, timeout);
        Self {
            settings,
            bodies: Arc::clone(&self.bodies),
        }
    }

    /// The largest body that is allowed and needs no reservation.
    pub(crate) fn unreserved_bytes_max(&self) -> u64 {
        self.body_max.as_u64().min(SMALL_BYTES_MAX as u64)
    }

    /// A reservation for a body that has no bytes yet.
    pub(crate) fn room(&self) -> Room {
        Room {
            bodies: Arc::clone(&self.bodies),
            taken: None,
        }
    }
}

impl Deref for EdgeLimits {
    type Target = LimitsSettings;

    fn deref(&self) -> &LimitsSettings {
        &self.settings
    }
}

impl Room {
    /// Extends the reservation to this many bytes.
    ///
    /// # Errors
    /// [`NoRoom`] when too few permits are free.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), NoRoom> {
        if bytes <= SMALL_BYTES_MAX {
            return Ok(());
        }
        let taken = self.taken.as_ref().map_or(0, |taken| taken.num_permits());
        let Some(missing) = bytes.div_ceil(STEP_BYTES).checked_sub(taken) else {
            return Ok(());
        };
        let missing = u32::try_from(missing).map_err(|_| NoRoom)?;
        let more = Arc::clone(&self.bodies).try_acquire_many_owned(missing);
        let more = more.map_err(|_| NoRoom)?;
        match &mut self.taken {
            None => self.taken = Some(more),
            Some(taken) => taken.merge(more),
        }
        Ok(())
    }

    /// Keeps the reservation until the last reference to these bytes is dropped.
    pub(crate) fn hold(self, body: Bytes) -> Bytes {
        match self.taken {
            None => body,
            Some(taken) => Bytes::from_owner(ReservedBytes {
                body,
                _taken: taken,
            }),
        }
    }
}

struct ReservedBytes {
    body: Bytes,
    _taken: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// How many connections of a listener each address has.
#[derive(Debug, Clone)]
pub(super) struct Addresses {
    open: Arc<Mutex<HashMap<IpAddr, usize>>>,
    connections_max: usize,
}

/// The permit for one connection of an address.
#[derive(Debug)]
pub(super) struct AddressPermit {
    addresses: Addresses,
    address: IpAddr,
}

impl Addresses {
    /// Allows `connections_max` connections per address.
    pub(super) fn new(connections_max: usize) -> Self {
        Self {
            open: Arc::default(),
            connections_max,
        }
    }

    /// Counts a connection. `None` if its address has reached the limit, unless `replace` closes another one.
    pub(super) fn admit(
        &self,
        from: IpAddr,
        replace: impl FnOnce() -> bool,
    ) -> Option<AddressPermit> {
        let address = counted_address(from);
        let mut open = self.open();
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

    fn open(&self) -> MutexGuard<'_, HashMap<IpAddr, usize>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        let mut open = self.addresses.open();
        match open.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                open.remove(&self.address);
            }
        }
    }
}

/// The address that a client's connections count for: an IPv6 client usually has a whole /64 network, which counts as one.
pub(super) fn counted_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use bytesize::ByteSize;

    use super::*;

    #[test]
    fn body_permits_are_held_until_last_byte_is_dropped() {
        let limits = EdgeLimits::new(LimitsSettings {
            bodies_max: ByteSize::kib(100),
            ..LimitsSettings::default()
        });
        let mut small = limits.room();
        small.grow_to(SMALL_BYTES_MAX).unwrap();
        assert_eq!(limits.bodies.available_permits(), 100);
        let mut room = limits.room();
        room.grow_to(70_000).unwrap();
        room.grow_to(80_000).unwrap();
        room.grow_to(75_000).unwrap();
        assert_eq!(limits.bodies.available_permits(), 100 - 79);
        assert!(limits.room().grow_to(70_000).is_err());
        let body = room.hold(Bytes::from(vec![7; 80_000]));
        let part = body.slice(1..2);
        drop(body);
        assert_eq!(limits.bodies.available_permits(), 100 - 79);
        assert_eq!(part, [7][..]);
        drop(part);
        assert_eq!(limits.bodies.available_permits(), 100);
    }

    #[test]
    fn connection_limit_counts_ipv6_networks_as_one_address() {
        let addresses = Addresses::new(2);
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
        assert_eq!(addresses.open().len(), 2, "unused addresses are removed");
    }
}
