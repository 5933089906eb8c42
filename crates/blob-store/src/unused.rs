//! Measures for how long things have been unused, by this node's clock alone.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// When each name was first found unused.
#[derive(Debug, Default)]
pub(crate) struct UnusedSince(HashMap<String, Instant>);

impl UnusedSince {
    /// Replaces the unused names, and returns those that have been unused in every call for longer than `keep`.
    pub(crate) fn update(
        &mut self,
        unused: impl Iterator<Item = String>,
        keep: Duration,
    ) -> Vec<String> {
        let before = std::mem::take(&mut self.0);
        let now = Instant::now();
        for name in unused {
            let since = before.get(&name).copied().unwrap_or(now);
            self.0.insert(name, since);
        }
        let expired = self.0.iter().filter(|(_, since)| now - **since > keep);
        expired.map(|(name, _)| name.clone()).collect()
    }

    /// Records a use.
    pub(crate) fn reset(&mut self, name: &str) {
        self.0.remove(name);
    }
}
