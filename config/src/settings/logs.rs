//! `[logs]`: logs of the node and output of functions.

use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

use super::Error;
use super::error::{above_zero, require};
use super::field::{Kind, Setting, section, size};

section! {
    /// Logs of the node and output of functions.
    pub struct LogsSettings {
        /// Log level of the node, or directives such as `info,cluster=debug`.
        pub level: String = "info".into(),
        /// Log format: `text` or `json`.
        pub format: LogFormat = LogFormat::Text,
        /// Maximum output per function that this node keeps in memory, for reads without a search. Above this limit,
        /// the oldest lines are dropped. This is also the most that an instance may write per second.
        #[serde(with = "size")]
        pub function_max: ByteSize = ByteSize::mib(1),
        /// Maximum total function output that this node keeps in memory. Above this limit, lines are dropped from the
        /// space with the most output, starting with its least recently read function.
        #[serde(with = "size")]
        pub total_max: ByteSize = ByteSize::mib(64),
        /// Maximum length of a line. Longer lines are truncated.
        #[serde(with = "size")]
        pub line_max: ByteSize = ByteSize::kib(16),
        /// Maximum output per second that this node reads from the instances of one space. Above this rate, their
        /// writes block. Each read counts as at least 2 KiB. Each retained line adds 1 KiB plus four times its length.
        #[serde(with = "size")]
        pub space_rate: ByteSize = ByteSize::mib(128),
        /// Retention period of function output, call records and chart data on this node's disk.
        #[serde(with = "super::duration_text")]
        pub disk_age_max: Duration = Duration::from_hours(7 * 24),
        /// Maximum disk space for function output, call records and chart data on this node. Above this limit, the
        /// oldest records are deleted from the function that uses the most, in the space that uses the most.
        #[serde(with = "size")]
        pub disk_max: ByteSize = ByteSize::gib(1),
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl Setting for LogFormat {
    const KIND: Kind = Kind::Choice(&["text", "json"]);
}

impl LogsSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("logs", self: function_max, total_max, line_max, space_rate, disk_age_max, disk_max);
        let level =
            "a level (error, warn, info, debug, trace) or directives such as info,cluster=debug";
        require(
            !self.level.trim().is_empty(),
            "logs.level",
            format!("{:?}", self.level),
            level,
        )?;
        let total = super::field::size::text(self.total_max);
        require(
            self.total_max >= self.function_max,
            "logs.total_max",
            total,
            "at least logs.function_max",
        )
    }
}
