//! How waiting invocations get slots, or move to other nodes.

use std::sync::atomic::AtomicU32;

use boxed_async::boxed_async;
use futures_util::FutureExt;
use protocol::{Function, Invocation, Reply};

use super::*;
use crate::instances::wait_queue::Waiter;

/// Joins the queue.
fn wait(pool: &Arc<Pool>, is_job: bool) -> Wait {
    let pool = Arc::clone(pool);
    let waiter = Waiter {
        is_job,
        may_move: true,
        ..Waiter::local_call(Instant::now())
    };
    let mut wait: Wait = Box::pin(async move { pool.checkout_for(waiter, far()).await });
    assert!(poll(&mut wait).is_none());
    wait
}

fn poll(wait: &mut Wait) -> Option<Result<Checkout, WaitError>> {
    wait.now_or_never()
}

/// A server that is still running calls whose callers have left.
#[derive(Debug)]
struct Server(AtomicU32);

#[boxed_async]
impl Invoke for Server {
    async fn invoke(
        &self,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Reply, providers::Error> {
        Echo.invoke(function, invocation).await
    }

    fn abandoned_calls(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    fn close_abandoned_calls(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_calls_occupy_slots_but_do_not_keep_their_instance() {
    let pool = pool(2, 8);
    let id = instance_id("server");
    let server = Arc::new(Server(AtomicU32::new(2)));
    let reservation = Budget::new(1000, 1000).adopt(1);
    pool.add(
        id.clone(),
        Arc::clone(&server) as _,
        None,
        None,
        reservation,
    );
    assert_eq!((pool.status().free_slots, pool.status().busy), (0, 2));
    let mut waiting = wait(&pool, false);

    server.0.store(1, Ordering::Relaxed);
    pool.grant_waiters();
    poll(&mut waiting).unwrap().unwrap().finish(true);

    assert!(pool.drain_if_idle(&id, StopReason::Idle));
    pool.remove(&id).unwrap();
    assert_eq!(server.abandoned_calls(), 0);
}

#[tokio::test(start_paused = true)]
async fn caller_that_leaves_during_its_call_makes_the_newest_call_go_first() {
    let pool = pool(1, 8);
    add(&pool, "only", None);
    let running = pool.try_checkout().unwrap();
    let [mut first, mut second, mut third] = [(); 3].map(|()| wait(&pool, false));
    tokio::time::sleep(Duration::from_secs(2)).await;
    running.finish(true);

    let mut checkout = poll(&mut first).unwrap().unwrap();
    checkout.mark_payload_sent();
    checkout.keep_instance_on_drop(None);
    drop(checkout);
    assert!(poll(&mut second).is_none());
    assert!(poll(&mut third).unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn job_that_did_not_wait_counts_towards_the_share_of_jobs() {
    let pool = pool(1, 8);
    add(&pool, "only", None);
    let mut running = pool.try_checkout().unwrap();
    running.note_job();
    let mut job = wait(&pool, true);
    tokio::time::sleep(Duration::from_secs(4)).await;
    let mut call = wait(&pool, false);
    running.finish(true);
    assert!(poll(&mut job).is_none());
    poll(&mut call).unwrap().unwrap().finish(true);
    assert!(poll(&mut job).unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn nodes_with_free_slots_get_their_share_of_the_queue() {
    for case @ (instances_here, free, total, expected) in [
        (1, 0, 0, 0),
        (3, 1, 1, 3),
        (1, 1, 2, 8),
        (9, 2, 1, 2),
        // The first instance is still starting.
        (0, 1, 1, 12),
    ] {
        let pool = pool(1, 100);
        pool.set_starting(1);
        for number in 0..instances_here {
            add(&pool, &format!("instance-{number}"), None);
        }
        let _running = Vec::from_iter(std::iter::from_fn(|| pool.try_checkout()));
        let mut waits = [(); 12].map(|()| wait(&pool, false));
        pool.move_waiters(SlotsElsewhere { free, total });
        let errors = Vec::from_iter(waits.iter_mut().map_while(|wait| poll(wait)?.err()));
        assert_eq!(errors, vec![WaitError::Moved; expected], "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn slot_is_kept_briefly_for_a_new_call_after_older_ones_were_lost() {
    let pool = pool(1, 8);
    add(&pool, "only", None);
    let running = pool.try_checkout().unwrap();
    let mut waits = [false; 4].map(|is_job| wait(&pool, is_job));
    tokio::time::advance(Duration::from_secs(2)).await;
    running.finish(true);
    for index in [0, 3, 2] {
        let mut lost = poll(&mut waits[index]).unwrap().unwrap();
        lost.note_caller_left();
        lost.finish(true);
    }

    let newer = pool.checkout(far()).now_or_never();
    newer.unwrap().unwrap().finish(true);
    assert!(poll(&mut waits[1]).is_none());

    tokio::time::advance(Duration::from_secs(5)).await;
    pool.grant_waiters();
    poll(&mut waits[1]).unwrap().unwrap().finish(true);
}
