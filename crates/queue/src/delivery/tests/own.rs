//! The retry settings of functions, and the hook for failed attempts.

use protocol::function::BackoffSpec;

use super::*;
use crate::delivery::RetryOverride;

/// Fails each attempt, and overrides the retry settings by function. Its hook settles `noted` as failed, so that it is no dead letter.
#[derive(Debug, Default)]
struct Failing {
    /// Function settings are unknown until the first [`Deliver::ready`].
    is_ready: std::sync::atomic::AtomicBool,
    calls: Mutex<Vec<String>>,
    failed: Mutex<Vec<(String, ErrorCode, bool)>>,
    dead_letters: AtomicUsize,
}

#[boxed_async]
impl Deliver for Failing {
    async fn ready(&self) -> Result<(), Failure> {
        self.is_ready.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn retry_override(&self, delivery: &Delivery) -> RetryOverride {
        assert!(self.is_ready.load(Ordering::Relaxed));
        match delivery.function_id.as_str() {
            "once" | "noted" | "unrecorded" => RetryOverride {
                attempts_max: Some(1),
                ..RetryOverride::default()
            },
            "fresh" => RetryOverride {
                until_age: Some(Duration::ZERO),
                ..RetryOverride::default()
            },
            "patient" => RetryOverride {
                statuses: vec![404],
                ..RetryOverride::default()
            },
            // The first retry delay exceeds the maximum age.
            "slow" => RetryOverride {
                backoff: BackoffSpec {
                    initial_seconds: Some(61),
                    max_seconds: None,
                },
                ..RetryOverride::default()
            },
            _ => RetryOverride::default(),
        }
    }

    async fn deliver(&self, attempt: &Attempt<'_>) -> Result<Completion, Failure> {
        attempt.start().await?;
        let function = attempt.leased.delivery.function_id.as_str();
        self.calls.lock().push(function.to_owned());
        if function == "patient" {
            return Err(answered(404));
        }
        Err(failure(ErrorCode::FunctionFailed, Effect::Finished))
    }

    async fn failed(
        &self,
        leased: &LeasedDelivery,
        failure: &Failure,
        outcome: Outcome,
    ) -> Outcome {
        let delivery = &leased.delivery;
        let function = delivery.function_id.to_string();
        let is_over = matches!(outcome, Outcome::DeadLetter { .. });
        let attempt = (function, failure.code, is_over);
        self.failed.lock().push(attempt);
        match delivery.function_id.as_str() {
            "noted" => Outcome::Failed,
            // The end of its only attempt cannot be recorded.
            "unrecorded" if failure.code == ErrorCode::FunctionFailed => Outcome::Retry {
                after: Duration::ZERO,
                counts: false,
            },
            _ => outcome,
        }
    }

    async fn dead_letter_stored(&self, _: &Delivery) {
        self.dead_letters.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn function_retry_settings_replace_the_defaults() {
    let directory = DurableQueue::new();
    let queue = directory.open();
    let failing = Arc::new(Failing::default());
    let running = DeliveryLoop::start(Args {
        queue: Arc::clone(&queue) as Arc<dyn Queue>,
        deliver: Arc::clone(&failing) as Arc<dyn Deliver>,
        permits: 20,
        lease_timeout: Duration::from_secs(10),
        retry: Retry {
            backoff: Duration::from_millis(10),
            backoff_max: Duration::from_millis(20),
            until_age: Duration::from_mins(1),
            attempts_max: 3,
        },
        meters: Meters::custom(),
    });
    for function in [
        "noted",
        "once",
        "fresh",
        "thrice",
        "patient",
        "unrecorded",
        "slow",
    ] {
        let deliveries = conformance::deliveries(function, 1);
        queue.enqueue(deliveries).await.unwrap();
    }
    // All except `noted`.
    let dead = directory.dead(&queue, 6).await;
    let ended = |function: &str| {
        let calls = failing.calls.lock();
        let calls = calls.iter().filter(|called| *called == function).count();
        let mut letters = dead.iter();
        let letter = letters.find(|dead| dead.delivery.function_id.as_str() == function);
        let code = letter.map(|dead| dead.reason.code);
        (calls, code)
    };
    assert_eq!(ended("once"), (1, Some(ErrorCode::FunctionFailed)));
    assert_eq!(ended("fresh"), (0, Some(ErrorCode::Expired)));
    assert_eq!(ended("thrice"), (3, Some(ErrorCode::FunctionFailed)));
    assert_eq!(ended("slow"), (1, Some(ErrorCode::FunctionFailed)));
    assert_eq!(ended("noted"), (1, None));
    assert_eq!(ended("patient"), (3, Some(ErrorCode::FunctionFailed)));
    assert_eq!(ended("unrecorded"), (1, Some(ErrorCode::Interrupted)));
    let failed = failing.failed.lock().clone();
    let failures_of = |function: &str| -> Vec<_> {
        let matching = failed.iter().filter(|(name, ..)| name == function);
        matching
            .map(|(_, code, is_over)| (*code, *is_over))
            .collect()
    };
    assert_eq!(failures_of("fresh"), [(ErrorCode::Expired, true)]);
    let code = ErrorCode::FunctionFailed;
    assert_eq!(
        failures_of("thrice"),
        [(code, false), (code, false), (code, true)]
    );
    running.drain(Instant::now() + PATIENCE).await;
    assert_eq!(queue.stats().waiting + queue.stats().leased, 0);
    assert_eq!(failing.dead_letters.load(Ordering::Relaxed), 6);
}
