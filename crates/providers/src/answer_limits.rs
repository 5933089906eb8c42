//! Response limits that all providers enforce.

use std::time::Duration;

use config::settings::LimitsSettings;

/// Response size limits and idle timeout.
#[derive(Debug, Clone, Copy)]
pub struct AnswerLimits {
    /// The maximum size of a buffered response, in bytes.
    pub whole: usize,
    /// The maximum size of a streamed response, in bytes.
    pub stream: usize,
    /// How long a streamed response may be idle.
    pub stream_idle_timeout: Duration,
}

impl AnswerLimits {
    /// The limits in a node's settings.
    pub fn new(settings: &LimitsSettings) -> Self {
        let bytes = |size: bytesize::ByteSize| usize::try_from(size.as_u64()).unwrap_or(usize::MAX);
        Self {
            whole: bytes(settings.answer_max),
            stream: bytes(settings.stream_max),
            stream_idle_timeout: settings.stream_idle_timeout,
        }
    }
}
