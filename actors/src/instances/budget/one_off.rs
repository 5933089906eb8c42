//! Reservations for one-off instances, which belong to no pool: user commands, secret checks and build steps.

use std::pin::pin;
use std::time::Duration;

use protocol::{InstanceKey, Space};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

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
    preempted: CancellationToken,
}

/// The owner and size of a one-off instance.
#[derive(Debug, Clone)]
pub(crate) struct OneOffRequest {
    pub(crate) space: Space,
    pub(crate) kind: OneOffKind,
    pub(crate) memory_mb: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OneOffKind {
    Command,
    Check,
    /// A build step, which is stopped when a function needs its memory.
    Build,
}

/// Why a reservation was rejected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum OneOffRefusal {
    /// The space already has [`PER_SPACE_MAX`] instances of this kind, or they would use more than half of the memory.
    /// A space gets only one build step, and the steps of all spaces share that half.
    SpaceLimit,
    NoRoom,
}

/// The reservation of a one-off instance. The executor ignores the instance until this is dropped.
#[derive(Debug)]
pub(crate) struct OneOffReservation {
    budget: Budget,
    key: InstanceKey,
    share: Option<Reservation>,
    /// Cancelled when a build step must stop and drop this reservation.
    pub(crate) preempted: CancellationToken,
}

impl Entry {
    fn is_build(&self) -> bool {
        self.request.kind == OneOffKind::Build
    }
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
        let is_build = request.kind == OneOffKind::Build;
        let others: Vec<&OneOffRequest> = (one_offs.values().map(|entry| &entry.request))
            .filter(|other| {
                other.kind == request.kind && (is_build || other.space == request.space)
            })
            .collect();
        let sizes = others.iter().map(|other| u64::from(other.memory_mb));
        let memory_mb = sizes.sum::<u64>() + u64::from(request.memory_mb);
        let is_over_half = !others.is_empty() && memory_mb * 2 > self.memory_max_mb();
        let of_space = others.iter().filter(|other| other.space == request.space);
        let per_space_max = if is_build { 1 } else { PER_SPACE_MAX };
        if of_space.count() >= per_space_max || is_over_half {
            return Err(OneOffRefusal::SpaceLimit);
        }
        let preempted = CancellationToken::new();
        one_offs.insert(
            key,
            Entry {
                request,
                is_waiting: true,
                preempted: preempted.clone(),
            },
        );
        Ok(OneOffReservation {
            budget: self.clone(),
            key,
            share: None,
            preempted,
        })
    }

    /// Whether the key belongs to a one-off instance.
    pub(crate) fn is_one_off(&self, key: &InstanceKey) -> bool {
        self.shared.one_offs.lock().contains_key(key)
    }

    /// The spaces that have a build step on this node.
    pub(crate) fn building_spaces(&self) -> Vec<Space> {
        let one_offs = self.shared.one_offs.lock();
        let builds = one_offs.values().filter(|entry| entry.is_build());
        builds.map(|entry| entry.request.space.clone()).collect()
    }

    /// Stops a build step that holds at least this much memory. Returns false if there is none.
    pub(crate) fn preempt_build(&self, memory_mb: u64) -> bool {
        let one_offs = self.shared.one_offs.lock();
        let builds = one_offs.values().filter(|entry| {
            entry.is_build() && !entry.is_waiting && u64::from(entry.request.memory_mb) >= memory_mb
        });
        // A step that is already stopping is enough.
        let build = builds.max_by_key(|entry| entry.preempted.is_cancelled());
        build.inspect(|entry| entry.preempted.cancel()).is_some()
    }

    /// Returns a one-off instance that waits for capacity, and the node's total use if it were admitted. Build steps come last.
    pub(crate) fn waiting_one_off(&self) -> Option<(InstanceKey, OneOffKind, Used)> {
        let one_offs = self.shared.one_offs.lock();
        let waiting = one_offs.iter().filter(|(_, entry)| entry.is_waiting);
        let (key, entry) = waiting.min_by_key(|(_, entry)| entry.is_build())?;
        let mut used = self.unavailable_to(*key);
        used.memory_mb += u64::from(entry.request.memory_mb);
        used.instances += 1;
        Some((*key, entry.request.kind, used))
    }
}

#[cfg(test)]
mod tests {
    use super::OneOffKind::{Build, Check, Command};
    use super::*;

    async fn reserve(
        budget: &Budget,
        kind: OneOffKind,
        memory_mb: u32,
    ) -> Result<OneOffReservation, OneOffRefusal> {
        let key = InstanceKey::hash([rand::random::<[u8; 16]>().as_slice()]);
        let request = OneOffRequest {
            space: "shop".parse().unwrap(),
            kind,
            memory_mb,
        };
        budget.reserve_one_off(key, request).await
    }

    #[tokio::test(start_paused = true)]
    async fn open_shells_do_not_block_a_check() {
        let budget = Budget::new(1000, 100);
        let mut shells = Vec::new();
        for _ in 0..PER_SPACE_MAX {
            shells.push(reserve(&budget, Command, 10).await.unwrap());
        }
        let refused = reserve(&budget, Command, 10).await.unwrap_err();
        assert_eq!(refused, OneOffRefusal::SpaceLimit);
        reserve(&budget, Check, 10).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn further_commands_of_a_space_leave_half_of_the_memory() {
        let budget = Budget::new(1000, 100);
        let _first = reserve(&budget, Command, 600).await.unwrap();
        let refused = reserve(&budget, Command, 10).await.unwrap_err();
        assert_eq!(refused, OneOffRefusal::SpaceLimit);
    }

    #[tokio::test(start_paused = true)]
    async fn each_space_gets_one_build_and_all_builds_share_half_of_the_memory() {
        let budget = Budget::new(1000, 100);
        let build = async |space: &str, memory_mb: u32| {
            let request = OneOffRequest {
                space: space.parse().unwrap(),
                kind: Build,
                memory_mb,
            };
            budget
                .reserve_one_off(InstanceKey::hash([space.as_bytes()]), request)
                .await
        };
        let _first = reserve(&budget, Build, 200).await.unwrap();
        assert_eq!(
            build("shop", 10).await.unwrap_err(),
            OneOffRefusal::SpaceLimit
        );
        let _second = build("blog", 300).await.unwrap();
        assert_eq!(
            build("wiki", 10).await.unwrap_err(),
            OneOffRefusal::SpaceLimit
        );
        reserve(&budget, Command, 10).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn command_waits_for_room_within_a_limit() {
        let budget = Budget::new(100, 100);
        let other = budget.adopt(100);
        let refused = reserve(&budget, Command, 10).await.unwrap_err();
        assert_eq!(refused, OneOffRefusal::NoRoom);
        assert_eq!(budget.waiting_one_off(), None);
        let (reserved, ()) =
            tokio::join!(biased; reserve(&budget, Command, 10), async { drop(other) });
        assert_eq!(budget.used().memory_mb, 10, "{reserved:?}");
        assert_eq!(budget.waiting_one_off(), None);
    }
}
