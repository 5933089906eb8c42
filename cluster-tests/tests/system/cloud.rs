//! Functions on other clouds: AWS simulated by moto, which checks signatures and permissions, with results read by boto3; Google
//! Cloud, Azure and OpenWhisk simulated by servers that check tokens and keys.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::{
    Answer, Moto, Node, Platforms, Record, Sandbox, eventually, full_length, outage,
};
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value, json};

/// How long an event may take to reach a cloud on a busy machine.
const DELIVERED: Duration = Duration::from_secs(30);

/// A function record of an AWS type, with moto as its endpoint.
fn of_aws(moto: &Moto, id: &str, type_name: &str, target: (&str, &Value), key: &Value) -> Record {
    let mut provider = key.clone();
    provider["region"] = json!("eu-west-1");
    provider["endpoint"] = json!(moto.url());
    provider[target.0] = target.1.clone();
    Record::remote(id, type_name, &provider).timeout_ms(20_000)
}

/// Checks that a cloud did not accept a call, and returns the error message.
fn not_taken(answer: &Answer) -> String {
    let head = (answer.status, answer.error.as_deref());
    assert_eq!(head, (502, Some("unreachable")), "{answer:?}");
    assert_eq!(answer.component.as_deref(), Some("provider"));
    error(answer)
}

fn error(answer: &Answer) -> String {
    answer.json()["error"].as_str().expect("a text").to_owned()
}

/// Finds a message that a service received.
fn find<'a>(came: &'a Value, service: &str, field: &str, value: &str) -> Option<&'a Value> {
    let mut all = came[service].as_array().expect("a list").iter();
    all.find(|one| one[field] == value)
}

/// Each node returns the number or id that AWS assigned to the record, and boto3 reads the sent content.
#[tokio::test(flavor = "multi_thread")]
async fn messages_sent_to_aws_arrive_with_reported_id() {
    let sandbox = Sandbox::processes(2).await;
    let (moto, made) = Moto::start(sandbox.dir()).await;
    let key = &made["key"];
    let targets = [
        ("stream", "awskinesis", ("streamName", &json!("stream"))),
        (
            "delivery",
            "awsfirehose",
            ("deliveryStreamName", &json!("delivery")),
        ),
        ("queue", "awssqs", ("queueUrl", &made["queue"])),
        ("fifo", "awssqs", ("queueUrl", &made["fifo"])),
        ("lambda", "awslambda", ("arn", &json!("function"))),
    ];
    for (id, type_name, target) in targets {
        sandbox
            .register(&of_aws(&moto, id, type_name, target, key))
            .await;
    }
    sandbox
        .subscribe(&json!({"event": "order.made", "functionId": "stream"}))
        .await;
    let mut sent = Vec::new();
    for node in sandbox.nodes() {
        let payload = json!({"from": node.name(), "text": "für alle"});
        for service in ["stream", "delivery", "queue", "fifo"] {
            let answer = node.invoke(service, payload.clone()).await;
            let id = answer.result().as_str().expect("a number or id").to_owned();
            sent.push((service, id, payload.to_string()));
        }
        // moto runs no code, and returns the payload.
        let answer = node.invoke("lambda", payload.clone()).await;
        assert_eq!(answer.result(), payload);
    }
    let emitted = sandbox
        .node(1)
        .emit("order.made", &json!({"order": 7}))
        .await;
    assert_eq!(emitted.status, 202);

    let came = eventually("the event came to the stream", DELIVERED, || async {
        let came = moto.received_messages().await;
        match came["kinesis"].as_array().expect("a list").len() {
            3 => Ok(came),
            _ => Err(came.to_string()),
        }
    });
    // Reading removes the messages from the queues.
    let before = moto.received_messages().await;
    let after = came.await;
    for (service, id, text) in &sent {
        match *service {
            "stream" => {
                let record = find(&before, "kinesis", "id", id).expect("it is there");
                assert_eq!(&record["text"], text);
            }
            "delivery" => {
                let all = before["firehose"].as_array().expect("a list");
                assert!(all.contains(&json!(text)), "{before}");
            }
            name => {
                let message = find(&before, name, "id", id).expect("it is there");
                assert_eq!(&message["text"], text);
                let group = if name == "fifo" {
                    json!("default/fifo")
                } else {
                    Value::Null
                };
                assert_eq!(message["group"], group);
            }
        }
    }
    let keys: BTreeSet<_> = after["kinesis"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|record| record["key"].to_string())
        .collect();
    assert_eq!(keys.len(), 3, "partition keys are random");
    let event = after["kinesis"][2]["text"].as_str().expect("a text");
    let event: Value = serde_json::from_str(event).expect("an event is JSON");
    assert_eq!(
        (&event["event"], &event["data"]),
        (&json!("order.made"), &json!({"order": 7}))
    );
}

