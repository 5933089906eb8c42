//! Functions whose instances have more slots than the loop's 20 permits.

use super::*;

const SLOTS: usize = 100;

/// Starts a backlog of 500 jobs. `time` returns the duration of each call.
async fn start_batch(time: fn(u32) -> Duration) -> Sandbox {
    let functions = Scripted::default().with("batch", move |call| async move {
        tokio::time::sleep(time(call)).await;
        Ok(())
    });
    functions.set_capacity(Capacity::Instances(SLOTS));
    let sandbox = Sandbox::start(functions);
    sandbox.emit("batch", 500).await;
    sandbox
}

#[tokio::test(start_paused = true)]
async fn batch_fills_its_slots_while_a_quiet_function_starts_at_once() {
    let began = Instant::now();
    let sandbox = start_batch(|_| Duration::from_secs(1)).await;
    for round in 1..=5 {
        sandbox
            .functions
            .wait_for_calls("batch", SLOTS * round)
            .await;
        let emitted = Instant::now();
        sandbox.emit("quiet", 1).await;
        sandbox.functions.wait_for_calls("quiet", round).await;
        assert_eq!(emitted.elapsed(), Duration::ZERO, "round {round}");
    }
    assert_eq!(began.elapsed(), Duration::from_secs(4));
}

/// In other queues, workers with a high concurrency miss the renewal of some locks, and jobs then run twice.
#[tokio::test(start_paused = true)]
async fn slow_jobs_without_permits_keep_their_leases() {
    let sandbox = start_batch(|_| Duration::from_mins(1)).await;
    sandbox.functions.wait_for_calls("batch", SLOTS + 1).await;
    let calls = sandbox.functions.calls("batch");
    assert_eq!(calls[SLOTS] - calls[0], Duration::from_mins(1));
}

#[tokio::test(start_paused = true)]
async fn paused_node_starts_no_job_without_a_permit() {
    let sandbox = start_batch(|_| Duration::from_secs(1)).await;
    sandbox.functions.wait_for_calls("batch", SLOTS).await;
    sandbox.running.pause();
    tokio::time::sleep(Duration::from_mins(1)).await;
    assert_eq!(sandbox.functions.calls("batch").len(), SLOTS);
    assert_eq!(sandbox.queue.stats().waiting, 500 - SLOTS);
}
