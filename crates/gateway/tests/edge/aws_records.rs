//! AWS Lambda's API on versions and aliases: ARNs, statuses, empty members and concurrent changes.

use std::sync::atomic::Ordering;

use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::support::{Call, Sandbox};

pub(crate) const ARN: &str = "arn:aws:lambda:us-east-1:000000000000:function:f";

impl Sandbox {
    /// Calls an operation of Lambda's API, and returns its status and body.
    pub(crate) async fn lambda(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let body = body.as_object().map(|_| body.to_string());
        let call = Call::new(method, path).body(body.unwrap_or_default());
        let answer = call.send(self.addresses.functions).await;
        let body = serde_json::from_slice(&answer.body).unwrap_or_default();
        (answer.status, body)
    }
}

/// Calls an operation whose path begins with the name of a function.
async fn send(sandbox: &Sandbox, method: &str, name: &str, body: &Value) -> (u16, Value) {
    let path = format!("/2015-03-31/functions/{name}");
    sandbox.lambda(method, &path, body).await
}

async fn get(sandbox: &Sandbox, name: &str) -> Value {
    let (status, body) = send(sandbox, "GET", name, &Value::Null).await;
    assert_eq!(status, 200, "{name}: {body}");
    body
}

async fn start() -> Sandbox {
    let sandbox = Sandbox::start();
    assert_eq!(sandbox.register("f").await.status, 201);
    sandbox
}

#[tokio::test]
async fn latest_is_in_arns_where_aws_has_it() {
    let sandbox = start().await;
    let latest = format!("{ARN}:$LATEST");
    for (name, pointer, expected) in [
        ("f", "/Configuration/FunctionArn", ARN),
        ("f:$LATEST", "/Configuration/FunctionArn", latest.as_str()),
        (
            "f/configuration?Qualifier=%24LATEST",
            "/FunctionArn",
            latest.as_str(),
        ),
        ("f/versions", "/Versions/0/FunctionArn", latest.as_str()),
    ] {
        let body = get(&sandbox, name).await;
        assert_eq!(body.pointer(pointer).unwrap(), expected, "{name}");
    }
}

#[tokio::test]
async fn function_without_tags_has_no_such_member() {
    assert_eq!(get(&start().await, "f").await.get("Tags"), None);
}

#[tokio::test]
async fn unknown_qualifiers_get_the_statuses_of_aws() {
    let sandbox = start().await;
    for (method, name, expected) in [
        ("DELETE", "f/aliases/none", 204),
        ("DELETE", "f?Qualifier=7", 204),
        ("DELETE", "g/aliases/none", 404),
        ("DELETE", "g?Qualifier=7", 404),
        ("GET", "f?Qualifier=0", 404),
        ("GET", "f?Qualifier=%24latest", 404),
        ("GET", "f?Qualifier=a%3Fb", 400),
        ("GET", "f", 200),
    ] {
        let (status, body) = send(&sandbox, method, name, &Value::Null).await;
        assert_eq!(status, expected, "{method} {name}: {body}");
    }
    let alias = json!({"Name": "live", "FunctionVersion": "7"});
    let (status, body) = send(&sandbox, "POST", "f/aliases", &alias).await;
    assert_eq!(status, 404, "{body}");
    assert_eq!(body["Message"], format!("Function not found: {ARN}:7"));
}

#[tokio::test]
async fn deleting_latest_is_rejected_and_keeps_the_function() {
    let sandbox = start().await;
    for name in ["f?Qualifier=%24LATEST", "f:$LATEST"] {
        let (status, body) = send(&sandbox, "DELETE", name, &Value::Null).await;
        assert_eq!(status, 400, "{name}: {body}");
        get(&sandbox, "f").await;
    }
    assert_eq!(send(&sandbox, "DELETE", "f", &Value::Null).await.0, 204);
    assert_eq!(send(&sandbox, "GET", "f", &Value::Null).await.0, 404);
}

