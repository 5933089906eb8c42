//! The checker of `make chaos` notices a loss.

use std::time::Duration;

use cluster_tests::history::scenario::Fault;
use cluster_tests::history::{Broken, Report, Scenario, Size, run, scenario};
use tokio::process::Command;

/// A real node answers one event with 202 and delivers it to nobody. The checker knows only the record.
#[tokio::test(flavor = "multi_thread")]
async fn light_checker_fails_when_an_accepted_event_is_dropped() {
    let scenario = Scenario {
        fault: Fault::Nothing,
        ..scenario::named("embedded-stop").unwrap()
    };
    let size = Size {
        events: 36,
        pace: Duration::from_secs(1),
        rounds: 1,
        // The run waits this long for the dropped event.
        settled: Duration::from_secs(6),
        drops_event: true,
        ..Size::SHORT
    };
    let outcome = Box::pin(run(&scenario, size, 7)).await;

    let broken = outcome.findings.broken.clone();
    let first = broken.first().and_then(|(_, whom)| whom.split(' ').next());
    let id = first.expect("the checker reports a violation");
    let lost = ["picky", "steady"].map(|name| (Broken::Lost, format!("{id} for {name}")));
    assert_eq!(broken, lost);
    let dir = outcome.kept.clone().expect("the record is kept");
    let mut report = Report::default();
    report.add(outcome.name, outcome.seed, Ok(outcome));
    assert!(!report.all_promises_held(), "{report}");

    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    chaos.arg("--judge").arg(dir.join("history"));
    let output = chaos.output().await.unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(text.contains(&format!("lost: {id} for steady")), "{text}");
    std::fs::remove_dir_all(dir).unwrap();
}
