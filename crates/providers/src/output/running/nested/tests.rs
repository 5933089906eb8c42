use std::time::Duration;

use protocol::InvocationId;
use tokio::time::timeout;

use super::*;

fn trace(parent: Option<&str>, hops: u32) -> TraceContext {
    let mut chain = Chain::default();
    chain.hops = hops;
    TraceContext {
        parent: parent.map(str::to_owned),
        state: None,
        chain: Some(Arc::new(chain)),
    }
}

fn after(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

fn request(running: &Arc<RunningInvocations>, traceparent: Option<&str>) -> Option<Chain> {
    running.chain_of_request(&"f".parse().unwrap(), traceparent)
}

/// After how many seconds the request is cancelled.
async fn cancelled_after(request: &Chain) -> Option<u64> {
    let begun = Instant::now();
    let caller = request.caller.as_ref().unwrap();
    let timed_out = timeout(Duration::from_secs(1_000), caller.timed_out()).await;
    timed_out.ok().map(|()| begun.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn request_is_attributed_by_trace_or_else_most_leniently() {
    let running = Arc::default();
    let id = InvocationId::random();
    assert!(request(&running, None).is_none());
    let calls = [
        ("00-a-1-01", 7, 10),
        ("00-a-2-01", 5, 5),
        ("00-b-1-01", 3, 8),
        ("x", 9, 20),
    ];
    let _runs = calls.map(|(parent, hops, seconds)| {
        running.enter_call(&id, &trace(Some(parent), hops), after(seconds))
    });
    for (sent, hops, seconds) in [
        (Some("00-a-1-01"), 7, 10),
        (Some("00-a-9-01"), 5, 10),
        (Some("00-b-9-00"), 3, 8),
        (Some("00-c-1-01"), 3, 20),
        (Some("x"), 3, 20),
        (None, 3, 20),
    ] {
        let chain = request(&running, sent).unwrap();
        let deadline = Some(Deadline::at(after(seconds).into_std()));
        assert_eq!(
            (chain.hops, chain.caller_deadline),
            (hops, deadline),
            "{sent:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn request_is_cancelled_only_if_no_candidate_was_answered() {
    let id = InvocationId::random();
    for (is_answered, expected) in [(false, Some(9)), (true, None)] {
        let running = Arc::<RunningInvocations>::default();
        let first = running.enter_call(&id, &trace(None, 0), after(5));
        let mut second = running.enter_call(&id, &trace(None, 0), after(9));
        let nested = request(&running, None).unwrap();
        if is_answered {
            second.mark_answered();
        }
        drop((first, second));
        assert_eq!(cancelled_after(&nested).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn call_without_an_answer_is_forgotten_after_its_deadline() {
    let running = Arc::<RunningInvocations>::default();
    let id = InvocationId::random();
    for _ in 0..2 * ABANDONED_MAX {
        drop(running.enter_call(&id, &trace(None, 0), after(5)));
    }
    assert_eq!(running.runs.lock().calls.calls.len(), ABANDONED_MAX);
    let nested = request(&running, None).unwrap();
    assert_eq!(cancelled_after(&nested).await, Some(5));
    sleep_until(Instant::now() + ABANDONED_FOR).await;
    assert!(request(&running, None).is_none());

    // The instance of a call that timed out works on it until it is stopped.
    drop(running.enter_call(&id, &trace(None, 0), after(0)));
    sleep_until(after(3)).await;
    let late = request(&running, None).unwrap();
    assert_eq!(cancelled_after(&late).await, Some(0));
}

#[tokio::test(start_paused = true)]
async fn inherited_deadline_counts_once_the_call_is_abandoned() {
    let id = InvocationId::random();
    let [outer, inner]: [Arc<RunningInvocations>; 2] = Default::default();
    let _outer = outer.enter_call(&id, &trace(None, 0), after(5));
    let called = TraceContext {
        chain: request(&outer, None).map(Arc::new),
        ..TraceContext::default()
    };
    let run = inner.enter_call(&id, &called, after(60));
    let nested = request(&inner, None).unwrap();
    let abandon = async {
        sleep_until(after(7)).await;
        drop(run);
    };
    assert_eq!(tokio::join!(cancelled_after(&nested), abandon).0, Some(7));
}
