//! The interface between the gateway and plugins of any kind.

use std::fmt;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use serde_json::value::RawValue;

use crate::stage::{Mode, Stage};

/// The plugins of a node.
#[boxed_async]
pub trait Hooks: Send + Sync + fmt::Debug + 'static {
    /// Whether any plugin hooks into a stage in this mode; if none does, no message has to be written. Runs for every event, so
    /// it must be cheap.
    fn any(&self, stage: Stage, mode: Mode) -> bool;

    /// Calls the sync plugins of a stage one after the other; each sees the changes of those before it.
    ///
    /// # Errors
    /// The refusal of the first plugin that does not let the event pass.
    ///
    /// # Cancel safety
    /// Dropping the future ends the running call, and calls no further plugin.
    async fn call_sync(
        &self,
        stage: Stage,
        subject: &mut dyn Subject,
    ) -> Result<(), PluginRejection>;

    /// The time limit for all sync calls about one request.
    fn request_timeout(&self) -> Duration;

    /// Queues a message for a stage's async plugins without waiting. A full queue drops it. `about` is a JSON object.
    fn notify_async(&self, stage: Stage, about: Bytes);
}

/// The input of a stage, such as an event, which a plugin may modify.
pub trait Subject: Send {
    /// Serializes the current state as a JSON object.
    fn to_json(&self) -> Bytes;

    /// Replaces the event's data.
    ///
    /// # Errors
    /// Why the data cannot be used; nothing is changed then.
    fn replace_data(&mut self, data: &RawValue) -> Result<(), String>;
}

/// A plugin did not let an event pass. The text is for the event's sender, the cause is in the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PluginRejection {
    /// The plugin vetoed the event.
    #[error("{text}")]
    Vetoed {
        /// The plugin's name.
        plugin: String,
        /// The plugin's text.
        text: String,
    },
    /// The plugin failed or timed out, and its `on_failure` is `refuse`.
    #[error("plugin {plugin} failed at {stage}. Please check logs.")]
    Failed {
        /// The plugin's name.
        plugin: String,
        /// Where it failed.
        stage: Stage,
    },
    /// All plugins together took too long for the events of one request.
    #[error("the plugins did not finish this request in time")]
    TooSlow,
    /// No permit became available in time, and the plugin's `on_failure` is `refuse`.
    #[error("plugin {plugin} is busy at {stage}")]
    Busy {
        /// The plugin's name.
        plugin: String,
        /// Where it was called.
        stage: Stage,
    },
}
