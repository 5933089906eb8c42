//! If work is waiting, raising a function's limit per group needs a confirmation, and deleting the function warns.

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
        delivery.not_before = Some(SystemTime::now() + Duration::from_hours(1));
    }
    let queue = sandbox.queues.emitter.queue();
    queue.enqueue(queued).await.unwrap();
    let delete = Call::new("DELETE", &format!("{SPACE}/functions/f"));
    let deleted = sandbox.admin(delete).await;
    deleted.has_warnings(204, &["(at least 5)"]);
}

#[tokio::test]
async fn update_asks_only_if_it_raises_the_limit_over_a_backlog() {
    for (has_backlog, limit, asks) in [
        (true, None, false),
        (true, Some(2), true),
        (true, Some(1), false),
        (false, Some(2), false),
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

        let update = |path: &str| Call::new("PUT", path).body(function(limit).to_string());
        let mut path = format!("{SPACE}/functions/f");
        if asks {
            for path in [path.as_str(), "/v1/functions/f"] {
                let answer = sandbox.admin(update(path)).await;
                assert_eq!(answer.status, 409, "{answer:?}");
                assert_eq!(
                    answer.header("x-hearth-reason"),
                    Some("confirmation_required")
                );
                assert!(answer.text().contains(WARNING), "{answer:?}");
            }
            path.push_str("?confirm=true");
        }
        sandbox.admin(update(&path)).await.has_warnings(200, &[]);
    }
}

#[tokio::test]
async fn release_asks_if_it_raises_the_limit_over_a_backlog() {
    let sandbox = Sandbox::start();
    let deploy = async |query: &str, limit| {
        let spec = json!({"functions": {"web": {"function": function(limit)}}});
        let path = format!("{SPACE}/applications/shop/releases{query}");
        sandbox.admin(Call::post(&path, spec.to_string())).await
    };
    let release = ended(&sandbox, deploy("", Some(1)).await).await;
    assert_eq!(release["status"], "live", "{release}");
    load(&sandbox, "web").await;
    let plan = deploy("?dryRun=true", Some(2)).await;
    assert_eq!(plan.status, 200, "{plan:?}");
    assert!(!plan.text().contains("concurrently"), "{}", plan.text());

    fill_group(&sandbox, "web").await;
    let plan = deploy("?dryRun=true", Some(2)).await;
    let warnings = plan.json()["warnings"].to_string();
    assert!(warnings.contains(WARNING), "{}", plan.text());
    assert_eq!(deploy("", Some(2)).await.status, 409);
    let release = ended(&sandbox, deploy("?confirm=true", Some(2)).await).await;
    assert_eq!(release["status"], "live", "{release}");
}
