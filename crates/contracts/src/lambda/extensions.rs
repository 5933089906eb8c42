//! The extensions of one instance, by the Extensions API of 2020-01-01.
//!
//! An external extension is a process that the container runtime starts; an internal one is a thread of the function's runtime.
//! An extension works from its start, and from each event, until it asks for the next event.

mod process;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use protocol::InvocationId;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

pub use self::process::ExtensionProcess;

/// AWS's limit for one function.
pub const EXTENSIONS_MAX: usize = 10;
/// If the function itself is late too, its instance is stopped within this time, with a `SHUTDOWN` event.
const OVERDUE_MARGIN: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Extensions {
    table: watch::Sender<Table>,
    /// Lets invocations of instances without extensions skip the table's lock.
    is_used: AtomicBool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, serde::Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum EventType {
    Invoke,
    Shutdown,
}

/// Why a request of an extension is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExtensionError {
    #[error("a function may have at most {EXTENSIONS_MAX} extensions")]
    TooMany,
    #[error("extension {0} is registered already")]
    Duplicate(String),
    #[error("extensions must register before the instance is initialised")]
    RegistrationClosed,
    #[error("{0} is not a file in /opt/extensions, and internal extensions get no SHUTDOWN event")]
    InternalShutdown(String),
    #[error("extensions get no INVOKE events if limits.concurrency is above 1")]
    ConcurrentInvoke,
    #[error("Lambda-Extension-Identifier does not match a registered extension")]
    UnknownIdentifier,
}

#[derive(Debug, Default)]
struct Table {
    entries: Vec<Extension>,
    phase: Phase,
    /// The deadline of the last invocation.
    deadline: Option<Instant>,
    /// When an extension last asked for an event.
    asked_at: Option<Instant>,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Init,
    Invoke,
    Shutdown,
}

#[derive(Debug, Default)]
struct Extension {
    name: String,
    /// Set by its registration.
    identifier: Option<String>,
    event_types: Vec<EventType>,
    /// At most one event of each type, since an invocation waits until all extensions are idle.
    events: VecDeque<String>,
    is_working: bool,
    has_exited: bool,
}

impl ExtensionError {
    /// AWS's name of the error.
    pub(super) fn error_type(&self) -> &'static str {
        match self {
            Self::TooMany => "Extension.TooManyExtensions",
            Self::Duplicate(_) => "Extension.InvalidExtensionState",
            Self::RegistrationClosed => "Extension.RegistrationClosed",
            Self::InternalShutdown(_) | Self::ConcurrentInvoke => "Extension.InvalidEventType",
            Self::UnknownIdentifier => "Extension.UnknownExtensionIdentifier",
        }
    }
}

impl Extensions {
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Adds an external extension that is about to start.
    fn expect(&self, name: &str) -> Result<(), ExtensionError> {
        self.is_used.store(true, Ordering::Release);
        self.update(|table| match table.phase {
            Phase::Init => table.add(name).map(drop),
            Phase::Invoke | Phase::Shutdown => Err(ExtensionError::RegistrationClosed),
        })
    }

    /// Registers an extension, and returns its identifier.
    pub(super) fn register(
        &self,
        name: &str,
        event_types: Vec<EventType>,
    ) -> Result<String, ExtensionError> {
        self.is_used.store(true, Ordering::Release);
        self.update(|table| {
            // An extension without events delays nothing, so it may register after the runtime's first request.
            if table.phase != Phase::Init && !event_types.is_empty() {
                return Err(ExtensionError::RegistrationClosed);
            }
            let extension = match table.entries.iter().position(|entry| entry.name == name) {
                Some(index) => &mut table.entries[index],
                None if event_types.contains(&EventType::Shutdown) => {
                    return Err(ExtensionError::InternalShutdown(name.to_owned()));
                }
                None => table.add(name)?,
            };
            if extension.identifier.is_some() {
                return Err(ExtensionError::Duplicate(name.to_owned()));
            }
            extension.event_types = event_types;
            Ok(extension
                .identifier
                .insert(InvocationId::random().to_string())
                .clone())
        })
    }

    /// The index and the name of a registered extension.
    pub(super) fn find(&self, identifier: &str) -> Result<(usize, String), ExtensionError> {
        let table = self.table.borrow();
        let mut entries = table.entries.iter();
        let index = entries.position(|entry| entry.identifier.as_deref() == Some(identifier));
        let index = index.ok_or(ExtensionError::UnknownIdentifier)?;
        Ok((index, table.entries[index].name.clone()))
    }

