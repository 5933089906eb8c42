use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::*;

const LIMIT: WaitLimit = WaitLimit::Calls(8);

fn call() -> Waiter {
    Waiter::local_call(Instant::now())
}

fn runs(max: u32, budget: &Budget) -> Arc<Runs> {
    let key = InstanceKey::hash([b"key".as_slice()]);
    Runs::new(key, 100, max, LIMIT, budget.clone(), PoolChecks::default())
}

fn far() -> Instant {
    Instant::now() + Duration::from_hours(1)
}

fn is_pending<F: Future>(future: std::pin::Pin<&mut F>) -> bool {
    future
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_pending()
}

#[tokio::test(start_paused = true)]
async fn waiters_of_closed_function_get_closed_error() {
    let runs = runs(1, &Budget::new(1000, 10));
    let _running = runs.permit(call(), far()).await.unwrap();
    let mut waiting = pin!(runs.permit(call(), far()));
    assert!(is_pending(waiting.as_mut()));
    runs.close();
    assert_eq!(waiting.await.unwrap_err(), WaitError::Closed);
    assert_eq!(
        runs.permit(call(), far()).await.unwrap_err(),
        WaitError::Closed
    );
    assert_eq!(runs.waiting(), 0);
}

#[tokio::test(start_paused = true)]
async fn run_with_permit_but_no_memory_requests_room() {
    let budget = Budget::new(100, 10);
    let reservation = budget.adopt(100);
    let runs = runs(1, &budget);
    let mut waiting = pin!(runs.permit(call(), far()));
    assert!(is_pending(waiting.as_mut()));
    assert!(
        runs.needs_room(),
        "its only permit is taken by the one that waits for memory"
    );
    drop(reservation);
    let permit = waiting.await.unwrap();
    assert!(!runs.needs_room());
    drop(permit);
    assert_eq!(budget.used().instances, 0);
}

#[tokio::test(start_paused = true)]
async fn max_holds_while_lowered_and_raised_again() {
    let runs = runs(3, &Budget::new(10_000, 100));
    let mut running = Vec::new();
    for _ in 0..3 {
        running.push(runs.permit(call(), far()).await.unwrap());
    }
    runs.set_max(1);
    runs.set_max(3);
    assert!(
        is_pending(pin!(runs.permit(call(), far()))),
        "three run already"
    );
    drop(running.pop());
    running.push(runs.permit(call(), far()).await.unwrap());
    runs.set_max(1);
    drop(running);
    let permit = runs.permit(call(), far()).await.unwrap();
    assert!(
        is_pending(pin!(runs.permit(call(), far()))),
        "max is one now"
    );
    drop(permit);
    assert_eq!((runs.running(), runs.free()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn waiters_are_limited_and_time_out() {
    let runs = runs(1, &Budget::new(1000, 10));
    let _running = runs.permit(call(), far()).await.unwrap();
    let until = Instant::now() + Duration::from_secs(2);
    let mut waits: Vec<_> = (0..8)
        .map(|_| Box::pin(runs.permit(call(), until)))
        .collect();
    assert!(waits.iter_mut().all(|wait| is_pending(wait.as_mut())));
    assert_eq!(
        runs.permit(call(), until).await.unwrap_err(),
        WaitError::Full(LIMIT)
    );
    let last = waits.pop().unwrap();
    assert_eq!(last.await.unwrap_err(), WaitError::TimedOut);
    let mut first = waits.remove(0);
    assert!(matches!(
        first.as_mut().poll(&mut Context::from_waker(Waker::noop())),
        Poll::Ready(Err(WaitError::TimedOut))
    ));
}

#[tokio::test(start_paused = true)]
async fn newest_call_runs_next_after_a_waiting_caller_has_left() {
    let runs = runs(1, &Budget::new(1000, 10));
    let running = runs.permit(call(), far()).await.unwrap();
    let mut waits = [(); 3].map(|()| Box::pin(runs.permit(call(), far())));
    assert!(waits.iter_mut().all(|wait| is_pending(wait.as_mut())));
    let [oldest, mut older, newest] = waits;
    tokio::time::sleep(Duration::from_secs(3)).await;
    drop(oldest);
    running.finish();
    assert!(is_pending(older.as_mut()));
    // A slot that was granted but never used is passed on.
    drop(newest);
    older.await.unwrap().finish();
    assert_eq!((runs.running(), runs.waiting(), runs.free()), (0, 0, 1));
}
