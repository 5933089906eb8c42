//! Counts the workflows that this node ends as failed or timed out, until the monitor moves them into its history.

use std::collections::BTreeMap;

use actors::calls::FunctionKey;
use parking_lot::Mutex;

/// The counts of each function.
#[derive(Debug, Default)]
pub(super) struct Failures(Mutex<BTreeMap<FunctionKey, u64>>);

impl Failures {
    pub(super) fn add(&self, function: FunctionKey) {
        *self.0.lock().entry(function).or_default() += 1;
    }

    pub(super) fn take(&self) -> BTreeMap<FunctionKey, u64> {
        std::mem::take(&mut *self.0.lock())
    }
}
