//! Reservations for one-off instances, which belong to no pool: user commands and secret checks.

use std::pin::pin;
use std::time::Duration;

use protocol::{InstanceKey, Space};
use tokio::time::{Instant, timeout_at};

use super::{Budget, Reservation, Used};

/// The limit on concurrent commands per space and node. Secret checks are counted separately, so open shells cannot
/// block them.
pub(crate) const PER_SPACE_MAX: usize = 4;

/// How long to wait for idle instances to be evicted.
const ROOM_TIMEOUT: Duration = Duration::from_secs(4);

/// A one-off instance that is running or waiting for capacity.
#[derive(Debug)]
pub(super) struct Entry {
    request: OneOffRequest,
    is_waiting: bool,
}

/// The owner and size of a one-off instance.
#[derive(Debug, Clone)]
pub(crate) struct OneOffRequest {
    pub(crate) space: Space,
    pub(crate) is_check: bool,
    pub(crate) memory_mb: u32,
}

/// Why a reservation was rejected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum OneOffRefusal {
    /// The space already has [`PER_SPACE_MAX`] instances of this kind, or they would use more than half of the memory.
    SpaceLimit,
    NoRoom,
}

/// The reservation of a one-off instance. The executor ignores the instance until this is dropped.
#[derive(Debug)]
pub(crate) struct OneOffReservation {
    budget: Budget,
    key: InstanceKey,
    share: Option<Reservation>,
}

impl Drop for OneOffReservation {
    fn drop(&mut self) {
        self.budget.shared.one_offs.lock().remove(&self.key);
    }
}

impl Budget {
    /// Reserves capacity under a unique key. While this waits, the executor evicts idle instances.
    pub(crate) async fn reserve_one_off(
        &self,
        key: InstanceKey,
        request: OneOffRequest,
    ) -> Result<OneOffReservation, OneOffRefusal> {
        let memory_mb = request.memory_mb;
        if !self.could_fit(memory_mb) {
            return Err(OneOffRefusal::NoRoom);
        }
        let mut reservation = self.admit_one_off(key, request)?;
        let until = Instant::now() + ROOM_TIMEOUT;
        loop {
            let mut freed = pin!(self.freed());
            freed.as_mut().enable();
            reservation.share = self.reserve_for(key, memory_mb);
            if reservation.share.is_some() {
                break;
            }
            let waited = timeout_at(until, freed).await;
            waited.map_err(|_| OneOffRefusal::NoRoom)?;
        }
        if let Some(entry) = self.shared.one_offs.lock().get_mut(&key) {
            entry.is_waiting = false;
        }
        Ok(reservation)
    }

    fn admit_one_off(
        &self,
        key: InstanceKey,
        request: OneOffRequest,
    ) -> Result<OneOffReservation, OneOffRefusal> {
        let mut one_offs = self.shared.one_offs.lock();
        let others: Vec<u64> = (one_offs.values().map(|entry| &entry.request))
            .filter(|other| other.space == request.space && other.is_check == request.is_check)
            .map(|other| u64::from(other.memory_mb))
            .collect();
        let memory_mb = others.iter().sum::<u64>() + u64::from(request.memory_mb);
        let is_over_half = !others.is_empty() && memory_mb * 2 > self.memory_max_mb();
        if others.len() >= PER_SPACE_MAX || is_over_half {
            return Err(OneOffRefusal::SpaceLimit);
        }
        let is_waiting = true;
        one_offs.insert(
            key,
            Entry {
                request,
                is_waiting,
            },
        );
        Ok(OneOffReservation {
            budget: self.clone(),
            key,
            share: None,
        })
    }

    /// Whether the key belongs to a one-off instance.
    pub(crate) fn is_one_off(&self, key: &InstanceKey) -> bool {
        self.shared.one_offs.lock().contains_key(key)
    }

    /// Returns a one-off instance that waits for capacity, and the node's total use if it were admitted.
    pub(crate) fn waiting_one_off(&self) -> Option<(InstanceKey, Used)> {
        let one_offs = self.shared.one_offs.lock();
        let (key, entry) = one_offs.iter().find(|(_, entry)| entry.is_waiting)?;
        let mut used = self.unavailable_to(*key);
        used.memory_mb += u64::from(entry.request.memory_mb);
        used.instances += 1;
        Some((*key, used))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn reserve(
        budget: &Budget,
        is_check: bool,
        memory_mb: u32,
    ) -> Result<OneOffReservation, OneOffRefusal> {
        let key = InstanceKey::hash([rand::random::<[u8; 16]>().as_slice()]);
        let request = OneOffRequest {
            space: "shop".parse().unwrap(),
            is_check,
            memory_mb,
        };
        budget.reserve_one_off(key, request).await
    }

    #[tokio::test(start_paused = true)]
    async fn open_shells_do_not_block_a_check() {
        let budget = Budget::new(1000, 100);
        let mut shells = Vec::new();
        for _ in 0..PER_SPACE_MAX {
            shells.push(reserve(&budget, false, 10).await.unwrap());
        }
        let refused = reserve(&budget, false, 10).await.unwrap_err();
        assert_eq!(refused, OneOffRefusal::SpaceLimit);
        reserve(&budget, true, 10).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn further_commands_of_a_space_leave_half_of_the_memory() {
        let budget = Budget::new(1000, 100);
        let _first = reserve(&budget, false, 600).await.unwrap();
        let refused = reserve(&budget, false, 10).await.unwrap_err();
        assert_eq!(refused, OneOffRefusal::SpaceLimit);
    }

    #[tokio::test(start_paused = true)]
    async fn command_waits_for_room_within_a_limit() {
        let budget = Budget::new(100, 100);
        let other = budget.adopt(100);
        let refused = reserve(&budget, false, 10).await.unwrap_err();
        assert_eq!(refused, OneOffRefusal::NoRoom);
        assert_eq!(budget.waiting_one_off(), None);
        let (reserved, ()) =
            tokio::join!(biased; reserve(&budget, false, 10), async { drop(other) });
        assert_eq!(budget.used().memory_mb, 10, "{reserved:?}");
        assert_eq!(budget.waiting_one_off(), None);
    }
}
