//! Asynchronous calls through AWS Lambda's API: queues and topics as destinations, dead letters, and settings of aliases.

use protocol::destination::Message;
use protocol::{Component, Effect, ErrorCode, Failure, FailureResponse};
use queue::{Queue, Stats};
use serde_json::{Value, json};

use crate::aws_records::ARN;
use crate::support::{Call, Sandbox, eventually, failed};

const QUEUE: &str = "arn:aws:sqs:eu-west-1:123456789012:ended";
const TOPIC: &str = "arn:aws:sns:eu-west-1:123456789012:ended";
const CONFIG: &str = "/2019-09-25/functions/f/event-invoke-config";

/// An edge with the function `f`, and these destinations for it.
async fn start(destinations: &Value) -> Sandbox {
    let sandbox = Sandbox::start();
    assert_eq!(sandbox.register("f").await.status, 201);
    let config = json!({"DestinationConfig": destinations});
    change(&sandbox, "PUT", CONFIG, &config).await;
    sandbox
}

async fn change(sandbox: &Sandbox, method: &str, path: &str, body: &Value) -> Value {
    let (status, body) = sandbox.lambda(method, path, body).await;
    assert!(status < 300, "{method} {path}: {body}");
    body
}

/// Invokes asynchronously, and returns the id of the request when all is delivered.
async fn invoke(sandbox: &Sandbox, name: &str, payload: &Value) -> String {
    *sandbox.node.registry.lock() = sandbox.node.records().registry.get();
    let path = format!("/2015-03-31/functions/{name}/invocations");
    let call = Call::post(&path, payload.to_string()).header("x-amz-invocation-type", "Event");
    let answer = call.send(sandbox.addresses.functions).await;
    assert_eq!(answer.status, 202, "{}", answer.text());
    let is_delivered = || sandbox.queues.custom.stats() == Stats::default();
    eventually("everything is delivered", is_delivered).await;
    answer.header("x-amzn-requestid").unwrap().to_owned()
}

/// The one message that a queue or a topic got, and its body.
fn received(sandbox: &Sandbox, arn: &str) -> (Message, Value) {
    let mut all = sandbox.queues.posts.messages.lock().clone();
    all.retain(|(target, _)| target.as_str() == arn);
    assert_eq!(all.len(), 1, "{arn}: {all:?}");
    let (_, message) = all.remove(0);
    let body = serde_json::from_str(&message.body).unwrap();
    (message, body)
}

fn raise(sandbox: &Sandbox) {
    sandbox.node.on_invoke(|_| async {
        let mut raised = failed(
            ErrorCode::FunctionFailed,
            Component::Function,
            Effect::Finished,
        );
        raised.failure.answered = Some(Box::new(FailureResponse {
            status: 500,
            said: r#"{"errorMessage":"no stock","errorType":"ValueError"}"#.to_owned(),
            retry_after_ms: None,
        }));
        Err(raised)
    });
}

#[tokio::test]
async fn topic_gets_aws_record_with_whole_values_after_a_passing_fault() {
    let sandbox = start(&json!({"OnSuccess": {"Destination": TOPIC}})).await;
    let fault = Failure::new(
        ErrorCode::Unreachable,
        Component::Provider,
        Effect::Refused,
        "down",
    );
    sandbox.queues.posts.refusals.lock().push(fault);
    let payload = json!({"text": "x".repeat(20_000)});
    let id = invoke(&sandbox, "f", &payload).await;
    let (_, body) = received(&sandbox, TOPIC);
    let context = json!({"requestId": id, "functionArn": format!("{ARN}:$LATEST"), "condition": "Success", "approximateInvokeCount": 1});
    assert_eq!(body["requestContext"], context);
    assert_eq!(
        body["responseContext"],
        json!({"statusCode": 200, "executedVersion": "$LATEST"})
    );
    assert_eq!(
        [&body["requestPayload"], &body["responsePayload"]],
        [&payload; 2]
    );
    assert_eq!(body["data"]["execution"], id);
}

#[tokio::test]
async fn record_that_exceeds_the_limit_of_a_topic_is_truncated() {
    let sandbox = start(&json!({"OnSuccess": {"Destination": TOPIC}})).await;
    invoke(&sandbox, "f", &json!({"text": "x".repeat(300_000)})).await;
    let (message, body) = received(&sandbox, TOPIC);
    assert!(message.body.len() < 256 * 1024 && body["requestPayload"].is_string());
}

