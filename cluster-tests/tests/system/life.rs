//! A short run of the chaos scenario `life`.

use std::path::Path;
use std::time::Duration;

use cluster_tests::life::{Instances, Plan, run};

#[tokio::test(flavor = "multi_thread")]
async fn long_application_keeps_its_promises_through_a_minute_of_life() {
    let programs = Path::new(env!("CARGO_BIN_EXE_shop")).parent().unwrap();
    let plan = Plan::draw(cluster_tests::seed(), Duration::from_mins(1));
    let outcome = Box::pin(run(plan, Instances::Processes, programs)).await;
    assert!(outcome.is_ok(), "{outcome}");
}
