//! Jobs that time out or are cancelled on an instance of this node.

use boxed_async::boxed_async;
use tokio::time::sleep;

use super::*;

const STOP_TIME: Duration = Duration::from_secs(3);

/// The gate of a queued job.
struct AwaitingGate;

#[boxed_async]
impl StartGate for AwaitingGate {
    async fn start(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn is_stored(&self) -> bool {
        false
    }

    fn awaits_end(&self) -> bool {
        true
    }
}

/// A node with one instance of `echo`, whose runs hang.
async fn warm_node() -> TestNode {
    let node = TestNode::start().await;
    node.provider.report_listening();
    let limits = json!({"concurrency": 4, "timeoutMs": 20_000});
    node.register("echo", json!({"limits": limits, "scaling": {"max": 1}}))
        .await;
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request("echo", "")).await.unwrap();
    node.provider.delay_runs(Duration::from_hours(1));
    node
}

#[tokio::test(start_paused = true)]
async fn stopped_job_ends_with_its_instance_and_spares_its_neighbour() {
    for expected in [ErrorCode::DeadlineExceeded, ErrorCode::Cancelled] {
        let node = warm_node().await;
        node.provider.delay_stops(STOP_TIME);
        let instance = node.provider.up().remove(0);
        let invoker = &node.running.control.invoker;
        let request = node.request("echo", "");
        let id = request.id.clone();
        let job = async {
            let outcome = invoker.invoke_job(request, &AwaitingGate).await;
            assert!(!node.provider.up().contains(&instance));
            (failure(outcome).code, Instant::now())
        };
        let neighbour = async {
            sleep(Duration::from_secs(10)).await;
            node.provider.delay_runs(Duration::from_secs(15));
            let request = node.request("echo", "");
            invoker.invoke_job(request, &AwaitingGate).await.unwrap();
            Instant::now()
        };
        let cancel = async {
            sleep(Duration::from_secs(11)).await;
            if expected == ErrorCode::Cancelled {
                invoker.stop_job(&id);
            }
        };
        let ((code, ended_at), neighbour_ended_at, ()) =
            tokio::join!(Box::pin(job), Box::pin(neighbour), cancel);
        assert_eq!(code, expected);
        let lag = ended_at - neighbour_ended_at;
        assert!((STOP_TIME..2 * STOP_TIME).contains(&lag), "{lag:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn signalled_job_ends_with_its_response_and_keeps_its_instance_only_if_that_is_prompt() {
    for (seconds, stops) in [(4, 0), (8, 1)] {
        let node = warm_node().await;
        node.provider
            .obey_stop_signals(Duration::from_secs(seconds));
        node.provider.delay_stops(Duration::from_mins(1));
        let invoker = &node.running.control.invoker;
        let began = Instant::now();
        let job = invoker.invoke_job(node.request("echo", ""), &AwaitingGate);
        assert_eq!(failure(job.await).code, ErrorCode::DeadlineExceeded);
        assert_eq!(began.elapsed().as_secs(), 20 + seconds);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(node.provider.counts().stops, stops);
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_an_instance_that_does_not_stop_is_bounded() {
    let node = warm_node().await;
    node.provider.delay_stops(Duration::from_hours(1));
    let invoker = &node.running.control.invoker;
    let began = Instant::now();
    let job = invoker.invoke_job(node.request("echo", ""), &AwaitingGate);
    assert_eq!(failure(job.await).code, ErrorCode::DeadlineExceeded);
    // Twice the timeout, the start timeout of 30 s, and two minutes.
    assert_eq!(began.elapsed().as_secs(), 190);
}
