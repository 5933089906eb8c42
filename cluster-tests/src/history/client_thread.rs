//! A thread for the requests and the connections of an HTTP client.
//!
//! hyper passes a request through a channel to the task of its connection. If that task ends on another thread during the send,
//! the request stays in the channel, and is neither written nor failed (<https://github.com/hyperium/hyper/issues/4122>). A call
//! to a node that is just being killed would then count as hung. On one thread, the two cannot overlap.

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

/// A runtime with one thread. Dropping it cancels its tasks.
#[derive(Debug)]
pub(super) struct ClientThread {
    handle: Handle,
    _stop: DropGuard,
}

impl ClientThread {
    pub(super) fn start() -> Self {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("build a runtime");
        let handle = runtime.handle().clone();
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        std::thread::spawn(move || runtime.block_on(stopped));
        Self {
            handle,
            _stop: stop.drop_guard(),
        }
    }

    /// A connection runs where the request that opened it ran, so all requests of the client must be spawned here.
    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::thread::current;

    use tokio_util::task::TaskTracker;

    use super::ClientThread;

    #[tokio::test]
    async fn task_and_those_it_spawns_share_one_thread() {
        let thread = ClientThread::start();
        let request = thread.handle().spawn(async {
            let connection = TaskTracker::new().spawn(async { current().id() });
            (current().id(), connection.await.unwrap())
        });
        let (request, connection) = request.await.unwrap();
        assert_eq!(request, connection);
        assert_ne!(request, current().id());
    }

    #[tokio::test]
    async fn dropped_thread_cancels_its_tasks() {
        let thread = ClientThread::start();
        let task = thread.handle().spawn(pending::<()>());
        drop(thread);
        assert!(task.await.unwrap_err().is_cancelled());
    }
}
