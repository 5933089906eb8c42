//! Batches of asynchronous invocations: results, validation and access control.

use std::sync::Arc;

use config::settings::AuthMode;
use protocol::Function;
use serde_json::{Value, json};

use crate::support::{Call, Sandbox, eventually};

/// An edge whose spaces `default` and `other` have a function `f`, which accepts 10 bytes.
fn start(mode: AuthMode) -> Sandbox {
    let sandbox = Sandbox::with(|settings| settings.auth.mode = mode);
    let functions = ["default", "other"].map(|space| -> Function {
        let provider = json!({ "url": "http://a.example/" });
        let record = json!({ "space": space, "functionId": "f", "type": "http", "provider": provider, "limits": { "bodyBytes": 10 } });
        serde_json::from_value(record).unwrap()
    });
    *sandbox.node.registry.lock() = Arc::new(catalog::testing::registry(functions, []));
    sandbox
}

fn post(body: &Value) -> Call {
    Call::post("/invoke/batch", body.to_string())
}

fn batch(items: &[Value]) -> Call {
    post(&json!({ "function_name": "f", "items": items }))
}

async fn count_executions(sandbox: &Sandbox) -> usize {
    let listed = sandbox.admin(Call::get("/v1/spaces/default/executions"));
    listed.await.json()["executions"].as_array().unwrap().len()
}

#[tokio::test]
async fn batch_has_a_result_for_each_item_in_order() {
    let sandbox = start(AuthMode::Off);
    let keyed = |payload: u32| json!({ "payload": payload, "idempotency_key": "k" });
    let items = [keyed(0), json!({ "payload": 1 }), keyed(0), keyed(3)];
    let answer = batch(&items).send(sandbox.addresses.functions).await;
    assert_eq!(answer.status, 207, "{answer:?}");
    let results = &answer.json()["results"];
    assert_eq!(results[0]["execution"], results[2]["execution"]);
    assert_eq!(results[3]["error"]["status"], 422);
    assert_eq!(count_executions(&sandbox).await, 2);
    eventually("both jobs run", || sandbox.node.calls() == 2).await;
    for request in sandbox.node.requests.lock().iter() {
        let index: usize = serde_json::from_slice(&request.payload).unwrap();
        assert_eq!(results[index]["execution"], request.id.as_str());
    }

    let single = json!({ "function_name": "f", "payload": 0, "async": true });
    let single = Call::post("/invoke", single.to_string()).header("idempotency-key", "k");
    let single = single.send(sandbox.addresses.functions).await;
    assert_eq!(single.json()["execution"], results[0]["execution"]);
}

#[tokio::test]
async fn invalid_item_refuses_the_whole_batch() {
    let sandbox = start(AuthMode::Off);
    for (item, status, expected) in [
        (json!({ "group": "x".repeat(10_000) }), 400, "group"),
        (json!({ "idempotency_key": "" }), 400, "idempotency_key"),
        (json!({ "delay_seconds": 1e9 }), 400, "delay_seconds"),
        (json!({ "callback": "/x" }), 400, "callback"),
        (json!({ "payload": "x".repeat(11) }), 413, "the payload"),
    ] {
        let call = batch(&[json!({}), item]);
        let answer = call.send(sandbox.addresses.functions).await;
        assert_eq!(answer.status, status, "{answer:?}");
        let expected = format!("items[1]: {expected}");
        assert!(answer.text().contains(&expected), "{answer:?}");
    }
    for (call, status) in [
        (batch(&vec![json!({}); 1_001]), 400),
        (batch(&[json!({})]).header("idempotency-key", "k"), 400),
        (post(&json!({ "function_name": "g", "items": [{}] })), 404),
        (Call::get("/invoke/batch"), 405),
    ] {
        let answer = call.send(sandbox.addresses.functions).await;
        assert_eq!(answer.status, status, "{answer:?}");
    }
    assert_eq!(count_executions(&sandbox).await, 0);
}

#[tokio::test]
async fn batch_of_an_instance_stays_in_its_space_and_chain() {
    let sandbox = start(AuthMode::Required);
    for address in [sandbox.addresses.functions, sandbox.inner] {
        assert_eq!(batch(&[json!({})]).send(address).await.status, 401);
    }
    let mine = |call: Call| call.header("authorization", "Bearer mine");
    let foreign = json!({ "function_name": "f", "space": "default", "items": [{}] });
    assert_eq!(mine(post(&foreign)).send(sandbox.inner).await.status, 403);
    let answer = mine(batch(&[json!({})])).send(sandbox.inner).await;
    assert_eq!(answer.status, 202, "{answer:?}");
    eventually("the job runs", || sandbox.node.calls() == 1).await;
    let requests = sandbox.node.requests.lock();
    assert_eq!(requests[0].space.as_str(), "other");
    assert_eq!(requests[0].trace.chain.as_ref().unwrap().hops, 2);
}
