//! Deliveries of a paused function.

use support::testing::until;

use super::*;

/// A function that notes the ordinal and the earlier attempts of each delivery that it gets.
#[derive(Debug)]
struct Pausable {
    state: Mutex<FunctionState>,
    /// Whether it is paused while a delivery waits for its slot.
    pauses_before_start: Mutex<bool>,
    lookups: AtomicUsize,
    calls: Mutex<Vec<(u32, u32)>>,
}

#[boxed_async]
impl Deliver for Pausable {
    fn function_state(&self, _: &Delivery) -> FunctionState {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        *self.state.lock()
    }

    async fn deliver(&self, attempt: &Attempt<'_>) -> Result<Completion, Failure> {
        if std::mem::take(&mut *self.pauses_before_start.lock()) {
            *self.state.lock() = FunctionState::Paused;
        }
        attempt.start().await?;
        let leased = attempt.leased;
        self.calls
            .lock()
            .push((leased.delivery.ordinal, leased.attempts));
        Ok(Completion::Delivered)
    }
}

/// Holds three deliveries beyond their maximum age, and resumes the function.
async fn check_held(state: FunctionState, pauses_before_start: bool) {
    let directory = DurableQueue::new();
    let queue = directory.open();
    let function = Arc::new(Pausable {
        state: Mutex::new(state),
        pauses_before_start: Mutex::new(pauses_before_start),
        lookups: AtomicUsize::new(0),
        calls: Mutex::default(),
    });
    for delivery in conformance::deliveries("f", 3) {
        queue.enqueue(vec![delivery]).await.unwrap();
    }
    let running = DeliveryLoop::start(Args {
        queue: Arc::clone(&queue) as Arc<dyn Queue>,
        deliver: Arc::clone(&function) as Arc<dyn Deliver>,
        permits: 1,
        lease_timeout: conformance::limits().lease_timeout,
        retry: Retry {
            backoff: Duration::from_secs(1),
            backoff_max: Duration::from_mins(5),
            until_age: Duration::from_millis(1),
            attempts_max: 1,
        },
        meters: Meters::custom(),
    });
    let lookups = || function.lookups.load(Ordering::Relaxed);
    until("the first is leased again", || lookups() >= 4).await;
    assert!(function.calls.lock().is_empty());
    *function.state.lock() = FunctionState::Resumed(Duration::ZERO);
    until("all have run", || function.calls.lock().len() == 3).await;
    assert_eq!(*function.calls.lock(), [(0, 0), (1, 0), (2, 0)]);
    assert_eq!(running.drain(Instant::now() + PATIENCE).await.dead, 0);
}

#[tokio::test]
async fn held_deliveries_keep_their_order_and_attempts_and_do_not_expire() {
    check_held(FunctionState::Paused, false).await;
}

#[tokio::test]
async fn delivery_that_waits_for_a_slot_is_held_too() {
    check_held(FunctionState::Resumed(Duration::ZERO), true).await;
}
