use bytesize::ByteSize;
use config::Settings;
use futures_util::TryStreamExt;
use protocol::{Effect, ErrorCode};
use tempfile::TempDir;

use super::*;

const MIB: usize = 1 << 20;

/// Budgets with 16 MiB of memory for bodies of up to 1 MiB, and 6 MiB of disk space for each function.
fn budgets() -> (CallBudgets, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = Settings::default();
    settings.node.data_dir = dir.path().to_owned();
    settings.containers.disk_reserve = Some(ByteSize::b(0));
    settings.limits.bodies_max = ByteSize::mib(16);
    settings.limits.answer_max = ByteSize::mib(1);
    settings.limits.buffer_max = ByteSize::mib(16);
    let budgets = CallBudgets::new(&settings.limits, Buffers::new(&settings));
    (budgets, dir)
}

fn call(budgets: &CallBudgets, function: &str, payload_bytes: usize) -> Result<InFlight, Error> {
    let in_flight = budgets.enter(Requester::of_space("default"))?;
    let id = function.parse().unwrap();
    budgets.assign(&in_flight, &Space::default_space(), &id, payload_bytes)?;
    Ok(in_flight)
}

fn assert_rejected(outcome: Result<InFlight, Error>, limit: &str) {
    let failure = outcome.unwrap_err().into_failure();
    assert_eq!(failure.code, ErrorCode::FunctionBusy);
    assert!(failure.message.contains(limit), "{failure}");
}

#[test]
fn hanging_function_leaves_calls_and_memory_for_other_functions_of_its_caller() {
    for (payload_bytes, expected, limit) in [(0, 1762, CALLS), (MIB, 13, PAYLOADS)] {
        let (budgets, _dir) = budgets();
        let hanging = || call(&budgets, "hanging", payload_bytes);
        let held: Vec<_> = std::iter::from_fn(|| hanging().ok()).collect();
        assert_eq!(held.len(), expected);
        assert_rejected(hanging(), limit);
        call(&budgets, "healthy", payload_bytes).unwrap();
        drop(held);
        hanging().unwrap();
    }
}

#[test]
fn uploads_use_at_most_a_quarter_of_the_memory() {
    let (budgets, _dir) = budgets();
    let reserve = || budgets.reserve_for_upload(MIB as u64);
    let held: Vec<_> = std::iter::from_fn(reserve).collect();
    assert_eq!(held.len(), 4);
    call(&budgets, "healthy", 6 * MIB).unwrap();
    drop(held);
    assert_eq!(budgets.payloads.free(), budgets.payloads.capacity());
}

#[test]
fn requests_without_a_function_count_for_their_caller() {
    let (budgets, _dir) = budgets();
    let enter = || budgets.enter(Requester::unverified());
    let held: Vec<_> = std::iter::from_fn(|| enter().ok()).collect();
    assert_eq!(enter().unwrap_err().code(), ErrorCode::RateLimited);
    call(&budgets, "healthy", 0).unwrap();
    for in_flight in &held {
        budgets
            .assign_requester(in_flight, Requester::ADMIN)
            .unwrap();
    }
    enter().unwrap();
}

#[tokio::test]
async fn unread_responses_go_to_memory_then_to_disk_and_hurt_only_their_function() {
    let (budgets, _dir) = budgets();
    let result = Bytes::from_iter((0..=250).cycle().take(MIB));
    // All of these calls are admitted before the first one has its result.
    let running = [(); 20].map(|()| call(&budgets, "export", 0).unwrap());
    let mut in_memory = Vec::new();
    let mut on_disk = Vec::new();
    let mut lost = Vec::new();
    for in_flight in running {
        match budgets.hold_result(&in_flight, result.clone()).await {
            Ok(ReplyBody::Whole(body)) => in_memory.push(body),
            Ok(ReplyBody::Stream(body)) => on_disk.push(body),
            Err(error) => lost.push(error.into_failure().effect),
        }
    }
    assert_eq!((in_memory.len(), on_disk.len()), (13, 6));
    assert_eq!(lost, [Effect::Interrupted]);
    assert_eq!(budgets.calls.capacity() - budgets.calls.free(), 19);
    assert_rejected(call(&budgets, "export", 0), RESPONSES);

    let neighbour = call(&budgets, "neighbour", 0).unwrap();
    let kept = budgets.hold_result(&neighbour, result.clone()).await;
    assert!(*kept.unwrap().expect_whole() == result);
    for body in on_disk {
        assert_eq!(body.length(), Some(MIB as u64));
        let pieces: Vec<Bytes> = body.try_collect().await.unwrap();
        assert!(pieces.concat() == result);
    }
    drop(in_memory);
    assert_eq!(budgets.calls.free(), budgets.calls.capacity());
    call(&budgets, "export", 0).unwrap();
}
