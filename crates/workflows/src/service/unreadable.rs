//! The workflows that wait because no node has an archive of their history.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::{ExecutionId, Space};
use tokio::time::Instant;

/// Longer than the pause before a workflow is tried again.
const KEPT: Duration = Duration::from_mins(10);
const LEN_MAX: usize = 20;

/// Workflows that this node recently failed to read.
#[derive(Debug, Default)]
pub(super) struct Unreadable(Mutex<HashMap<ExecutionId, (Space, Instant)>>);

impl Unreadable {
    pub(super) fn record(&self, space: &Space, id: ExecutionId, is_unavailable: bool) {
        let mut all = self.0.lock();
        all.retain(|known, (_, at)| *known != id && at.elapsed() < KEPT);
        if is_unavailable && all.len() < LEN_MAX {
            all.insert(id, (space.clone(), Instant::now()));
        }
    }

    pub(super) fn list(&self) -> Vec<(Space, ExecutionId)> {
        let all = self.0.lock();
        let recent = all.iter().filter(|(_, (_, at))| at.elapsed() < KEPT);
        recent
            .map(|(id, (space, _))| (space.clone(), *id))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn workflow_is_listed_until_it_is_read_or_no_longer_tried() {
        let unreadable = Unreadable::default();
        let space = "shop".parse().unwrap();
        let [read, ended] = [(); 2].map(|()| ExecutionId::at(support::clock::now()));
        for (id, is_unavailable) in [(read, true), (ended, true), (read, false)] {
            unreadable.record(&space, id, is_unavailable);
        }
        assert_eq!(unreadable.list(), [(space, ended)]);
        tokio::time::advance(KEPT).await;
        assert_eq!(unreadable.list(), []);
    }
}