    /// Ends the work of an extension, and waits for its next event. Cancelling it loses no event.
    pub(super) async fn next_event(&self, index: usize) -> String {
        self.update(|table| {
            table.entries[index].is_working = false;
            table.asked_at = Some(Instant::now());
        });
        loop {
            self.wait(|table| !table.entries[index].events.is_empty())
                .await;
            let event = self.update(|table| {
                let extension = &mut table.entries[index];
                extension.is_working |= !extension.events.is_empty();
                extension.events.pop_front()
            });
            if let Some(event) = event {
                return event;
            }
        }
    }

    pub(super) fn is_shutting_down(&self) -> bool {
        self.table.borrow().phase == Phase::Shutdown
    }

    pub(super) fn record_exit(&self, name: &str) {
        self.update(|table| {
            let named = table.entries.iter_mut().filter(|entry| entry.name == name);
            named.for_each(|entry| entry.has_exited = true);
        });
    }

    /// Ends the registration. Returns the records of the `platform.extension` events.
    pub(super) fn end_init(&self) -> Vec<Value> {
        self.update(|table| {
            table.phase = Phase::Invoke;
            let record = |entry: &Extension| json!({"name": entry.name, "state": "Ready", "events": entry.event_types});
            table.entries.iter().map(record).collect()
        })
    }

    pub(super) fn send_invoke(&self, event: &Value, deadline: Instant) {
        self.update(|table| {
            table.deadline = Some(deadline);
            table.send(EventType::Invoke, event);
        });
    }

    /// Enters the shutdown phase, in which extensions may exit and no invocation deadline applies.
    pub(super) fn begin_shutdown(&self) {
        self.update(|table| (table.phase, table.deadline) = (Phase::Shutdown, None));
    }

    pub(super) fn send_shutdown(&self, event: &Value) {
        self.update(|table| table.send(EventType::Shutdown, event));
    }

    /// The name of an extension that works.
    pub(super) fn working(&self) -> Option<String> {
        self.is_used()
            .then(|| self.table.borrow().working().map(str::to_owned))?
    }

    /// When an extension last finished its work.
    pub(super) fn finished_at(&self) -> Option<Instant> {
        self.is_used().then(|| self.table.borrow().asked_at)?
    }

    pub(super) async fn wait_until_registered(&self) {
        self.wait(|table| table.entries.iter().all(|entry| entry.identifier.is_some()))
            .await;
    }

    pub(super) async fn wait_until_idle(&self) {
        self.wait(|table| table.working().is_none()).await;
    }

    /// Waits until an extension works past the deadline of its invocation, and returns its name.
    pub(super) async fn wait_for_overdue(&self) -> String {
        loop {
            self.wait(|table| table.deadline.is_some() && table.working().is_some())
                .await;
            let Some(deadline) = self.table.borrow().deadline else {
                continue;
            };
            sleep_until(deadline + OVERDUE_MARGIN).await;
            let table = self.table.borrow();
            if let Some(name) = table.working().filter(|_| table.deadline == Some(deadline)) {
                return name.to_owned();
            }
        }
    }

    async fn wait(&self, condition: impl FnMut(&Table) -> bool) {
        // The sender lives in `self`, so the wait cannot fail.
        let _ = self.table.subscribe().wait_for(condition).await;
    }

    fn update<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut result = None;
        self.table.send_modify(|table| result = Some(change(table)));
        result.expect("send_modify calls its argument")
    }
}

impl Table {
    fn add(&mut self, name: &str) -> Result<&mut Extension, ExtensionError> {
        let index = self.entries.len();
        if index == EXTENSIONS_MAX {
            return Err(ExtensionError::TooMany);
        }
        self.entries.push(Extension {
            name: name.to_owned(),
            is_working: self.phase == Phase::Init,
            ..Extension::default()
        });
        Ok(&mut self.entries[index])
    }

    fn send(&mut self, event_type: EventType, event: &Value) {
        for entry in &mut self.entries {
            if entry.event_types.contains(&event_type) {
                entry.events.push_back(event.to_string());
            }
        }
    }

    fn working(&self) -> Option<&str> {
        let mut running = self.entries.iter().filter(|entry| !entry.has_exited);
        let found = running.find(|entry| entry.is_working || !entry.events.is_empty());
        found.map(|entry| entry.name.as_str())
    }
}