/// Each error names the cause, the target and AWS's message, and no log contains a key.
#[tokio::test(flavor = "multi_thread")]
async fn aws_refusal_is_reported_with_its_message() {
    let node_key = ("AKNODE0123456789ABCD", "the-secret-of-the-node");
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .env("AWS_ACCESS_KEY_ID", node_key.0)
        .env("AWS_SECRET_ACCESS_KEY", node_key.1)
        .start()
        .await;
    let (moto, made) = Moto::start(sandbox.dir()).await;
    let node = sandbox.node(0);
    let key = &made["key"];
    let stream = json!("stream");
    let mut wrong = key.clone();
    wrong["awsSecretAccessKey"] = json!("another-secret");
    let cases = [
        (
            "wrong",
            "awskinesis",
            ("streamName", &stream),
            &wrong,
            "AWS Kinesis, stream stream in eu-west-1: ",
        ),
        (
            "powerless",
            "awskinesis",
            ("streamName", &stream),
            &made["powerless"],
            "AccessDenied: User: arn:aws:iam::123456789012:user/powerless is not authorized",
        ),
        // The node's default credentials, which moto does not know.
        (
            "node",
            "awskinesis",
            ("streamName", &stream),
            &json!({}),
            "The security token included in the request is invalid",
        ),
        (
            "stream",
            "awskinesis",
            ("streamName", &json!("none")),
            key,
            "ResourceNotFoundException: Stream none",
        ),
        (
            "delivery",
            "awsfirehose",
            ("deliveryStreamName", &json!("none")),
            key,
            "delivery stream none in eu-west-1: ResourceNotFoundException",
        ),
        (
            "queue",
            "awssqs",
            ("queueUrl", &json!(format!("{}/1/none", moto.url()))),
            key,
            "QueueDoesNotExist",
        ),
    ];
    for (id, type_name, target, key, expected) in cases {
        sandbox
            .register(&of_aws(&moto, id, type_name, target, key))
            .await;
        let answer = node.invoke(id, json!({"a": 1})).await;
        let error = not_taken(&answer);
        assert!(error.contains(expected), "{id}: {error}");
    }
    let queue = of_aws(&moto, "text", "awssqs", ("queueUrl", &made["queue"]), key);
    sandbox.register(&queue).await;
    let large = node.invoke("text", json!("x".repeat(1_048_576))).await;
    assert_eq!(
        (large.status, large.error.as_deref()),
        (413, Some("payload_too_large"))
    );
    assert!(
        error(&large).contains("accepts at most 1048576"),
        "{large:?}"
    );

    moto.kill9();
    let answer = node.invoke("text", json!({"a": 1})).await;
    let error = not_taken(&answer);
    assert!(
        error.contains("the function cannot be reached: AWS SQS, queue "),
        "{error}"
    );
    let retries = node
        .metric("hearth_cloud_retries_total", "type=\"awssqs\"")
        .await;
    assert!((retries - 2.0).abs() < f64::EPSILON, "{retries}");
    let log = node.log();
    // Without the sandbox's line with the command of the node.
    let log: Vec<_> = log
        .lines()
        .filter(|line| !line.starts_with("--- "))
        .collect();
    let log = log.join("\n");
    assert!(!log.is_empty());
    for secret in [
        node_key.1,
        "another-secret",
        key["awsSecretAccessKey"].as_str().expect("a text"),
    ] {
        assert!(!log.contains(secret), "the log has {secret}");
    }
}

