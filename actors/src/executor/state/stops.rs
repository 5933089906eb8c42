//! Tracks stopping instances: whose capacity they hold, and how long to wait for it.

use std::collections::HashMap;
use std::time::Duration;

use config::settings::ExecutorSettings;
use protocol::{Function, FunctionId, InstanceId, Space, Workload};
use tokio::time::Instant;

use super::Action;
use super::resources::Resources;
use crate::instances::Kind;
use crate::instances::budget::Reservation;

/// How long to wait for a stopping instance's capacity before evicting another one.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The default stop timeout of a web server.
const SHORT_GRACE: Duration = Duration::from_secs(10);

/// The instances that are stopping, which must not be adopted or stopped again.
#[derive(Debug)]
pub(super) struct Stops {
    pending: HashMap<InstanceId, PendingStop>,
    default_grace: Duration,
    short_grace: Duration,
}

#[derive(Debug)]
struct PendingStop {
    /// `None` if the instance belongs to no known function.
    owner: Option<(Space, StopStage)>,
    since: Instant,
    /// The configured time between the stop signal and the kill.
    grace: Duration,
    /// The resources that the instance still holds; `None` once they are promised to another pool.
    held: Option<HeldCapacity>,
    /// Further evictions wait until this time.
    awaited_until: Instant,
}

/// The capacity that a stopping instance occupies, and its function.
#[derive(Debug)]
pub(super) struct HeldCapacity {
    pub(super) space: Space,
    pub(super) function_id: FunctionId,
    pub(super) size: Resources,
    /// See [`Stops::is_slow`].
    pub(super) is_slow: bool,
}

/// When the instances of a function stop, relative to others in its space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StopStage {
    /// A worker without a private name. Nothing can connect to it, so it can stop while the node still serves requests.
    Worker,
    /// A function, or a server without a private name.
    Callee,
    /// A worker or a server with a private name.
    Service,
    /// A worker with a private name and volumes. Other services may use it without declaring it in `needs`.
    Database,
}

impl StopStage {
    pub(super) fn of(function: &Function) -> Self {
        let workload = Workload::of(function);
        match (function.has_private_name(), workload.takes_calls()) {
            (true, false) if workload.is_pinned() => Self::Database,
            (true, _) => Self::Service,
            (false, true) => Self::Callee,
            (false, false) => Self::Worker,
        }
    }
}

/// The longest grace period that counts as short. Evictions avoid instances that may need more.
pub(in crate::executor) fn short_grace(settings: &ExecutorSettings) -> Duration {
    settings.stop_grace.max(SHORT_GRACE)
}

impl Stops {
    pub(super) fn new(settings: &ExecutorSettings) -> Self {
        Self {
            pending: HashMap::new(),
            default_grace: settings.stop_grace,
            short_grace: short_grace(settings),
        }
    }

    pub(super) fn contains(&self, id: &InstanceId) -> bool {
        self.pending.contains_key(id)
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Whether an instance of a function may take longer than [`short_grace`] to stop.
    pub(super) fn is_slow(&self, function: &Function) -> bool {
        function.stop_timeout() > Some(self.short_grace)
    }

    /// The space and the stage of each stopping instance.
    pub(super) fn owners(&self) -> impl Iterator<Item = &(Space, StopStage)> {
        self.pending.values().filter_map(|stop| stop.owner.as_ref())
    }

    /// The stage of each stopping instance whose stop timeout has not passed.
    pub(super) fn stages_in_grace(&self, now: Instant) -> impl Iterator<Item = StopStage> {
        let stops = self.pending.values();
        stops
            .filter(move |stop| now < stop.since + stop.grace)
            .filter_map(|stop| Some(stop.owner.as_ref()?.1))
    }

    /// The stopping instances whose capacity is not yet promised to another pool.
    pub(super) fn holders(&self) -> impl Iterator<Item = (&InstanceId, &HeldCapacity)> {
        let stops = self.pending.iter();
        stops.filter_map(|(id, stop)| Some((id, stop.held.as_ref()?)))
    }

    /// Whether an instance of a function is stopping, and its capacity is not promised to another pool.
    pub(super) fn holds_capacity_of(&self, function: &Function) -> bool {
        let mut holders = self.holders();
        holders.any(|(_, held)| {
            held.space == function.space && held.function_id == function.function_id
        })
    }

    pub(super) fn begin(
        &mut self,
        kind: Kind,
        function: Option<&Function>,
        id: InstanceId,
        reservation: Option<Reservation>,
        now: Instant,
    ) -> Action {
        let grace = function.and_then(|function| function.stop_timeout());
        let grace = grace.unwrap_or(self.default_grace);
        let held = function.zip(reservation.as_ref());
        let stop = PendingStop {
            owner: function.map(|function| (function.space.clone(), StopStage::of(function))),
            since: now,
            grace,
            held: held.map(|(function, reservation)| HeldCapacity {
                space: function.space.clone(),
                function_id: function.function_id.clone(),
                size: Resources::of_instance(reservation.memory_mb()),
                is_slow: self.is_slow(function),
            }),
            // Do not wait for slow stops, since a series of them would block all eviction.
            awaited_until: if grace > self.short_grace {
                now
            } else {
                now + STOP_TIMEOUT
            },
        };
        self.pending.insert(id.clone(), stop);
        Action::Stop {
            kind,
            id,
            reservation,
        }
    }

    pub(super) fn finish(&mut self, id: &InstanceId) {
        self.pending.remove(id);
    }

    /// Pauses further evictions while an evicted instance stops. A slow one pauses them only for [`short_grace`], and
    /// remains a holder, so that a pool can wait for it instead of evicting another slow one.
    pub(super) fn await_capacity(&mut self, id: &InstanceId, now: Instant) {
        let Some(stop) = self.pending.get_mut(id) else {
            return;
        };
        if stop.grace > self.short_grace {
            stop.awaited_until = stop.since + self.short_grace + STOP_TIMEOUT;
        } else {
            stop.held = None;
            stop.awaited_until = now.max(stop.since + stop.grace) + STOP_TIMEOUT;
        }
    }

    /// Like [`Self::frees_capacity_soon`], for the instances that were evicted.
    pub(super) fn awaits_eviction(&self, now: Instant) -> bool {
        let mut awaited = self
            .pending
            .values()
            .filter(|stop| now < stop.awaited_until);
        awaited.any(|stop| stop.held.as_ref().is_none_or(|held| held.is_slow))
    }

    pub(super) fn frees_capacity_soon(&self, now: Instant) -> bool {
        self.pending.values().any(|stop| now < stop.awaited_until)
    }
}
