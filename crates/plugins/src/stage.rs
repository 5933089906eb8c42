//! The stages of an event that plugins hook into.

use std::fmt;

/// A stage in an event's lifecycle, named after the system event that reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stage {
    /// An event was received, and is not delivered yet.
    Received,
    /// A function is about to be called for it.
    Invoking,
    /// A function was called and has answered.
    Invoked,
    /// A call failed.
    InvocationFailed,
}

/// How a plugin takes part in a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Mode {
    /// The event waits for the plugin, which may change or refuse it.
    Sync,
    /// The plugin is notified, and nothing waits for it.
    Async,
}

impl Stage {
    /// All stages, in lifecycle order.
    pub const ALL: [Self; 4] = [
        Self::Received,
        Self::Invoking,
        Self::Invoked,
        Self::InvocationFailed,
    ];

    /// The name of the stage's system event.
    pub fn name(self) -> &'static str {
        match self {
            Self::Received => "gateway.event.received",
            Self::Invoking => "gateway.function.invoking",
            Self::Invoked => "gateway.function.invoked",
            Self::InvocationFailed => "gateway.function.invocationFailed",
        }
    }

    /// The stage of that name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|stage| stage.name() == name)
    }

    /// Whether sync hooks are allowed. Stages after the invocation can only be observed.
    pub fn allows_sync(self) -> bool {
        matches!(self, Self::Received | Self::Invoking)
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
