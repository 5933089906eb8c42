//! Runs the plugins for each stage of an event, and converts their rejections to failures.

use std::sync::Arc;

use bytes::Bytes;
use plugins::{Hooks, Mode, PluginRejection, Stage, Subject};
use protocol::{Component, Effect, ErrorCode, Failure};
use tokio::time::timeout;

mod details;
mod event;

pub use details::{Outcome, SystemEventDetails};
pub use event::{EventSubject, read_data};

/// The plugins of this node, if it has any.
#[derive(Debug, Default)]
pub struct Plugins(Option<Arc<dyn Hooks>>);

impl Plugins {
    pub(crate) fn new(hooks: Arc<dyn Hooks>) -> Self {
        Self(Some(hooks))
    }

    /// Whether any plugin hooks into a stage in this mode.
    pub fn any(&self, stage: Stage, mode: Mode) -> bool {
        self.0.as_ref().is_some_and(|hooks| hooks.any(stage, mode))
    }

    /// Runs the synchronous plugins of a stage, which may modify the subject.
    ///
    /// # Errors
    /// Fails if a plugin rejects the subject.
    pub async fn run_sync(&self, stage: Stage, subject: &mut dyn Subject) -> Result<(), Failure> {
        match &self.0 {
            Some(hooks) if hooks.any(stage, Mode::Sync) => {
                let outcome = hooks.call_sync(stage, subject).await;
                outcome.map_err(|refusal| failure(&refusal))
            }
            _ => Ok(()),
        }
    }

    /// Applies the request timeout to all plugin calls of one request.
    ///
    /// # Errors
    /// Fails if `plugin_calls` fails or times out.
    pub async fn bounded(
        &self,
        plugin_calls: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        match &self.0 {
            Some(hooks) => {
                let outcome = timeout(hooks.request_timeout(), plugin_calls).await;
                outcome.unwrap_or_else(|_| Err(failure(&PluginRejection::TooSlow)))
            }
            None => plugin_calls.await,
        }
    }

    /// Notifies the async plugins of a stage.
    pub(crate) fn run_async(&self, stage: Stage, about: Bytes) {
        if let Some(hooks) = &self.0 {
            hooks.notify_async(stage, about);
        }
    }
}

/// Converts a plugin's rejection. No function has run at this point.
fn failure(refusal: &PluginRejection) -> Failure {
    let code = match refusal {
        PluginRejection::Vetoed { .. } => ErrorCode::Vetoed,
        PluginRejection::Failed { .. } => ErrorCode::PluginFailed,
        PluginRejection::Busy { .. } | PluginRejection::TooSlow => ErrorCode::Overloaded,
    };
    Failure::new(
        code,
        Component::Plugin,
        Effect::Refused,
        refusal.to_string(),
    )
}
