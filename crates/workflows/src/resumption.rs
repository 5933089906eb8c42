//! Resume requests, and the state kept in the head during a trial of new code.

use protocol::Version;
use protocol::application::ReleaseId;
use protocol::function::DurableSpec;
use serde::{Deserialize, Serialize};

use crate::Head;

/// How an execution is to be resumed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Resumption {
    pub(crate) force: bool,
    /// The code that it moves to.
    pub(crate) code: Option<Code>,
    /// The positions of the calls whose executions were removed or stopped.
    pub(crate) lost_calls: Vec<usize>,
}

/// The version, release and settings that a new execution of a function would use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Code {
    pub(crate) version: Option<Version>,
    pub(crate) release: Option<ReleaseId>,
    pub(crate) durable: DurableSpec,
}

/// A pending move to new code. Status and history stay unchanged until the first invocation accepts the move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Trial {
    pub(crate) resumption: Resumption,
    /// When the trial was requested. Also identifies it among the execution's trials.
    pub(crate) requested_at_ms: u64,
    /// How many events its invocation knows of, once that has begun.
    pub(crate) events_seen: Option<usize>,
}

impl Head {
    /// Whether a move to new code is waiting for its trial.
    pub fn is_moving(&self) -> bool {
        self.trial.is_some()
    }

    /// The trial, if its invocation is running.
    pub(crate) fn running_trial(&self) -> Option<&Trial> {
        self.trial
            .as_deref()
            .filter(|trial| trial.events_seen.is_some())
    }

    /// Returns the release in which the current invocation's calls are resolved.
    pub(crate) fn release_of_invocation(&self) -> Option<&ReleaseId> {
        let trial = self.running_trial();
        let code = trial.and_then(|trial| trial.resumption.code.as_ref());
        code.map_or(&self.release, |code| &code.release).as_ref()
    }

    pub(crate) fn runs(&self, code: &Code) -> bool {
        self.version == code.version && self.release == code.release
    }
}
