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
        /// Maximum output that this node keeps in memory per function, for reads without a search. Beyond it, the oldest lines are removed. It is also the most that an instance may write in a second.
        #[serde(with = "size")]
        pub function_max: ByteSize = ByteSize::mib(1),
        /// Maximum output that this node keeps in memory of all functions. Beyond it, the space with the most output loses lines, first of the function that was not read for the longest time.
        #[serde(with = "size")]
        pub total_max: ByteSize = ByteSize::mib(64),
        /// Maximum length of a line. The rest of a longer line is cut.
        #[serde(with = "size")]
        pub line_max: ByteSize = ByteSize::kib(16),
        /// Maximum output per second that this node reads from the instances of one space. Beyond it, their writes wait. Each read counts as at least 2 KiB, and each line that is kept as 1 KiB more, plus four times its length.
        #[serde(with = "size")]
        pub space_rate: ByteSize = ByteSize::mib(128),
        /// How long this node keeps output, calls and the counts of charts on its disk.
        #[serde(with = "humantime_serde")]
        pub disk_age_max: Duration = Duration::from_secs(7 * 24 * 3600),
        /// Maximum size of these records on this node's disk. Beyond it, the space with the most loses records, first the oldest of its function with the most.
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
