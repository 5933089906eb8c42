//! The stops under way: how long their room is waited for, and when a slow one is ended by force.

use std::time::Duration;

use config::settings::ExecutorSettings;
use protocol::{InstanceId, InstanceKey, Space};
use tokio::time::Instant;

use super::share::Room;
use super::{Action, State};
use crate::instances::Kind;
use crate::instances::budget::Reservation;

/// How long to wait for the room of an instance that is being removed before another one is removed too.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The default stop time of a web server.
const SHORT_GRACE: Duration = Duration::from_secs(10);

/// An instance that is being removed.
#[derive(Debug)]
pub(super) struct PendingStop {
    kind: Kind,
    since: Instant,
    /// The time from its signal to its kill, by its record.
    grace: Duration,
    /// The room that it still holds, until another instance has been promised that.
    pub(super) held: Option<(Space, Room)>,
    /// Until when no other room is made.
    awaited_until: Instant,
    kill_at: Option<Instant>,
}

/// The most time from the signal to the kill, for an instance whose room is needed.
pub(in crate::executor) fn short_grace(settings: &ExecutorSettings) -> Duration {
    settings.stop_grace.max(SHORT_GRACE)
}

impl State {
    pub(super) fn stop(
        &mut self,
        kind: Kind,
        key: InstanceKey,
        id: InstanceId,
        reservation: Option<Reservation>,
        now: Instant,
    ) -> Action {
        let settings = &self.dependencies.settings;
        let function = self.entries.get(&key).map(|it| &it.registered.function);
        let grace = function.and_then(|function| function.stop_timeout());
        let grace = grace.unwrap_or(settings.stop_grace);
        let held = function.zip(reservation.as_ref());
        let stop = PendingStop {
            kind,
            since: now,
            grace,
            held: held.map(|(function, reservation)| {
                (
                    function.space.clone(),
                    Room::of_instance(reservation.memory_mb()),
                )
            }),
            // A series of slow stops would keep everybody from making room.
            awaited_until: if grace > short_grace(settings) {
                now
            } else {
                now + STOP_TIMEOUT
            },
            kill_at: None,
        };
        self.stopping.insert(id.clone(), stop);
        Action::Stop {
            kind,
            id,
            reservation,
        }
    }

    /// Limits the stop of an instance whose room is needed to [`short_grace`], and waits for that room.
    pub(super) fn shorten_stop(&mut self, id: &InstanceId, now: Instant) {
        let grace_max = short_grace(&self.dependencies.settings);
        if let Some(stop) = self.stopping.get_mut(id) {
            let ends_at = now.max(stop.since + stop.grace.min(grace_max));
            stop.held = None;
            stop.awaited_until = ends_at + STOP_TIMEOUT;
            stop.kill_at = (stop.grace > grace_max).then_some(ends_at);
        }
    }

    pub(super) fn kill_overdue(&mut self, now: Instant) -> Vec<Action> {
        let overdue = self.stopping.iter_mut().filter_map(|(id, stop)| {
            stop.kill_at.take_if(|time| *time <= now)?;
            Some(Action::Kill(stop.kind, id.clone()))
        });
        overdue.collect()
    }

    pub(super) fn is_room_coming(&self, now: Instant) -> bool {
        self.stopping.values().any(|stop| now < stop.awaited_until)
    }
}
