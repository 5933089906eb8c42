//! Tracks stopping instances: how long to wait for their capacity, and when to kill a slow one.

use std::collections::HashMap;
use std::time::Duration;

use config::settings::ExecutorSettings;
use protocol::{Function, FunctionId, InstanceId, Space};
use tokio::time::Instant;

use super::Action;
use super::share::Resources;
use super::shutdown::StopStage;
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
    kind: Kind,
    /// `None` if the instance belongs to no known function.
    owner: Option<(Space, StopStage)>,
    since: Instant,
    /// The configured time between the stop signal and the kill.
    grace: Duration,
    /// The resources that the instance still holds; `None` once they are promised to another pool.
    held: Option<HeldCapacity>,
    /// Further evictions wait until this time.
    awaited_until: Instant,
    kill_at: Option<Instant>,
}

/// The capacity that a stopping instance occupies, and its function.
#[derive(Debug)]
pub(super) struct HeldCapacity {
    pub(super) space: Space,
    pub(super) function_id: FunctionId,
    pub(super) size: Resources,
}

/// The longest grace period for an instance whose capacity is needed.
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
            kind,
            owner: function.map(|function| (function.space.clone(), StopStage::of(function))),
            since: now,
            grace,
            held: held.map(|(function, reservation)| HeldCapacity {
                space: function.space.clone(),
                function_id: function.function_id.clone(),
                size: Resources::of_instance(reservation.memory_mb()),
            }),
            // Do not wait for slow stops, since a series of them would block all eviction.
            awaited_until: if grace > self.short_grace {
                now
            } else {
                now + STOP_TIMEOUT
            },
            kill_at: None,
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

    /// Limits an evicted instance's grace period to [`short_grace`], and pauses further evictions meanwhile.
    pub(super) fn shorten(&mut self, id: &InstanceId, now: Instant) {
        let grace_max = self.short_grace;
        if let Some(stop) = self.pending.get_mut(id) {
            let ends_at = now.max(stop.since + stop.grace.min(grace_max));
            stop.held = None;
            stop.awaited_until = ends_at + STOP_TIMEOUT;
            stop.kill_at = (stop.grace > grace_max).then_some(ends_at);
        }
    }

    pub(super) fn kill_overdue(&mut self, now: Instant) -> Vec<Action> {
        let overdue = self.pending.iter_mut().filter_map(|(id, stop)| {
            stop.kill_at.take_if(|time| *time <= now)?;
            Some(Action::Kill(stop.kind, id.clone()))
        });
        overdue.collect()
    }

    pub(super) fn frees_capacity_soon(&self, now: Instant) -> bool {
        self.pending.values().any(|stop| now < stop.awaited_until)
    }
}
