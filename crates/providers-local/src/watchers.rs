//! Notifies a provider's watcher of changes that the node did not request.

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::ProviderEvent;

/// The watcher of one provider: the last one that subscribed.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    watcher: Mutex<Watcher>,
}

#[derive(Debug, Default)]
struct Watcher {
    sender: Option<mpsc::Sender<ProviderEvent>>,
    /// An event was lost because the watcher was slow, so it must list the instances again.
    needs_relist: bool,
}

/// Events that a slow watcher may leave unread.
const EVENTS_MAX: usize = 256;

impl Watchers {
    pub(crate) fn subscribe(&self) -> mpsc::Receiver<ProviderEvent> {
        let (sender, receiver) = mpsc::channel(EVENTS_MAX);
        *self.watcher.lock() = Watcher {
            sender: Some(sender),
            needs_relist: false,
        };
        receiver
    }

    /// Sends an event without waiting. If the watcher's queue is full, it receives [`ProviderEvent::Restored`] later.
    pub(crate) fn notify(&self, event: ProviderEvent) {
        let mut watcher = self.watcher.lock();
        let Some(sender) = watcher.sender.clone() else {
            return;
        };
        if watcher.needs_relist {
            watcher.needs_relist = sender.try_send(ProviderEvent::Restored).is_err();
        }
        if let Err(TrySendError::Full(_)) = sender.try_send(event) {
            watcher.needs_relist = true;
        }
    }

    /// Tries again to send a slow watcher the [`ProviderEvent::Restored`] that it needs.
    pub(crate) fn retry_notification(&self) {
        let mut watcher = self.watcher.lock();
        if watcher.needs_relist
            && let Some(sender) = watcher.sender.clone()
        {
            watcher.needs_relist = sender.try_send(ProviderEvent::Restored).is_err();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn watcher_that_missed_events_is_told_to_list_again() {
        let watchers = Watchers::default();
        let mut events = watchers.subscribe();
        for _ in 0..=EVENTS_MAX {
            watchers.notify(ProviderEvent::Lost);
        }
        let queued = std::iter::from_fn(|| events.try_recv().ok()).count();
        assert_eq!(queued, EVENTS_MAX);
        watchers.retry_notification();
        assert_matches!(events.try_recv(), Ok(ProviderEvent::Restored));
    }
}