/// The platforms accept the nodes' tokens and keys, and errors of authentication are distinguished from errors of the function.
#[tokio::test(flavor = "multi_thread")]
async fn google_azure_and_openwhisk_functions_are_called() {
    let sandbox = Sandbox::processes(2).await;
    let platforms = Platforms::start(sandbox.dir()).await;
    let url = platforms.url();
    let keys = platforms.keys();
    let google =
        |key: &Value| json!({"url": format!("{url}/gcloud/function"), "serviceAccountKey": key});
    let azure = |key: &str| json!({"url": format!("{url}/azure/api/function"), "functionKey": key});
    let whisk = |action: &str, key: &str| json!({"apiHost": url, "namespace": "guest", "action": action, "key": key});
    let text = |name: &str| keys[name].as_str().expect("a text").to_owned();
    let azure_key = text("azure");
    let whisk_key = text("openwhisk");
    let mut unknown = keys["account"].clone();
    unknown["client_email"] = json!("nobody@project.iam.gserviceaccount.com");
    let mut elsewhere = google(&keys["account"]);
    elsewhere["audience"] = json!("https://another.example");
    for (id, type_name, provider) in [
        ("google", "gcloudfunction", google(&keys["account"])),
        ("google-unknown", "gcloudfunction", google(&unknown)),
        ("google-elsewhere", "gcloudfunction", elsewhere),
        ("azure", "azurefunction", azure(&azure_key)),
        ("azure-wrong", "azurefunction", azure("wrong")),
        ("whisk", "openwhisk", whisk("tools/echo", &whisk_key)),
        (
            "whisk-broken",
            "openwhisk",
            whisk("tools/broken", &whisk_key),
        ),
        ("whisk-none", "openwhisk", whisk("none", &whisk_key)),
        ("whisk-wrong", "openwhisk", whisk("tools/echo", "a:b")),
    ] {
        sandbox
            .register(&Record::remote(id, type_name, &provider))
            .await;
    }
    let payload = json!({"n": 1});
    let mut tokens = Vec::new();
    for node in [0, 1, 0, 1].map(|place| sandbox.node(place)) {
        for id in ["google", "azure", "whisk"] {
            let answer = node.invoke(id, payload.clone()).await;
            assert_eq!(answer.result()["got"], payload, "{id}: {answer:?}");
            if id == "google" {
                assert_eq!(answer.result()["email"], keys["account"]["client_email"]);
                tokens.push(answer.result()["tokens"].clone());
            }
        }
    }
    assert_eq!(
        tokens,
        [1, 2, 2, 2].map(|count| json!(count)),
        "each node caches one token"
    );

    let node = sandbox.node(0);
    for (id, expected) in [
        (
            "google-unknown",
            "status 400: {\"error\": \"invalid_grant\"",
        ),
        (
            "google-elsewhere",
            "status 401: Bearer error=\"invalid_token\"",
        ),
        (
            "azure-wrong",
            "status 401: provider.functionKey is not a valid key for this function",
        ),
        (
            "whisk-none",
            "action guest/none: status 404: The requested resource does not exist.",
        ),
        (
            "whisk-wrong",
            "status 401: The supplied authentication is invalid.",
        ),
    ] {
        let error = not_taken(&node.invoke(id, payload.clone()).await);
        assert!(error.contains(expected), "{id}: {error}");
    }
    let answer = node.invoke("whisk-broken", payload).await;
    assert_eq!(
        (answer.status, answer.error.as_deref()),
        (502, Some("function_failed"))
    );
    assert_eq!(answer.component.as_deref(), Some("function"));
    assert!(error(&answer).contains("it is broken"), "{answer:?}");
    let shards = [("later", "495"), ("never", "")];
    for (stream, number) in shards {
        let provider = json!({
            "streamName": stream, "region": "eu-west-1", "endpoint": format!("{url}/kinesis"),
            "awsAccessKeyId": "a", "awsSecretAccessKey": "b",
        });
        sandbox
            .register(&Record::remote(stream, "awskinesis", &provider))
            .await;
        let answer = node.invoke(stream, json!(1)).await;
        if number.is_empty() {
            assert_eq!(
                (answer.status, answer.error.as_deref()),
                (429, Some("function_busy"))
            );
            assert_eq!(answer.retry_after, Some(1));
            assert!(
                error(&answer).contains("Rate exceeded for shard s."),
                "{answer:?}"
            );
        } else {
            assert_eq!(
                answer.result(),
                number,
                "taken at the third attempt: {answer:?}"
            );
        }
    }
}

