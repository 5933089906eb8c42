//! The order of records, which also serves as the cursor of a search.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The place of a stored record. It never changes, and distinguishes records of the same millisecond.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The record's time, in milliseconds since 1970.
    pub at_ms: u64,
    /// The number of the record's batch. Nodes count from their start time in microseconds, so their numbers differ.
    pub batch: u64,
    /// The record's index in its batch.
    pub index: usize,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.at_ms, self.batch, self.index)
    }
}

impl FromStr for Position {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut parts = text.splitn(3, '-');
        Ok(Self {
            at_ms: parts.next().unwrap_or_default().parse()?,
            batch: parts.next().unwrap_or_default().parse()?,
            index: parts.next().unwrap_or_default().parse()?,
        })
    }
}
