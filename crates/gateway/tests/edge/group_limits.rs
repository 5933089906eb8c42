//! A change that lifts a function's limit per group, or deletes the function, warns if work is waiting.

use std::time::{Duration, SystemTime};

use protocol::{FunctionId, Space};
use queue::backend::conformance::deliveries;
use serde_json::{Value, json};

use crate::applications::ended;
use crate::support::{Call, Sandbox, eventually};

const SPACE: &str = "/v1/spaces/default";
const WARNING: &str = "the work that waits in its groups (2) will run concurrently";

fn function(limit: Option<u32>) -> Value {
    let delivery = json!({"concurrentPerGroup": limit});
    json!({"type": "container", "provider": {"image": "present"}, "delivery": delivery})
}

/// Waits until the node knows the function.
async fn load(sandbox: &Sandbox, id: &str) {
    let registry = &sandbox.node.records().registry;
    let space = Space::default_space();
    let id: FunctionId = id.parse().unwrap();
    let is_known = || registry.load().function(&space, &id).is_some();
    eventually("the function is known", is_known).await;
    *sandbox.node.registry.lock() = registry.get();
}

/// Submits three jobs to one group. Two wait behind the first, which never runs, because the sandbox advances no groups.
async fn fill_group(sandbox: &Sandbox, id: &str) {
    let job = json!({"function_name": id, "async": true, "group": "a", "payload": {}});
    for _ in 0..3 {
        let answer = sandbox.invoke(job.to_string()).await;
        assert_eq!(answer.status, 202, "{answer:?}");
    }
}

#[tokio::test]
async fn deletion_warns_of_waiting_work() {
    let sandbox = Sandbox::start();
    let mut record = function(Some(1));
    record["functionId"] = json!("f");
    let create = Call::post(&format!("{SPACE}/functions"), record.to_string());
    sandbox.admin(create).await.has_warnings(201, &[]);
    load(&sandbox, "f").await;
    fill_group(&sandbox, "f").await;
    let mut queued = [deliveries("f", 3), deliveries("other", 5)].concat();
    for delivery in &mut queued {
        delivery.not_before = Some(SystemTime::now() + Duration::from_secs(3_600));
    }
    let queue = sandbox.queues.emitter.queue();
    queue.enqueue(queued).await.unwrap();
    let delete = Call::new("DELETE", &format!("{SPACE}/functions/f"));
    let deleted = sandbox.admin(delete).await;
    deleted.has_warnings(204, &["(at least 5)"]);
}

#[tokio::test]
async fn update_warns_only_if_it_lifts_the_limit_over_a_backlog() {
    for (has_backlog, limit, warnings) in [
        (true, None, &[WARNING][..]),
        (true, Some(2), &[WARNING]),
        (true, Some(1), &[]),
        (false, None, &[]),
    ] {
        let sandbox = Sandbox::start();
        let mut record = function(Some(1));
        record["functionId"] = json!("f");
        let create = Call::post(&format!("{SPACE}/functions"), record.to_string());
        sandbox.admin(create).await.has_warnings(201, &[]);
        load(&sandbox, "f").await;
        if has_backlog {
            fill_group(&sandbox, "f").await;
        }

        let update = Call::new("PUT", &format!("{SPACE}/functions/f"));
        let update = update.body(function(limit).to_string());
        sandbox.admin(update).await.has_warnings(200, warnings);
    }
}

#[tokio::test]
async fn release_plan_warns_if_it_lifts_the_limit_over_a_backlog() {
    let sandbox = Sandbox::start();
    let deploy = async |query: &str, limit| {
        let spec = json!({"functions": {"web": {"function": function(limit)}}});
        let path = format!("{SPACE}/applications/shop/releases{query}");
        sandbox.admin(Call::post(&path, spec.to_string())).await
    };
    let release = ended(&sandbox, deploy("", Some(1)).await).await;
    assert_eq!(release["status"], "live", "{release}");
    load(&sandbox, "web").await;
    let plan = deploy("?dryRun=true", None).await;
    assert_eq!(plan.status, 200, "{plan:?}");
    assert!(!plan.text().contains("concurrently"), "{}", plan.text());

    fill_group(&sandbox, "web").await;
    let plan = deploy("?dryRun=true", None).await;
    let warnings = plan.json()["warnings"].to_string();
    assert!(warnings.contains(WARNING), "{}", plan.text());
}
