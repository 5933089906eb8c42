//! Continues a call after its caller disconnects, if closing the connection would not free the slot. See docs/adr/0003.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt};
use protocol::function::Contract;
use protocol::invocation::{Body, BodyStream, TraceContext};
use protocol::{Deadline, Function};
use tokio::runtime::Handle;
use tokio::time::{Duration, Instant, sleep_until, timeout_at};
use tokio_util::task::TaskTracker;

use super::Invoker;

/// A drain must poll, because instances do not report when their work after a response is done.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The state that lets one call continue without its caller.
#[derive(Debug, Clone)]
pub(super) struct Detach(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Whether the function is running the call. If not, the call is cancelled with its caller.
    is_running: AtomicBool,
    has_caller_left: AtomicBool,
    /// Whether a streamed response is read to its end.
    reads_stream: bool,
    /// The deadline of the calling function, at which the call is stopped.
    caller_deadline: Option<Deadline>,
    tasks: TaskTracker,
}

/// A call that continues in a task if it is dropped while the function is running it.
pub(super) struct Detachable<T: 'static> {
    call: Option<BoxFuture<'static, T>>,
    detach: Detach,
}

/// A stream that a task reads to completion if it is dropped early.
struct DetachableStream {
    stream: Option<BodyStream>,
    detach: Detach,
}

impl Invoker {
    /// Waits for the invocations that run or wait now, including their streams. Later ones are not awaited.
    pub async fn finish_running_calls(&self, until: Instant) {
        let in_flight = &self.parts.in_flight;
        in_flight.set_cutoff();
        while Instant::now() < until && in_flight.before_cutoff() > 0 {
            sleep_until(until.min(Instant::now() + DRAIN_CHECK_INTERVAL)).await;
        }
    }

    /// Waits for calls whose callers have disconnected, and for handlers that keep running after their response.
    pub async fn finish_detached(&self, until: Instant) {
        let is_working = || {
            let pools = self.parts.pools.load();
            let mut pools = pools.active().filter_map(|(_, pool, _)| pool.pool());
            !self.parts.tasks.is_empty() || pools.any(|pool| pool.has_unfinished_calls())
        };
        while Instant::now() < until && is_working() {
            sleep_until(until.min(Instant::now() + DRAIN_CHECK_INTERVAL)).await;
        }
    }
}

impl Detach {
    /// Returns `None` if a call can be dropped. That stops a `stdio` run, and a server with several slots counts its abandoned
    /// calls itself, which saves the allocations here.
    pub(super) fn of(
        function: &Function,
        trace: &TraceContext,
        tasks: &TaskTracker,
    ) -> Option<Self> {
        let reads_stream = match function.contract()? {
            Contract::Lambda => true,
            Contract::Http if function.limits().concurrency == 1 => false,
            Contract::Http | Contract::Stdio => return None,
        };
        Some(Self(Arc::new(Shared {
            is_running: AtomicBool::new(false),
            has_caller_left: AtomicBool::new(false),
            reads_stream,
            caller_deadline: trace.caller_deadline(),
            tasks: tasks.clone(),
        })))
    }

    pub(super) fn set_running(&self, is_running: bool) {
        self.0.is_running.store(is_running, Ordering::Relaxed);
    }

    pub(super) fn has_caller_left(&self) -> bool {
        self.0.has_caller_left.load(Ordering::Relaxed)
    }

    pub(super) fn call<T>(self, call: impl Future<Output = T> + Send + 'static) -> Detachable<T> {
        Detachable {
            call: Some(Box::pin(call)),
            detach: self,
        }
    }

    pub(super) fn body(&self, body: Body) -> Body {
        match body {
            Body::Stream(stream) if self.0.reads_stream => {
                let length = stream.length();
                let deadline = stream.deadline();
                let stream = DetachableStream {
                    stream: Some(stream),
                    detach: self.clone(),
                };
                Body::Stream(BodyStream::new(length, deadline, stream))
            }
            body => body,
        }
    }

    fn is_running(&self) -> bool {
        self.0.is_running.load(Ordering::Relaxed)
    }

    /// Runs the rest of a call in a task, which the call's own deadline bounds.
    fn spawn(&self, rest: impl Future<Output = ()> + Send + 'static) {
        // The runtime may be gone while the process exits.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let until = self.0.caller_deadline;
        let rest = async move {
            match until {
                Some(until) => _ = timeout_at(Instant::from_std(until.instant()), rest).await,
                None => rest.await,
            }
        };
        self.0.tasks.spawn_on(rest, &runtime);
    }
}

impl<T> Future for Detachable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let call = self.call.as_mut().expect("a finished call is not polled");
        let outcome = ready!(call.as_mut().poll(context));
        self.call = None;
        Poll::Ready(outcome)
    }
}

impl<T> Drop for Detachable<T> {
    fn drop(&mut self) {
        // A call that has panicked cannot be polled again.
        let may_continue = |_: &_| self.detach.is_running() && !std::thread::panicking();
        let Some(mut call) = self.call.take().filter(may_continue) else {
            return;
        };
        let detach = self.detach.clone();
        detach.0.has_caller_left.store(true, Ordering::Relaxed);
        // Finish only the current attempt, since nobody waits for a retry.
        self.detach.spawn(poll_fn(move |context| {
            if call.as_mut().poll(context).is_pending() && detach.is_running() {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        }));
    }
}

impl Stream for DetachableStream {
    type Item = <BodyStream as Stream>::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(stream) = &mut self.stream else {
            return Poll::Ready(None);
        };
        let item = ready!(stream.poll_next_unpin(context));
        if !matches!(item, Some(Ok(_))) {
            self.stream = None;
        }
        Poll::Ready(item)
    }
}

impl Drop for DetachableStream {
    fn drop(&mut self) {
        if let Some(mut stream) = self.stream.take() {
            self.detach
                .spawn(async move { while let Some(Ok(_)) = stream.next().await {} });
        }
    }
}
