//! Response limits that all providers enforce.

use std::time::Duration;

use config::settings::LimitsSettings;

/// The size limits and the idle timeout of answers.
#[derive(Debug, Clone, Copy)]
pub struct AnswerLimits {
    /// The most bytes of a buffered answer.
    pub whole: usize,
    /// The most bytes of a streamed answer.
    pub stream: usize,
    /// How long a streamed answer may send nothing.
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