#[tokio::test]
async fn function_that_sends_to_the_queue_gets_aws_record_too() {
    let sandbox = start(&json!({})).await;
    let provider =
        json!({"queueUrl": "https://sqs.example/123456789012/ended", "region": "eu-west-1"});
    let record = json!({"functionId": "q", "type": "awssqs", "provider": provider});
    let call = Call::post("/v1/spaces/default/functions", record.to_string());
    assert_eq!(sandbox.admin(call).await.status, 201);
    let config = json!({"DestinationConfig": {"OnSuccess": {"Destination": QUEUE}}});
    change(&sandbox, "PUT", CONFIG, &config).await;
    invoke(&sandbox, "f", &json!({"a": 1})).await;
    let body: Value = serde_json::from_slice(&sandbox.node.requests.lock()[1].payload).unwrap();
    assert_eq!(body["requestPayload"], json!({"a": 1}));
    assert_eq!(body["event"], "hearth.invocation.ended");
}

#[tokio::test]
async fn failure_reaches_destination_and_dead_letter_target() {
    let sandbox = start(&json!({"OnFailure": {"Destination": TOPIC}})).await;
    let config = json!({"DeadLetterConfig": {"TargetArn": QUEUE}});
    change(
        &sandbox,
        "PUT",
        "/2015-03-31/functions/f/configuration",
        &config,
    )
    .await;
    raise(&sandbox);
    let id = invoke(&sandbox, "f", &json!({"a": 1})).await;
    let (_, record) = received(&sandbox, TOPIC);
    assert_eq!(record["requestContext"]["condition"], "RetriesExhausted");
    assert_eq!(record["responseContext"]["functionError"], "Unhandled");
    assert_eq!(record["responsePayload"]["errorType"], "ValueError");
    let (message, body) = received(&sandbox, QUEUE);
    assert_eq!(body, json!({"a": 1}));
    let attributes = message.attributes.iter();
    let values: Vec<_> = attributes
        .map(|attribute| attribute.value.as_str())
        .collect();
    assert_eq!(values, [id.as_str(), "200", "no stock"]);
}

#[tokio::test]
async fn zero_reserved_concurrency_goes_to_the_failure_destination() {
    let sandbox = start(&json!({"OnFailure": {"Destination": QUEUE}})).await;
    let zero = json!({"ReservedConcurrentExecutions": 0});
    change(
        &sandbox,
        "PUT",
        "/2017-10-31/functions/f/concurrency",
        &zero,
    )
    .await;
    invoke(&sandbox, "f", &json!({})).await;
    let (_, body) = received(&sandbox, QUEUE);
    assert_eq!(
        body["requestContext"]["condition"],
        "ZeroReservedConcurrency"
    );
    assert_eq!(body["requestContext"]["approximateInvokeCount"], 0);
    assert_eq!(
        (body.get("responseContext"), sandbox.node.calls()),
        (None, 0)
    );
}

#[tokio::test]
async fn alias_has_settings_of_its_own_until_it_is_deleted() {
    let sandbox = start(&json!({"OnSuccess": {"Destination": TOPIC}})).await;
    let path = format!("{CONFIG}?Qualifier=live");
    let config = json!({"DestinationConfig": {"OnSuccess": {"Destination": QUEUE}}});
    assert_eq!(sandbox.lambda("PUT", &path, &config).await.0, 404);
    change(
        &sandbox,
        "POST",
        "/2015-03-31/functions/f/versions",
        &json!({}),
    )
    .await;
    let alias = json!({"Name": "live", "FunctionVersion": "1"});
    change(&sandbox, "POST", "/2015-03-31/functions/f/aliases", &alias).await;
    change(&sandbox, "PUT", &path, &config).await;
    let listed = change(&sandbox, "GET", &format!("{CONFIG}/list"), &Value::Null).await;
    let arn = format!("{ARN}:live");
    assert_eq!(listed["FunctionEventInvokeConfigs"][1]["FunctionArn"], arn);

    invoke(&sandbox, "f:live", &json!({})).await;
    invoke(&sandbox, "f:1", &json!({})).await;
    let (_, body) = received(&sandbox, QUEUE);
    assert_eq!(body["requestContext"]["functionArn"], arn);
    assert_eq!(body["responseContext"]["executedVersion"], "1");
    let (_, body) = received(&sandbox, TOPIC);
    assert_eq!(body["requestContext"]["functionArn"], format!("{ARN}:1"));

    change(
        &sandbox,
        "DELETE",
        "/2015-03-31/functions/f/aliases/live",
        &Value::Null,
    )
    .await;
    assert_eq!(sandbox.lambda("GET", &path, &Value::Null).await.0, 404);
}