#[tokio::test]
async fn invocation_for_a_tenant_is_rejected() {
    let sandbox = start().await;
    *sandbox.node.registry.lock() = sandbox.node.records().registry.get();
    for (path, kind) in [
        ("/2015-03-31/functions/f/invocations", "RequestResponse"),
        ("/2015-03-31/functions/f/invocations", "Event"),
        (
            "/2021-11-15/functions/f/response-streaming-invocations",
            "RequestResponse",
        ),
    ] {
        let call = Call::post(path, "{}")
            .header("x-amz-invocation-type", kind)
            .header("x-amz-tenant-id", "blue");
        let answer = call.send(sandbox.addresses.functions).await;
        assert_eq!(answer.status, 400, "{path} {kind}: {}", answer.text());
        assert!(answer.text().contains("TenantId"), "{}", answer.text());
    }
    assert!(sandbox.node.requests.lock().is_empty());
}

#[tokio::test]
async fn unusable_dead_letter_target_is_rejected_and_keeps_the_previous_one() {
    let sandbox = start().await;
    let queue = "arn:aws:sqs:eu-west-1:123456789012:dead";
    for (arn, expected, stored) in [
        (queue, 200, Some(queue)),
        (
            "arn:aws:sqs:eu-west-1:123456789012:dead.fifo",
            400,
            Some(queue),
        ),
        ("dead", 400, Some(queue)),
        ("", 200, None),
    ] {
        let change = json!({"DeadLetterConfig": {"TargetArn": arn}});
        let (status, body) = send(&sandbox, "PUT", "f/configuration", &change).await;
        assert_eq!(status, expected, "{arn}: {body}");
        let config = get(&sandbox, "f/configuration").await;
        assert_eq!(config["DeadLetterConfig"]["TargetArn"].as_str(), stored);
    }
}

#[tokio::test]
async fn alias_of_latest_runs_the_current_record() {
    let sandbox = start().await;
    let mut alias = json!({"Name": "dev", "FunctionVersion": "$LATEST"});
    let (status, body) = send(&sandbox, "POST", "f/aliases", &alias).await;
    assert_eq!((status, &body["FunctionVersion"]), (201, &json!("$LATEST")));
    let found = get(&sandbox, "f:dev/configuration").await;
    assert_eq!(found["FunctionArn"], format!("{ARN}:dev"));
    assert_eq!(found["Version"], "$LATEST");
    *sandbox.node.registry.lock() = sandbox.node.records().registry.get();
    let (status, body) = send(&sandbox, "POST", "f:dev/invocations", &json!({})).await;
    assert_eq!(status, 200, "{body}");
    assert_eq!(sandbox.node.requests.lock()[0].version, None);

    let (_, published) = send(&sandbox, "POST", "f/versions", &json!({})).await;
    assert_eq!(published["Version"], "1");
    for version in ["1", "$LATEST"] {
        let change = json!({"FunctionVersion": version});
        let (_, changed) = send(&sandbox, "PUT", "f/aliases/dev", &change).await;
        assert_eq!(changed["FunctionVersion"], version);
    }
    alias["Name"] = json!("split");
    alias["RoutingConfig"] = json!({"AdditionalVersionWeights": {"1": 0.5}});
    assert_eq!(send(&sandbox, "POST", "f/aliases", &alias).await.0, 400);
}

#[tokio::test]
async fn alias_is_deleted_with_a_function_that_has_no_version() {
    let sandbox = start().await;
    let alias = json!({"Name": "dev", "FunctionVersion": "$LATEST"});
    assert_eq!(send(&sandbox, "POST", "f/aliases", &alias).await.0, 201);
    assert_eq!(send(&sandbox, "DELETE", "f", &Value::Null).await.0, 204);
    assert_eq!(sandbox.register("f").await.status, 201);
    assert_eq!(get(&sandbox, "f/aliases").await["Aliases"], json!([]));
}

