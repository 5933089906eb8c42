//! Response limits that all providers enforce.

use std::time::Duration;

use config::settings::LimitsSettings;
use protocol::Invocation;

const STREAM_BYTES_DEFAULT: usize = 1 << 30;

/// Response size limits and idle timeout.
#[derive(Debug, Clone, Copy)]
pub struct AnswerLimits {
    /// The maximum size of a buffered response, in bytes.
    pub whole: usize,
    /// The maximum size of a streamed response, in bytes.
    pub stream: usize,
    /// The same for the response to a request to a domain or a plain URL.
    pub download: usize,
    /// How long a streamed response may be idle.
    pub stream_idle_timeout: Duration,
}

impl AnswerLimits {
    /// The limits in a node's settings.
    pub fn new(settings: &LimitsSettings) -> Self {
        let bytes = |size: bytesize::ByteSize| usize::try_from(size.as_u64()).unwrap_or(usize::MAX);
        Self {
            whole: bytes(settings.answer_max),
            stream: settings.stream_max.map_or(STREAM_BYTES_DEFAULT, bytes),
            download: settings.stream_max.map_or(usize::MAX, bytes),
            stream_idle_timeout: settings.stream_idle_timeout,
        }
    }

    /// The maximum size of an invocation's streamed response, in bytes.
    pub fn stream_of(&self, invocation: &Invocation) -> usize {
        if invocation.is_visit() {
            self.download
        } else {
            self.stream
        }
    }
}
