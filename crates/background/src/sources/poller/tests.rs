use std::collections::VecDeque;

use actors::invoker::{CompletedInvocation, FailedInvocation, Request, StartGate};
use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::{Quotas, Registry, Versioned};
use parking_lot::Mutex;
use protocol::invocation::{Body, StartKind};
use protocol::{Component, Effect, ErrorCode, Failure, Function, Phases, Reply, Space};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::*;
use crate::sources::SqsError;

const SECOND: Duration = Duration::from_secs(1);

/// A queue that delivers each message once, and a function that takes a second.
#[derive(Debug)]
struct Fake {
    registry: Arc<Registry>,
    started_at: Instant,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    queued: usize,
    body_bytes: usize,
    /// Operations of SQS that fail, each once.
    outages: Vec<&'static str>,
    /// How the next invocations fail.
    failures: VecDeque<Effect>,
    /// The second and the number of messages of each invocation.
    invocations: Vec<(u64, usize)>,
    /// How much longer than a second an invocation takes.
    delay: Duration,
    /// The number of messages and their timeout in seconds, of each change of visibility.
    extensions: Vec<(usize, u64)>,
    deleted: usize,
    /// For each invocation that was a job, whether it bypassed the limits of its function.
    jobs: Vec<bool>,
}

#[boxed_async]
impl SqsApi for Fake {
    async fn call(
        &self,
        _: &Space,
        _: &str,
        operation: &str,
        body: Bytes,
        _: Duration,
    ) -> Result<Bytes, SqsError> {
        let request: Value = serde_json::from_slice(&body).unwrap();
        let mut state = self.state.lock();
        if state
            .outages
            .pop_if(|failing| *failing == operation)
            .is_some()
        {
            return Err(SqsError::Unavailable("down".to_owned()));
        }
        let response = match operation {
            "GetQueueUrl" => json!({"QueueUrl": "url"}),
            "GetQueueAttributes" => json!({"Attributes": {"VisibilityTimeout": "30"}}),
            "ReceiveMessage" => {
                let count = usize::try_from(request["MaxNumberOfMessages"].as_u64().unwrap());
                let count = count.unwrap().min(state.queued);
                state.queued -= count;
                let message = json!({"MessageId": "m", "ReceiptHandle": "r", "Body": "x".repeat(state.body_bytes)});
                json!({"Messages": vec![message; count]})
            }
            "ChangeMessageVisibilityBatch" => {
                let entries = request["Entries"].as_array().unwrap();
                let seconds = entries[0]["VisibilityTimeout"].as_u64().unwrap();
                state.extensions.push((entries.len(), seconds));
                json!({})
            }
            _ => {
                state.deleted += request["Entries"].as_array().unwrap().len();
                json!({})
            }
        };
        Ok(response.to_string().into())
    }
}

#[boxed_async]
impl Node for Fake {
    fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.registry)
    }

    async fn invoke(&self, request: Request) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let event: Value = serde_json::from_slice(&request.payload).unwrap();
        let invocation = (
            self.started_at.elapsed().as_secs(),
            event["Records"].as_array().unwrap().len(),
        );
        self.state.lock().invocations.push(invocation);
        let delay = self.state.lock().delay;
        sleep(SECOND + delay).await;
        match self.state.lock().failures.pop_front() {
            Some(effect) => Err(Box::new(FailedInvocation {
                failure: Failure::new(ErrorCode::FunctionFailed, Component::Function, effect, "no"),
                is_forwarded: false,
                phases: Phases::default(),
                rate_limit_status: None,
            })),
            None => Ok(CompletedInvocation {
                reply: Reply {
                    body: Body::Whole(Bytes::new()),
                    ..Reply::default()
                },
                node: "node".into(),
                start: StartKind::Warm,
                is_forwarded: false,
                phases: Phases::default(),
                rate_limit_status: None,
            }),
        }
    }

    async fn invoke_job(
        &self,
        request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        gate.start().await.unwrap();
        self.state.lock().jobs.push(gate.is_admitted());
        self.invoke(request).await
    }

    fn quotas(&self) -> Option<&Quotas> {
        None
    }
}

fn mapping(queue: &str) -> EventSourceMapping {
    let queue = format!("arn:aws:sqs:eu-west-1:123456789012:{queue}");
    EventSourceMapping::new(
        Space::default_space(),
        queue.parse().unwrap(),
        "f".parse().unwrap(),
    )
}

fn queued(count: usize) -> State {
    State {
        queued: count,
        ..State::default()
    }
}

/// Polls for a minute of the paused clock, then stops.
async fn poll(mapping: EventSourceMapping, state: State) -> State {
    let function = json!({"functionId": "f", "type": "http", "provider": {"url": "http://f.invalid/"}, "limits": {"bodyBytes": 10_000}});
    let function = Function::parse("default", None, function.to_string().as_bytes()).unwrap();
    let mut registry = catalog::testing::registry([function], []);
    let mapping = Arc::new(mapping);
    registry.insert::<EventSourceMapping>(Versioned {
        record: Arc::clone(&mapping),
        revision: store::Revision(1),
    });
    let fake = Arc::new(Fake {
        registry: Arc::new(registry),
        started_at: Instant::now(),
        state: Mutex::new(state),
    });
    let stop = CancellationToken::new();
    let source = Source {
        settings: Arc::default(),
        node: Arc::clone(&fake) as _,
        sqs: Arc::clone(&fake) as _,
        mapping,
        stop: stop.clone(),
    };
    tokio::join!(run(source), async {
        sleep(60 * SECOND).await;
        stop.cancel();
    });
    std::mem::take(&mut *fake.state.lock())
}

