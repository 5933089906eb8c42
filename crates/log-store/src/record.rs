//! The stored records. Each is a MessagePack array, so new fields go at the end, with a default.

use protocol::{FunctionId, Space, Version};
use serde::{Deserialize, Serialize};

/// The status recorded when the caller disconnects before the response, as in nginx.
pub const CALLER_LEFT: u16 = 499;

/// The full name of a function.
pub type FunctionKey = (Space, FunctionId);

/// The kinds of records. Their numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Lines = 0,
    Calls = 1,
    /// Separate, so that successful calls do not displace them.
    FailedCalls = 2,
    Counts = 3,
    MinuteCounts = 4,
    FiveSecondCounts = 5,
    Heartbeats = 6,
}

/// A series whose records are rewritten while their period lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CountSeries {
    /// Kept as long as logs.
    FiveMinutes,
    /// Kept for an hour.
    Minutes,
    /// Kept for five minutes.
    FiveSeconds,
    /// Shows whether an earlier process saved all its counts. Kept for an hour.
    Heartbeats,
}

impl Kind {
    pub(crate) fn is_counts(self) -> bool {
        !matches!(self, Self::Lines | Self::Calls | Self::FailedCalls)
    }

    /// How long the records of a stored kind are needed, counted from the start of their period.
    pub(crate) fn age_ms_max(stored: u8) -> u64 {
        if stored == Self::FiveSecondCounts as u8 {
            305_000
        } else if stored == Self::MinuteCounts as u8 || stored == Self::Heartbeats as u8 {
            3_660_000
        } else {
            u64::MAX
        }
    }
}

impl CountSeries {
    pub(crate) fn kind(self) -> Kind {
        match self {
            Self::FiveMinutes => Kind::Counts,
            Self::Minutes => Kind::MinuteCounts,
            Self::FiveSeconds => Kind::FiveSecondCounts,
            Self::Heartbeats => Kind::Heartbeats,
        }
    }
}

/// One line of output.
#[derive(Debug, Serialize, Deserialize)]
pub struct Line<'a, Ids = Vec<&'a str>> {
    /// When the line was read, in milliseconds since 1970.
    pub at_ms: u64,
    /// The output stream, such as `stdout`.
    pub stream: &'a str,
    /// The instance that wrote it.
    pub instance: &'a str,
    /// The invocations that ran on the instance then.
    pub invocations: Ids,
    /// The text, without its line end.
    pub text: &'a str,
}

/// A finished call.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Call<'a> {
    /// When the call started, in milliseconds since 1970.
    pub started_at_ms: u64,
    /// The call's duration in microseconds.
    pub duration_us: u64,
    /// The id of the invocation.
    pub invocation: &'a str,
    /// The published version that was called.
    pub version: Option<Version>,
    /// What triggered the call.
    pub trigger: &'a str,
    /// The method of an HTTP request.
    #[serde(borrow)]
    pub method: Option<&'a str>,
    /// The request path without the query, or the event type for the `event` trigger.
    #[serde(borrow)]
    pub path: Option<&'a str>,
    /// The response status, if there was a response.
    pub status: Option<u16>,
    /// Why the call failed.
    #[serde(borrow)]
    pub error: Option<&'a str>,
    /// The node where it ran or failed; empty if that is not known.
    pub node: &'a str,
    /// The microseconds that the call spent waiting for a new instance to start, and then running; `None` if unknown.
    #[serde(default)]
    pub start_and_run_us: Option<(u64, u64)>,
}

impl Call<'_> {
    pub(crate) fn is_failure(&self) -> bool {
        self.error.is_some() || matches!(self.status, Some(CALLER_LEFT | 500..))
    }

    /// Splits the duration into the time that the call waited, started and ran.
    pub(crate) fn phases_us(&self) -> Option<[u64; 3]> {
        let (start_us, run_us) = self.start_and_run_us?;
        let run_us = run_us.min(self.duration_us);
        // The instance may have begun to start before the call arrived.
        let start_us = start_us.min(self.duration_us - run_us);
        Some([self.duration_us - start_us - run_us, start_us, run_us])
    }
}
