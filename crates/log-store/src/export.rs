//! Passes lines to an exporter before they are written.

use std::fmt;

use crate::buffer::{Batch, Key};
use crate::record::{FunctionKey, Kind, Line};

/// Receives a copy of every line.
pub trait LineSink: Send + Sync + fmt::Debug {
    /// Accepts or drops a batch. Runs on the writer thread, so it must not block.
    fn offer(&self, batch: LineBatch);
}

/// Lines of one function, oldest first. They stay encoded, so that the receiver's thread does the work.
#[derive(Debug)]
pub struct LineBatch {
    /// The function that wrote them.
    pub function: FunctionKey,
    /// The number of lines.
    pub line_count: u64,
    /// The lines, as [`Self::lines`] reads them.
    pub encoded: Vec<u8>,
}

impl LineBatch {
    /// Decodes the lines.
    pub fn lines(&self) -> Vec<Line<'_>> {
        rmp_serde::from_slice(&self.encoded).unwrap_or_default()
    }
}

pub(crate) fn offer_lines(sink: &dyn LineSink, batches: &[(Key, Batch)]) {
    for (key, batch) in batches {
        if let (Some(function), Kind::Lines, _) = key
            && batch.len > 0
        {
            sink.offer(LineBatch {
                function: function.clone(),
                line_count: batch.len,
                encoded: batch.records.clone(),
            });
        }
    }
}
