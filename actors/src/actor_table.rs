//! The node's current actors, for diagnostics and drain.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use ractor::{ActorCell, ActorRef, ActorStatus};

use crate::executor;
use crate::tasks::MailboxDepth;

/// The node's actors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Supervisor,
    RegistryCache,
    Executor,
    Router,
}

/// The current incarnations of the node's actors; cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct ActorTable {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    draining: Arc<AtomicBool>,
    is_stopping: AtomicBool,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    actors: BTreeMap<Name, Entry>,
    executor: Option<ActorRef<executor::Message>>,
}

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) cell: ActorCell,
    pub(crate) restarts: u32,
}

impl Name {
    /// The supervisor's children, in the order they start.
    pub(crate) const CHILDREN: [Self; 3] = [Self::RegistryCache, Self::Executor, Self::Router];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Supervisor => "supervisor",
            Self::RegistryCache => "registry_cache",
            Self::Executor => "executor",
            Self::Router => "router",
        }
    }
}

impl ActorTable {
    /// Registers an actor after its start or restart.
    pub(crate) fn set(&self, name: Name, cell: ActorCell) {
        let mut entries = self.shared.entries.lock();
        let restarts = entries
            .actors
            .get(&name)
            .map_or(0, |entry| entry.restarts + 1);
        entries.actors.insert(name, Entry { cell, restarts });
    }

    pub(crate) fn set_executor(&self, executor: ActorRef<executor::Message>) {
        self.shared.entries.lock().executor = Some(executor);
    }

    pub(crate) fn executor(&self) -> Option<ActorRef<executor::Message>> {
        self.shared.entries.lock().executor.clone()
    }

    pub(crate) fn cell(&self, name: Name) -> Option<ActorCell> {
        self.shared
            .entries
            .lock()
            .actors
            .get(&name)
            .map(|entry| entry.cell.clone())
    }

    pub(crate) fn entries(&self) -> BTreeMap<Name, Entry> {
        self.shared.entries.lock().actors.clone()
    }

    /// Looks up the name of a running actor.
    pub(crate) fn name_of(&self, cell: &ActorCell) -> Option<Name> {
        let entries = self.shared.entries.lock();
        let actor = entries
            .actors
            .iter()
            .find(|(_, entry)| entry.cell.get_id() == cell.get_id());
        actor.map(|(name, _)| *name)
    }

    /// Whether the node admits no new work.
    pub(crate) fn draining(&self) -> &Arc<AtomicBool> {
        &self.shared.draining
    }

    /// Marks the node as shutting down, so that stopped actors are not restarted.
    pub(crate) fn stop(&self) {
        self.shared.is_stopping.store(true, Ordering::Release);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.shared.is_stopping.load(Ordering::Acquire)
    }
}

/// An actor's status as text.
pub(crate) fn status_of(cell: &ActorCell) -> &'static str {
    match cell.get_status() {
        ActorStatus::Unstarted | ActorStatus::Starting => "starting",
        ActorStatus::Running | ActorStatus::Upgrading => "running",
        ActorStatus::Draining | ActorStatus::Stopping => "stopping",
        ActorStatus::Stopped => "stopped",
    }
}

/// The mailboxes' depths, by actor.
#[derive(Debug, Clone, Default)]
pub(crate) struct Depths {
    pub(crate) registry_cache: MailboxDepth,
    pub(crate) executor: MailboxDepth,
    pub(crate) router: MailboxDepth,
}

impl Depths {
    pub(crate) fn of(&self, name: Name) -> u64 {
        match name {
            Name::Supervisor => 0,
            Name::RegistryCache => self.registry_cache.get(),
            Name::Executor => self.executor.get(),
            Name::Router => self.router.get(),
        }
    }
}