#[tokio::test(start_paused = true)]
async fn batches_are_jobs_within_the_limits_of_their_function() {
    assert_eq!(poll(mapping("q"), queued(20)).await.jobs, [false; 2]);
}

#[tokio::test(start_paused = true)]
async fn maximum_concurrency_limits_the_batches() {
    let limited = EventSourceMapping {
        concurrency_max: Some(2),
        ..mapping("q")
    };
    let state = poll(limited, queued(45)).await;
    assert_eq!(
        state.invocations,
        [(0, 10), (0, 10), (1, 10), (1, 10), (2, 5)]
    );
    assert_eq!(
        poll(mapping("q"), queued(200)).await.invocations,
        [(0, 10); 20]
    );
}

#[tokio::test(start_paused = true)]
async fn batch_is_sent_when_full_or_after_its_window_or_at_the_stop() {
    for (window_seconds, sent_at) in [(7, 7), (300, 60)] {
        let windowed = EventSourceMapping {
            batch_size: 25,
            window_seconds,
            ..mapping("q")
        };
        let state = poll(windowed, queued(28)).await;
        assert_eq!(
            (state.invocations, state.deleted),
            (vec![(0, 25), (sent_at, 3)], 28)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_refused_invocations_are_retried() {
    for (effect, expected) in [
        (Effect::Refused, (2, 3)),
        (Effect::Interrupted, (1, 0)),
        (Effect::Finished, (1, 0)),
    ] {
        let state = poll(
            mapping("q"),
            State {
                failures: [effect].into(),
                ..queued(3)
            },
        )
        .await;
        assert_eq!(
            (state.invocations.len(), state.deleted),
            expected,
            "{effect:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn retries_end_within_the_visibility_timeout() {
    let state = poll(
        mapping("q"),
        State {
            failures: [Effect::Refused; 99].into(),
            ..queued(1)
        },
    )
    .await;
    let (last_second, _) = state.invocations.last().unwrap();
    assert!(
        (15..25).contains(last_second) && state.deleted == 0,
        "{state:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn large_batch_is_split_and_fifo_stops_at_a_failed_part() {
    let large = || State {
        body_bytes: 4000,
        failures: [Effect::Finished].into(),
        ..queued(5)
    };
    let state = poll(mapping("q"), large()).await;
    assert_eq!(
        (state.invocations, state.deleted),
        (vec![(0, 2), (1, 2), (2, 1)], 3)
    );
    let state = poll(mapping("q.fifo"), large()).await;
    assert_eq!((state.invocations, state.deleted), (vec![(0, 2)], 0));
}

/// Ten messages that need an invocation of 4 s each, which is longer than their visibility timeout.
fn slow_parts() -> State {
    State {
        body_bytes: 6000,
        delay: 3 * SECOND,
        ..queued(10)
    }
}

#[tokio::test(start_paused = true)]
async fn later_parts_of_a_split_batch_stay_hidden() {
    let state = poll(mapping("q.fifo"), slow_parts()).await;
    let expected: Vec<(usize, u64)> = (1..10).rev().map(|waiting| (waiting, 60)).collect();
    assert_eq!((state.extensions, state.deleted), (expected, 10));
    assert!(poll(mapping("q"), queued(10)).await.extensions.is_empty());
}

#[tokio::test(start_paused = true)]
async fn part_that_could_outlast_its_visibility_is_not_started() {
    let refused = State {
        outages: vec!["ChangeMessageVisibilityBatch"; 10],
        ..slow_parts()
    };
    let state = poll(mapping("q.fifo"), refused).await;
    assert_eq!(
        (state.invocations.last(), state.deleted),
        (Some(&(24, 1)), 7)
    );
}

#[tokio::test(start_paused = true)]
async fn failed_requests_to_sqs_are_repeated() {
    let outages = vec!["DeleteMessageBatch", "ReceiveMessage", "GetQueueUrl"];
    let state = poll(
        mapping("q"),
        State {
            outages,
            ..queued(3)
        },
    )
    .await;
    assert_eq!(
        (state.outages.len(), state.invocations.len(), state.deleted),
        (0, 1, 3)
    );
}

#[tokio::test(start_paused = true)]
async fn nothing_is_received_for_a_missing_alias_or_an_unreadable_filter() {
    let aliased = EventSourceMapping {
        qualifier: Some("gone".parse().unwrap()),
        ..mapping("q")
    };
    let filtered = EventSourceMapping {
        filters: vec!["{".to_owned()],
        ..mapping("q")
    };
    for mapping in [aliased, filtered] {
        assert_eq!(poll(mapping, queued(3)).await.queued, 3);
    }
}
