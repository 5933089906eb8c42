//! Keeps the blocking work on containers off the threads that serve calls.

use std::ops::{Deref, DerefMut};

use tokio_util::task::TaskTracker;

/// Runs a blocking function. If the future is dropped, the function still runs to its end.
pub(super) async fn blocking<T: Send + 'static>(
    tasks: &TaskTracker,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match tasks
        .spawn_blocking(work)
        .await
        .map_err(|error| error.try_into_panic())
    {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops the caller next.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Holds a value whose drop blocks, and drops it in a tracked task.
#[derive(Debug)]
pub(super) struct DropInBackground<T: Send + 'static> {
    value: Option<T>,
    tasks: TaskTracker,
}

impl<T: Send + 'static> DropInBackground<T> {
    pub(super) fn new(value: T, tasks: &TaskTracker) -> Self {
        Self {
            value: Some(value),
            tasks: tasks.clone(),
        }
    }

    pub(super) fn into_inner(mut self) -> T {
        self.value
            .take()
            .expect("only this method and drop take the value")
    }
}

impl<T: Send + 'static> Deref for DropInBackground<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value
            .as_ref()
            .expect("only methods that consume this take the value")
    }
}

impl<T: Send + 'static> DerefMut for DropInBackground<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value
            .as_mut()
            .expect("only methods that consume this take the value")
    }
}

impl<T: Send + 'static> Drop for DropInBackground<T> {
    fn drop(&mut self) {
        if let (Some(value), Ok(runtime)) =
            (self.value.take(), tokio::runtime::Handle::try_current())
        {
            self.tasks.spawn_blocking_on(move || drop(value), &runtime);
        }
    }
}
