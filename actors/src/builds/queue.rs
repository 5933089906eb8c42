//! Lets spaces take turns at a node's capacity for builds.

use std::time::Duration;

use parking_lot::Mutex;
use protocol::Space;
use tokio::time::Instant;

/// How long a space keeps its place without asking again. Its step may have been cancelled, or run on another node.
const PLACE_TTL: Duration = Duration::from_secs(15);

/// The spaces whose steps wait for this node, in order of arrival, and when each last asked.
#[derive(Debug, Default)]
pub(super) struct SpaceQueue(Mutex<Vec<(Space, Instant)>>);

impl SpaceQueue {
    /// Takes or renews a space's place, and returns whether it is the first of the spaces that have no step `running`.
    pub(super) fn is_next(&self, space: &Space, running: &[Space]) -> bool {
        let now = Instant::now();
        let mut places = self.0.lock();
        places.retain(|(_, asked_at)| now < *asked_at + PLACE_TTL);
        match places.iter_mut().find(|(other, _)| other == space) {
            Some((_, asked_at)) => *asked_at = now,
            None => places.push((space.clone(), now)),
        }
        let first = places.iter().find(|(other, _)| !running.contains(other));
        first.is_some_and(|(first, _)| first == space)
    }

    /// Gives up a space's place, because its step starts.
    pub(super) fn remove(&self, space: &Space) {
        self.0.lock().retain(|(other, _)| other != space);
    }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn spaces_take_turns() {
        let [busy, other] = ["busy", "other"].map(|name| name.parse::<Space>().unwrap());
        let queue = SpaceQueue::default();
        assert!(queue.is_next(&busy, &[]));
        queue.remove(&busy);
        assert!(queue.is_next(&other, slice::from_ref(&busy)));
        assert!(!queue.is_next(&busy, slice::from_ref(&busy)));
        assert!(!queue.is_next(&busy, &[]), "the other space waited first");
        tokio::time::advance(PLACE_TTL).await;
        assert!(queue.is_next(&busy, &[]), "the other space has left");
        assert!(
            queue.is_next(&other, slice::from_ref(&busy)),
            "a running space blocks nobody"
        );
    }
}
