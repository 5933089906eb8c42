//! The queue of messages for one async plugin: bounded, so that a slow plugin affects only itself.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use plugins::Stage;
use tokio::sync::Notify;

/// A queue with limits, oldest first.
#[derive(Debug)]
pub(crate) struct ObserveQueue {
    len_max: usize,
    bytes_max: usize,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<(Stage, Bytes)>,
    bytes: usize,
    is_closed: bool,
}

impl ObserveQueue {
    pub(crate) fn new(len_max: usize, bytes_max: usize) -> Self {
        Self {
            len_max,
            bytes_max,
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Queues a message. Returns `false` if the queue is full or closed.
    pub(crate) fn push(&self, stage: Stage, about: Bytes) -> bool {
        let mut state = self.state.lock();
        let fits =
            state.waiting.len() < self.len_max && state.bytes + about.len() <= self.bytes_max;
        if fits && !state.is_closed {
            state.bytes += about.len();
            state.waiting.push_back((stage, about));
            self.changed.notify_one();
            return true;
        }
        false
    }

    /// Takes the oldest message, or waits for one; `None` when the queue is closed and empty. One task may wait at a time.
    pub(crate) async fn pop(&self) -> Option<(Stage, Bytes)> {
        loop {
            {
                let mut state = self.state.lock();
                if let Some((stage, about)) = state.waiting.pop_front() {
                    state.bytes -= about.len();
                    return Some((stage, about));
                }
                if state.is_closed {
                    return None;
                }
            }
            self.changed.notified().await;
        }
    }

    /// Refuses further messages.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// The number of waiting messages.
    pub(crate) fn len(&self) -> usize {
        self.state.lock().waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn full_queue_refuses_and_keeps_order() {
        let queue = ObserveQueue::new(3, 10);
        let push =
            |text: &'static str| queue.push(Stage::Received, Bytes::from_static(text.as_bytes()));
        assert!(push("1234"));
        assert!(!push("1234567"), "11 bytes are over 10");
        assert!(push("2"));
        assert!(push("3"));
        assert!(!push(""), "three wait");
        assert_eq!(queue.pop().await.unwrap().1, "1234");
        assert!(push("123456"));
        queue.close();
        assert!(!push(""));
        for expected in ["2", "3", "123456"] {
            assert_eq!(queue.pop().await.unwrap().1, expected);
        }
        assert_eq!(queue.pop().await, None);
    }
}
