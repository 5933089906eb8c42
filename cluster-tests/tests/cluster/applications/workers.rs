//! Workers: programs without a port, which always run.

use cluster_tests::until;
use serde_json::{Value, json};

use super::{PROGRAM, Site, WAIT_MAX};

/// The functions of a release that has only the worker `jobs`, with so many copies.
fn worker(site: &Site, release: &str, copies: u32) -> Value {
    let mut spec = site.spec(&site.record("jobs", release).min(copies).max(copies));
    spec["function"]["worker"] = json!(true);
    spec["function"]["provider"]["command"] = json!([PROGRAM, "work"]);
    json!({"jobs": spec})
}

async fn deploy_broken(site: &Site, copies: u32) {
    let path = site.begin(worker(site, "broken", copies)).await;
    let release = site.wait_ended(&path).await;
    assert_eq!(release["status"], "failed", "{release}");
    let error = release["error"].as_str().unwrap_or_default();
    assert!(
        error.starts_with("functions.jobs.function.worker: "),
        "{release}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn light_worker_keeps_its_copies_through_an_exit_and_a_broken_release() {
    let site = Site::start(1).await;
    site.deploy(worker(&site, "one", 2)).await;
    let before = site.wait_processes("jobs", "one", 2).await;
    let path = "/v1/spaces/default/functions/jobs/scaling";
    let scaling = site.node.config(reqwest::Method::GET, path, None).await;
    assert_eq!(scaling.json()["min"], 2, "{scaling:?}");
    let called = site.node.invoke("jobs:live", json!({})).await;
    assert_eq!(called.status, 400, "{called:?}");
    assert!(called.body.contains("is a worker"), "{called:?}");

    deploy_broken(&site, 2).await;
    assert_eq!(site.processes("jobs", "one"), before);

    let copies = site.notes("copies");
    let (oldest, _) = copies[0].split_once(' ').unwrap();
    site.create(&format!("exit-{oldest}"));
    until("the copy is replaced", WAIT_MAX, || async {
        let pids = site.processes("jobs", "one");
        pids.len() == 2 && pids.iter().all(|pid| pid != oldest)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn light_single_worker_stops_before_its_successor_and_returns_if_that_fails() {
    let site = Site::start(2).await;
    site.deploy(worker(&site, "one", 1)).await;
    site.deploy(worker(&site, "two", 1)).await;
    assert_eq!(site.processes("jobs", "one"), Vec::<String>::new());

    deploy_broken(&site, 1).await;
    // Each start has its release, and the number of other copies that ran then.
    let starts = || {
        let notes = site.notes("copies");
        let starts = notes.iter().filter_map(|line| line.split_once(' '));
        let mut starts: Vec<_> = starts.map(|(_, start)| start.to_owned()).collect();
        starts.dedup();
        starts
    };
    until("the old copy starts again", WAIT_MAX, || async {
        starts().len() >= 4
    })
    .await;
    assert_eq!(starts(), ["one 0", "two 0", "broken 0", "two 0"]);
    site.wait_processes("jobs", "two", 1).await;
}