#[tokio::test]
async fn placement_survives_updates_and_is_published() {
    let sandbox = Sandbox::start();
    let placement = json!({"disk": "ssd"});
    let record = json!({"functionId": "f", "type": "container", "provider": {"image": "present"}, "placement": placement});
    let functions = "/v1/spaces/default/functions";
    let created = sandbox
        .admin(Call::post(functions, record.to_string()))
        .await;
    assert_eq!(created.status, 201, "{}", created.text());
    let (status, body) = send(&sandbox, "PUT", "f/configuration", &json!({"Timeout": 7})).await;
    assert_eq!(status, 200, "{body}");
    let (status, body) = send(&sandbox, "POST", "f/versions", &json!({})).await;
    assert_eq!(status, 201, "{body}");
    for (path, pointer) in [("f", "/placement"), ("f/versions/1", "/function/placement")] {
        let call = Call::new("GET", &format!("{functions}/{path}"));
        let body: Value = serde_json::from_str(sandbox.admin(call).await.text()).unwrap();
        assert_eq!(body.pointer(pointer), Some(&placement), "{body}");
    }
}

/// Terraform makes ten changes at a time by default.
#[tokio::test]
async fn parallel_changes_of_one_function_are_all_stored() {
    let sandbox = &start().await;
    assert_eq!(send(sandbox, "POST", "f/versions", &json!({})).await.0, 201);
    *sandbox.node.store.commit_delay.lock() = std::time::Duration::from_millis(5);
    let tags = format!("/2017-03-31/tags/{ARN}");
    let changes = (0..20).flat_map(|number| {
        let name = format!("n{number}");
        let statement = json!({"StatementId": name, "Action": "lambda:InvokeFunction", "Principal": "events.amazonaws.com"});
        let alias = json!({"Name": name, "FunctionVersion": "1"});
        [
            (tags.as_str(), json!({"Tags": {name: "value"}})),
            ("/2015-03-31/functions/f/policy", statement),
            ("/2015-03-31/functions/f/aliases", alias),
        ]
    });
    stream::iter(changes)
        .for_each_concurrent(10, |(path, change)| async move {
            let (status, body) = sandbox.lambda("POST", path, &change).await;
            assert!(matches!(status, 201 | 204), "{path}: {status} {body}");
        })
        .await;

    let function = get(sandbox, "f").await;
    assert_eq!(function["Tags"].as_object().unwrap().len(), 20);
    let policy = get(sandbox, "f/policy").await;
    let policy: Value = serde_json::from_str(policy["Policy"].as_str().unwrap()).unwrap();
    assert_eq!(policy["Statement"].as_array().unwrap().len(), 20);
    let aliases = get(sandbox, "f/aliases").await;
    assert_eq!(aliases["Aliases"].as_array().unwrap().len(), 20);
}

#[tokio::test]
async fn change_that_always_conflicts_gets_resource_conflict() {
    let sandbox = start().await;
    let store = &sandbox.node.store;
    store.is_contended.store(true, Ordering::SeqCst);
    let call = Call::post(&format!("/2017-03-31/tags/{ARN}"), r#"{"Tags":{"a":"b"}}"#);
    let answer = call.send(sandbox.addresses.functions).await;
    assert_eq!(answer.status, 409, "{}", answer.text());
    let kind = answer.header("x-amzn-errortype");
    assert_eq!(kind, Some("ResourceConflictException"));
}

#[tokio::test]
async fn change_whose_answer_was_lost_is_not_repeated() {
    let sandbox = start().await;
    let store = &sandbox.node.store;
    store.loses_answers.store(true, Ordering::SeqCst);
    // A second attempt would find the alias, and respond with 409.
    let alias = json!({"Name": "dev", "FunctionVersion": "$LATEST"});
    let (status, body) = send(&sandbox, "POST", "f/aliases", &alias).await;
    assert_eq!(status, 503, "{body}");
    assert_eq!(get(&sandbox, "f/aliases/dev").await["Name"], "dev");
}
