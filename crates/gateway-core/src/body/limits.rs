//! Limits the memory used by request bodies.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use config::settings::LimitsSettings;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes of a body that one permit stands for.
const STEP_BYTES: usize = 1024;

/// Bodies up to this size need no permits: `limits.in_flight_max` bounds their number.
pub(crate) const SMALL_BYTES_MAX: usize = 64 * 1024;

/// The gateway's limits, and the memory budget that all request bodies share.
#[derive(Debug)]
pub struct EdgeLimits {
    settings: LimitsSettings,
    bodies: Arc<Semaphore>,
}

/// The memory reserved for a body, released with its last byte.
#[derive(Debug)]
pub(super) struct MemoryReservation {
    bodies: Arc<Semaphore>,
    taken: Option<OwnedSemaphorePermit>,
}

/// `limits.bodies_max` is exhausted.
#[derive(Debug)]
pub(super) struct BudgetExhausted;

impl EdgeLimits {
    /// Starts with all permits free.
    pub fn new(settings: LimitsSettings) -> Self {
        let bytes = usize::try_from(settings.bodies_max.as_u64()).unwrap_or(usize::MAX);
        let steps = (bytes / STEP_BYTES).min(Semaphore::MAX_PERMITS);
        Self {
            settings,
            bodies: Arc::new(Semaphore::new(steps)),
        }
    }

    /// Overrides the size limit and timeout for an archive upload. The memory budget stays shared.
    pub fn for_upload(&self, bytes_max: u64, timeout: std::time::Duration) -> Self {
        let mut settings = self.settings.clone();
        (settings.body_max.0, settings.body_timeout) = (bytes_max, timeout);
        Self {
            settings,
            bodies: Arc::clone(&self.bodies),
        }
    }

    /// The largest body that is allowed and needs no reservation.
    pub(super) fn unreserved_bytes_max(&self) -> u64 {
        self.body_max.as_u64().min(SMALL_BYTES_MAX as u64)
    }

    /// A reservation for a body that has no bytes yet.
    pub(super) fn reservation(&self) -> MemoryReservation {
        MemoryReservation {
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

impl MemoryReservation {
    /// Extends the reservation to this many bytes.
    ///
    /// # Errors
    /// [`BudgetExhausted`] when too few permits are free.
    pub(super) fn grow_to(&mut self, bytes: usize) -> Result<(), BudgetExhausted> {
        if bytes <= SMALL_BYTES_MAX {
            return Ok(());
        }
        let taken = self.taken.as_ref().map_or(0, |taken| taken.num_permits());
        let Some(missing) = bytes.div_ceil(STEP_BYTES).checked_sub(taken) else {
            return Ok(());
        };
        let missing = u32::try_from(missing).map_err(|_| BudgetExhausted)?;
        let more = Arc::clone(&self.bodies).try_acquire_many_owned(missing);
        let more = more.map_err(|_| BudgetExhausted)?;
        match &mut self.taken {
            None => self.taken = Some(more),
            Some(taken) => taken.merge(more),
        }
        Ok(())
    }

    /// Keeps the reservation until the last reference to these bytes is dropped.
    pub(super) fn hold(self, body: Bytes) -> Bytes {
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
        let mut small = limits.reservation();
        small.grow_to(SMALL_BYTES_MAX).unwrap();
        assert_eq!(limits.bodies.available_permits(), 100);
        let mut reservation = limits.reservation();
        reservation.grow_to(70_000).unwrap();
        reservation.grow_to(80_000).unwrap();
        reservation.grow_to(75_000).unwrap();
        assert_eq!(limits.bodies.available_permits(), 100 - 79);
        assert!(limits.reservation().grow_to(70_000).is_err());
        let body = reservation.hold(Bytes::from(vec![7; 80_000]));
        let part = body.slice(1..2);
        drop(body);
        assert_eq!(limits.bodies.available_permits(), 100 - 79);
        assert_eq!(part, [7][..]);
        drop(part);
        assert_eq!(limits.bodies.available_permits(), 100);
    }
}
