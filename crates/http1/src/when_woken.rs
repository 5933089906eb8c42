//! Polls a future only when it was woken.
//!
//! A connection's task is polled several times for each request. The timers and cancellations that it also waits for are rarely
//! the cause, and each poll of them takes locks.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// A future that skips the polls which it did not ask for.
#[derive(Debug)]
pub struct WhenWoken<F> {
    future: F,
    signal: Option<Arc<Signal>>,
}

#[derive(Debug)]
struct Signal {
    is_woken: AtomicBool,
    task: Waker,
}

impl<F> WhenWoken<F> {
    /// Wraps a future.
    pub fn new(future: F) -> Self {
        Self {
            future,
            signal: None,
        }
    }
}

impl<F: Future + Unpin> Future for WhenWoken<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let is_waiting = |signal: &Signal| {
            !signal.is_woken.load(Ordering::Acquire) && signal.task.will_wake(context.waker())
        };
        if self.signal.as_deref().is_some_and(is_waiting) {
            return Poll::Pending;
        }
        let signal = self.signal.insert(Arc::new(Signal {
            is_woken: AtomicBool::new(false),
            task: context.waker().clone(),
        }));
        let waker = Waker::from(Arc::clone(signal));
        // Bypass the task's cooperative budget, which a continuously sending client exhausts before each poll.
        Pin::new(&mut tokio::task::unconstrained(&mut self.future))
            .poll(&mut Context::from_waker(&waker))
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}
