//! Webhooks that borrow idle permits. The loop has 20 permits, so a share is up to 5, and a borrower gets up to 15.

use super::*;

const JOB_TIME: Duration = Duration::from_millis(200);

fn start_with_slots(functions: Scripted, slots: usize) -> Sandbox {
    functions.set_capacity(Capacity::Remote(slots));
    Sandbox::start(functions)
}

async fn work(time: Duration) -> Result<(), Failure> {
    tokio::time::sleep(time).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn backlog_runs_on_borrowed_permits_while_a_quiet_function_starts_at_once() {
    let sandbox = start_with_slots(Scripted::default().with("busy", |_| work(JOB_TIME)), 100);
    let began = Instant::now();
    sandbox.emit("busy", 150).await;
    for round in 1..=10 {
        sandbox.functions.wait_for_calls("busy", 15 * round).await;
        let emitted = Instant::now();
        sandbox.emit("quiet", 1).await;
        sandbox.functions.wait_for_calls("quiet", round).await;
        assert_eq!(emitted.elapsed(), Duration::ZERO, "round {round}");
    }
    assert_eq!(began.elapsed(), 9 * JOB_TIME);
}

#[tokio::test(start_paused = true)]
async fn hanging_borrowers_do_not_block_a_healthy_function() {
    let hanging = ["first", "second", "third"];
    let functions = hanging.iter().fold(Scripted::default(), |functions, name| {
        functions.with(name, |_| pending())
    });
    let sandbox = start_with_slots(functions, 100);
    let began = Instant::now();
    for function in hanging {
        sandbox.emit(function, 100).await;
        sandbox.functions.wait_for_calls(function, 1).await;
    }
    sandbox.emit("healthy", 200).await;
    sandbox.functions.wait_for_calls("healthy", 200).await;
    assert_eq!(began.elapsed(), Duration::ZERO, "it waited for no timer");
    let calls = hanging.map(|function| sandbox.functions.calls(function).len());
    assert_eq!(calls, [15, 7, 2]);
}

/// Workers that fetch jobs in batches often wait for the slowest job of each batch.
#[tokio::test(start_paused = true)]
async fn slow_job_does_not_keep_the_other_permits_idle() {
    let time = |call| if call == 1 { PATIENCE } else { JOB_TIME };
    let functions = Scripted::default().with("f", move |call| work(time(call)));
    let sandbox = start_with_slots(functions, 100);
    let began = Instant::now();
    sandbox.emit("f", 1 + 14 * 10).await;
    sandbox.functions.wait_for_calls("f", 1 + 14 * 10).await;
    assert_eq!(began.elapsed(), 9 * JOB_TIME);
}

/// The loop wakes at least once per lease timeout while deliveries run.
#[tokio::test(start_paused = true)]
async fn added_slots_are_used_although_no_delivery_arrives_or_finishes() {
    let sandbox = start_with_slots(Scripted::default().with("f", |_| pending()), 8);
    sandbox.emit("f", 100).await;
    sandbox.functions.wait_for_calls("f", 8).await;
    let changed = Instant::now();
    sandbox.functions.set_capacity(Capacity::Remote(12));
    sandbox.functions.wait_for_calls("f", 12).await;
    assert!(changed.elapsed() <= Duration::from_secs(10));
    assert_eq!(sandbox.functions.calls("f").len(), 12);
}

#[tokio::test(start_paused = true)]
async fn removed_slots_take_effect_as_deliveries_finish() {
    let sandbox = start_with_slots(Scripted::default().with("f", |_| work(JOB_TIME)), 100);
    let began = Instant::now();
    sandbox.emit("f", 15 + 8 * 5).await;
    sandbox.functions.wait_for_calls("f", 15).await;
    sandbox.functions.set_capacity(Capacity::Remote(8));
    sandbox.functions.wait_for_calls("f", 15 + 8 * 5).await;
    assert_eq!(began.elapsed(), 5 * JOB_TIME);
}

#[tokio::test(start_paused = true)]
async fn function_leases_hardly_more_deliveries_than_it_has_slots() {
    let sandbox = start_with_slots(Scripted::default(), 2);
    sandbox.emit("no_slot", 100).await;
    sandbox.emit("other", 1).await;
    sandbox.functions.wait_for_calls("other", 1).await;
    assert_eq!(sandbox.queue.stats().waiting, 98);
}