/// Temporary refusals of AWS lead to no dead letter: a queued invocation is retried until its credentials are renewed.
#[tokio::test(flavor = "multi_thread")]
async fn queued_invocation_survives_expired_credentials() {
    let sandbox = Sandbox::processes(1).await;
    let platforms = Platforms::start(sandbox.dir()).await;
    let provider = json!({
        "streamName": "renewed", "region": "eu-west-1", "endpoint": format!("{}/kinesis", platforms.url()),
        "awsAccessKeyId": "a", "awsSecretAccessKey": "b",
    });
    let record = Record::remote("renewed", "awskinesis", &provider);
    sandbox.register(&record).await;
    let node = sandbox.node(0);
    let invoke = node.request(Method::POST, &node.functions_url("/invoke"));
    let invoke = invoke.header("prefer", "respond-async");
    let accepted = send(invoke.json(&json!({"function_name": "renewed", "payload": 1})));
    let accepted = accepted.await.expect("the node answers").json();
    let id = accepted["execution"].as_str().expect("an id");
    let path = format!("/v1/spaces/default/executions/{id}");
    let ended = eventually("it is delivered", DELIVERED, || async {
        let execution = node.config(Method::GET, &path, None).await.json();
        match execution["status"].as_str() {
            Some("succeeded" | "failed") => Ok(execution),
            _ => Err(execution.to_string()),
        }
    });
    let ended = ended.await;
    assert_eq!(ended["status"], "succeeded", "{ended}");
    assert_eq!(ended["attemptsMade"], 3, "{ended}");
}

/// All accepted events reach an SQS queue although AWS does not respond for a while. A queue, since moto's streams lose
/// concurrent records.
#[tokio::test(flavor = "multi_thread")]
async fn long_events_reach_sqs_after_aws_outage() {
    let events = if full_length() { 400 } else { 100 };
    let sandbox = Sandbox::processes(3).await;
    let (moto, made) = Moto::start(sandbox.dir()).await;
    let target = ("queueUrl", &made["queue"]);
    let record = of_aws(&moto, "queue", "awssqs", target, &made["key"]).timeout_ms(2_000);
    sandbox.register(&record).await;
    sandbox
        .subscribe(&json!({"event": "order.made", "functionId": "queue"}))
        .await;
    let emit = async |node: &Node, order: usize| {
        let emitted = node.emit("order.made", &json!({"order": order})).await;
        assert_eq!(emitted.status, 202, "{emitted:?}");
    };
    for order in 0..events {
        if order == events / 4 {
            moto.stop();
        }
        emit(&sandbox.node(order % 3), order).await;
    }
    // Longer than the timeout of a call.
    outage(Duration::from_secs(6)).await;
    moto.cont();
    // Reading removes messages from the queue, so they are collected here.
    let orders = Mutex::new(BTreeSet::new());
    eventually("every event came", 6 * DELIVERED, || async {
        let came = moto.received_messages().await;
        let messages = came["queue"].as_array().expect("a list");
        let read = messages
            .iter()
            .filter_map(|message| serde_json::from_str::<Value>(message["text"].as_str()?).ok())
            .filter_map(|event| event["data"]["order"].as_u64());
        let mut orders = orders.lock();
        orders.extend(read);
        if orders.len() == events {
            Ok(())
        } else {
            Err(format!("{} of {events}", orders.len()))
        }
    })
    .await;
}
