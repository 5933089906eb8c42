//! The context in which the executor handles one message.

use std::sync::Arc;

use catalog::registry::RegisteredFunction;
use protocol::InstanceId;
use providers::FoundInstance;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::freeze::FreezerTask;
use super::peers::InstancePlacement;
use super::starts::StartId;
use crate::calls::FunctionKey;
use crate::instances::Kind;
use crate::instances::budget::Reservation;
use crate::instances::pool::HealthCheck;

/// The time and the view of the cluster that all decisions about one message share, and the actions that they result in.
pub(in crate::executor) struct Turn<'a> {
    pub(super) now: Instant,
    pub(super) placement: &'a dyn InstancePlacement,
    pub(super) actions: Vec<Action>,
}

/// Work that needs I/O, which the actor begins after the turn.
#[derive(Debug)]
pub(in crate::executor) enum Action {
    Start {
        id: StartId,
        registered: Arc<RegisteredFunction>,
        reservation: Reservation,
        /// Whether the cluster needs this instance to reach `scaling.min`.
        is_for_min: bool,
        /// Cancelled when the start is evicted.
        cancel: CancellationToken,
    },
    /// Stop and remove an instance, and then release its reservation.
    Stop {
        kind: Kind,
        id: InstanceId,
        reservation: Option<Reservation>,
    },
    /// Adopt an instance of an earlier generation.
    Adopt {
        kind: Kind,
        found: FoundInstance,
        registered: Arc<RegisteredFunction>,
    },
    /// Send health checks to instances of a record.
    CheckHealth(Arc<RegisteredFunction>, Vec<HealthCheck>),
    /// Freeze or thaw an instance, put it to sleep, or reclaim its memory.
    Freezer { kind: Kind, task: FreezerTask },
    /// Delete the local state of a removed function. `keeps_logs` spares its logs and calls on disk.
    Forget { name: FunctionKey, keeps_logs: bool },
}

impl<'a> Turn<'a> {
    pub(in crate::executor) fn new(now: Instant, placement: &'a dyn InstancePlacement) -> Self {
        Self {
            now,
            placement,
            actions: Vec::new(),
        }
    }

    pub(in crate::executor) fn into_actions(self) -> Vec<Action> {
        self.actions
    }
}
