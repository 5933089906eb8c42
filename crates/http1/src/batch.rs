//! Batches the requests of a busy thread (docs/adr/0035).
//!
//! A write wakes its receiver, which often preempts the node and evicts its CPU caches. Consecutive writes wake the
//! receiver only once.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::thread;

/// Bounds on how many requests skip the yield after one that batched nothing. The count doubles with each wasted yield,
/// because yielding may wake an idle worker.
const SKIPS_MIN: u16 = 32;
const SKIPS_MAX: u16 = 512;

thread_local! {
    /// Counts the starts and ends of yields on this thread.
    static STEPS: Cell<u32> = const { Cell::new(0) };
    static SKIPS_LEFT: Cell<u16> = const { Cell::new(0) };
    static NEXT_SKIPS: Cell<u16> = const { Cell::new(SKIPS_MIN) };
}

/// Yields so that other ready tasks can prepare their requests before this one is sent. Never waits for a timer or I/O.
pub fn join_batch() -> impl Future<Output = ()> {
    let mut began_at = None;
    poll_fn(move |context| {
        if let Some((thread, step)) = began_at {
            // A thread that has stolen the task was idle.
            adapt(thread == thread::current().id() && step != STEPS.get());
            count_step();
        } else if let Some(left) = SKIPS_LEFT.get().checked_sub(1) {
            SKIPS_LEFT.set(left);
        } else {
            began_at = Some((thread::current().id(), count_step()));
            // Unlike `yield_now`, this does not poll the sockets first.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    })
}

fn adapt(was_shared: bool) {
    if was_shared {
        SKIPS_LEFT.set(0);
        NEXT_SKIPS.set(SKIPS_MIN);
    } else if SKIPS_LEFT.get() == 0 {
        SKIPS_LEFT.set(NEXT_SKIPS.get());
        NEXT_SKIPS.set(SKIPS_MAX.min(2 * NEXT_SKIPS.get()));
    }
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
    async fn single_requests_yield_ever_more_rarely() {
        for expected in [32, 64, 128, 256, 512, 512] {
            join_batch().await;
            assert_eq!(count_skips(), expected);
        }
        tokio::join!(join_batch(), join_batch());
        join_batch().await;
        assert_eq!(count_skips(), 32);
    }

    #[test]
    fn stolen_request_is_no_batch() {
        let mut request = Box::pin(join_batch());
        assert_eq!(request.as_mut().now_or_never(), None);
        let thief = thread::spawn(|| request.now_or_never().map(|()| count_skips()));
        assert_eq!(thief.join().unwrap(), Some(32));
    }

    fn count_skips() -> usize {
        (0..1000).map_while(|_| join_batch().now_or_never()).count()
    }
}
