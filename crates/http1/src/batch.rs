//! Lets a busy thread send its requests together (docs/adr/0089).
//!
//! A write wakes its receiver, which often takes the processor and its caches from the node. Writes in a row wake it once.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;

/// Requests that do not yield after a yield that no other request used. Each yield may wake an idle worker.
const SKIPS_MAX: u8 = 31;

thread_local! {
    /// Counts the starts and ends of yields on this thread.
    static STEPS: Cell<u32> = const { Cell::new(0) };
    static SKIPS_LEFT: Cell<u8> = const { Cell::new(0) };
}

/// Lets the tasks that are ready now prepare their requests before this one is sent. Waits for no time and no I/O.
pub fn join_batch() -> impl Future<Output = ()> {
    let mut began_at = None;
    poll_fn(move |context| {
        if let Some(began_at) = began_at {
            let was_alone = STEPS.get() == began_at;
            SKIPS_LEFT.set(if was_alone { SKIPS_MAX } else { 0 });
            count_step();
        } else if let Some(left) = SKIPS_LEFT.get().checked_sub(1) {
            SKIPS_LEFT.set(left);
        } else {
            began_at = Some(count_step());
            // Unlike `yield_now`, this does not poll the sockets first.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    })
}

fn count_step() -> u32 {
    STEPS.set(STEPS.get().wrapping_add(1));
    STEPS.get()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn concurrent_requests_are_all_prepared_before_one_is_sent() {
        let steps = RefCell::new(Vec::new());
        let request = || async {
            steps.borrow_mut().push("prepare");
            join_batch().await;
            steps.borrow_mut().push("send");
        };
        for _ in 0..3 {
            tokio::join!(request(), request());
            assert_eq!(steps.take(), ["prepare", "prepare", "send", "send"]);
        }
    }

    #[tokio::test]
    async fn single_requests_rarely_yield() {
        join_batch().await;
        let skipped = (0..100).map_while(|_| join_batch().now_or_never());
        assert_eq!(skipped.count(), usize::from(SKIPS_MAX));
    }
}
