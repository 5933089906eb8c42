//! The retry settings of functions, and the hook for failed attempts.

use super::*;
use crate::delivery::RetryOverride;

/// Fails each attempt, and overrides the retry settings by function. Its hook settles `noted` as failed, so that it is no dead letter.
#[derive(Debug, Default)]
struct Failing {
    calls: Mutex<Vec<String>>,
    failed: Mutex<Vec<(String, ErrorCode, bool)>>,
}

#[async_trait]
impl Deliver for Failing {
    fn retry_override(&self, delivery: &Delivery) -> RetryOverride {
        match delivery.function_id.as_str() {
            "once" | "noted" => RetryOverride {
                attempts_max: Some(1),
                until_age: None,
            },
            "fresh" => RetryOverride {
                attempts_max: None,
                until_age: Some(Duration::ZERO),
            },
            _ => RetryOverride::default(),
        }
    }

    async fn deliver(&self, Leased { delivery, .. }: &Leased) -> Result<Completion, Failure> {
        let function = delivery.function_id.to_string();
        self.calls.lock().push(function);
        Err(failure(ErrorCode::FunctionFailed, Effect::Finished))
    }

    async fn failed(&self, leased: &Leased, failure: &Failure, outcome: Outcome) -> Outcome {
        let delivery = &leased.delivery;
        let function = delivery.function_id.to_string();
        let is_over = matches!(outcome, Outcome::DeadLetter { .. });
        let attempt = (function, failure.code, is_over);
        self.failed.lock().push(attempt);
        match delivery.function_id.as_str() {
            "noted" => Outcome::Failed,
            _ => outcome,
        }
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
            until_age: Duration::from_secs(60),
            attempts_max: 3,
        },
        meters: Meters::custom(),
    });
    for function in ["noted", "once", "fresh", "thrice"] {
        let deliveries = conformance::deliveries(function, 1);
        queue.enqueue(deliveries).await.unwrap();
    }
    // All except `noted`.
    let dead = directory.dead(&queue, 3).await;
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
    assert_eq!(ended("noted"), (1, None));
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
    running.drain(Instant::now()).await;
    assert_eq!(queue.stats().waiting + queue.stats().leased, 0);
}
