//! One timer for all deadlines of a connection.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::time::{Instant, Sleep, sleep_until};

/// A timer that stays registered from one request to the next. For a later deadline it is moved only when it fires.
#[derive(Debug, Default)]
pub struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    /// Waits for a future; `None` if the deadline comes first.
    pub fn limit<F: Future>(
        &mut self,
        deadline: Instant,
        mut future: Pin<&mut F>,
    ) -> impl Future<Output = Option<F::Output>> {
        poll_fn(move |context| match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => self.poll_until(context, deadline).map(|()| None),
        })
    }

    /// Polls for the deadline.
    pub fn poll_until(&mut self, context: &mut Context<'_>, deadline: Instant) -> Poll<()> {
        let sleep = self
            .0
            .get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if sleep.deadline() > deadline {
            sleep.as_mut().reset(deadline);
        }
        loop {
            // Check `is_elapsed` first. Polling returns `Pending` once the task's cooperative budget is spent, which
            // happens every time under a flood of input.
            if !sleep.is_elapsed() {
                ready!(sleep.as_mut().poll(context));
            }
            if sleep.deadline() == deadline {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(deadline);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_deadline_holds_whatever_the_previous_one_was() {
        let after = |seconds| Instant::now() + Duration::from_secs(seconds);
        let mut timer = Timer::default();
        for (previous, next) in [(5, 30), (30, 5)] {
            let quick = pin!(sleep_until(after(1)));
            assert_eq!(timer.limit(after(previous), quick).await, Some(()));
            let deadline = after(next);
            assert_eq!(timer.limit(deadline, pin!(pending::<()>())).await, None);
            assert_eq!(Instant::now(), deadline);
        }
    }
}
