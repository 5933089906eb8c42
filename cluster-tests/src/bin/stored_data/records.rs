//! Records, code, accounts, executions, queued events and dead letters.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use cluster_tests::api::send;
use cluster_tests::stored_data::{Credentials, collect_command};
use cluster_tests::{Reaction, Webhook, until};
use reqwest::Method;
use serde_json::{Value, json};

use crate::writer::{FixtureWriter, WAIT_MAX, script, text};

/// The image that `scripts/stored-data.sh` builds.
pub(crate) const IMAGE: &str = "hearth-lambda-provided:al2023";

/// The digest of an image that no node has.
pub(crate) const MISSING_DIGEST: &str =
    "sha256:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";

/// The URL of webhooks in the records. They are never called.
const WEBHOOK_URL: &str = "https://orders.example.com/events";

/// The lists that are read of each space.
const LISTS: [&str; 7] = [
    "",
    "/functions",
    "/subscriptions",
    "/eventtypes",
    "/cors",
    "/schedules",
    "/secrets",
];

/// Imports a container function: unlike registering, that needs no engine with the image. An import is only possible before
/// all other records, so it includes `records`.
pub(crate) async fn import_container(writer: &FixtureWriter, mut records: Value) {
    let function = json!({
        "space": "default", "functionId": "greet", "type": "container",
        "provider": {"image": "greet:latest", "digest": MISSING_DIGEST, "port": 9000, "env": {"LANG": "de_DE"}},
        "limits": {"memoryMb": 256, "cpus": 0.5, "timeoutMs": 5000, "concurrency": 8},
        "scaling": {"min": 0, "max": 3, "idleSeconds": 60},
        "sandbox": {"readOnlyRoot": true, "capabilities": ["NET_BIND_SERVICE"], "network": false},
    });
    records["functions/default/greet"] = function;
    let document = json!({"format": 1, "records": records});
    writer.config(Method::POST, "/v1/import", document).await;
}

/// Imports [`IMAGE`], and creates a function that runs it and a zip function on top of it, with a layer and a version.
pub(crate) async fn deploy_code(writer: &FixtureWriter, code: &Path) {
    let read = |name: &str| std::fs::read(code.join(name)).expect("the script has made it");
    let request = writer
        .node
        .request(Method::POST, &writer.node.config_url("/v1/images"));
    let imported = send(request.body(read("image.tar"))).await;
    let imported = imported.expect("the node answers");
    assert!(imported.status < 300, "{imported:?}");
    let provider =
        json!({"image": IMAGE, "contract": "stdio", "command": ["/busybox", "cat", "/greeting"]});
    let function = json!({"functionId": "imported", "type": "container", "provider": provider});
    writer.make("functions", [function]).await;

    let zip = |name: &str| json!({"ZipFile": BASE64.encode(read(name))});
    let layer = json!({"Content": zip("layer.zip")});
    let layer = lambda_api(writer, "/2018-10-31/layers/greeting/versions", &layer).await;
    let function = json!({
        "FunctionName": "zipped", "Runtime": "provided.al2023", "Handler": "bootstrap", "Timeout": 60, "Publish": true,
        "Role": "arn:aws:iam::123456789012:role/stored", "Code": zip("code.zip"), "Layers": [layer["LayerVersionArn"]],
    });
    lambda_api(writer, "/2015-03-31/functions", &function).await;
}

/// Posts to the API of AWS Lambda, which has to succeed.
async fn lambda_api(writer: &FixtureWriter, path: &str, body: &Value) -> Value {
    let request = writer
        .node
        .request(Method::POST, &writer.node.functions_url(path));
    let answer = send(request.json(body)).await.expect("the node answers");
    assert!(answer.status < 300, "{path}: {answer:?}");
    answer.json()
}

pub(crate) async fn make_users(writer: &mut FixtureWriter) {
    let shop = json!({
        "events": "open",
        "limits": {"rate": {"perSecond": 500, "burst": 1000}, "concurrent": 50, "functions": 20, "queued": 10000},
    });
    writer.config(Method::PATCH, "/v1/spaces/shop", shop).await;
    let email = "ada@example.com";
    let password = "password123";
    let ada = json!({"email": email, "password": password, "role": "member"});
    let ada = writer.config(Method::POST, "/v1/users", ada).await.json();
    let id = text(&ada, "id");
    let limits = json!({"limits": {"rate": {"perSecond": 50, "burst": 100}, "concurrent": 10}});
    let path = format!("/v1/users/{id}");
    writer.config(Method::PATCH, &path, limits).await;
    let path = format!("/v1/spaces/shop/members/{id}");
    writer.config(Method::PUT, &path, json!({})).await;
    let grace = json!({"email": "grace@example.com", "password": "password456", "role": "admin"});
    writer.config(Method::POST, "/v1/users", grace).await;

    let login = json!({"email": email, "password": password});
    let session = as_user(writer, "", Method::POST, "users/login", &login).await;
    let token = text(&session, "token");
    let key = json!({"name": "ci", "scopes": ["read"]});
    let key = as_user(writer, &token, Method::POST, "keys", &key).await;
    let aws = json!({"name": "sdk", "scopes": ["read", "invoke"], "spaces": ["shop"], "aws": true});
    let aws = as_user(writer, &token, Method::POST, "keys", &aws).await;
    writer.expected.user = Credentials {
        email: email.to_owned(),
        password: password.to_owned(),
        refresh_token: text(&session, "refreshToken"),
        api_key: text(&key, "key"),
        access_key_id: text(&aws, "accessKeyId"),
        secret_access_key: text(&aws, "secretAccessKey"),
        keys: as_user(writer, &token, Method::GET, "keys", &json!(null)).await,
    };
}

/// Sends a request below `/api/v1/`, which has to succeed.
async fn as_user(
    writer: &FixtureWriter,
    token: &str,
    method: Method,
    path: &str,
    body: &Value,
) -> Value {
    let url = writer.node.functions_url(&format!("/api/v1/{path}"));
    let request = cluster_tests::client().request(method, url).json(body);
    let request = match token {
        "" => request,
        token => request.bearer_auth(token),
    };
    let answer = send(request).await.expect("the node answers");
    assert!(answer.status < 300, "{path}: {answer:?}");
    answer.json()
}

pub(crate) async fn make_functions(writer: &FixtureWriter) {
    for (name, secret) in [
        ("db-password", json!({"value": "hunter2"})),
        ("tls-key", json!({"base64": "AAEC/w=="})),
    ] {
        let path = format!("/v1/spaces/default/secrets/{name}");
        writer.config(Method::PUT, &path, secret).await;
    }
    let aws = |field: &str, value: &str| {
        json!({
            field: value, "region": "eu-west-1",
            "awsAccessKeyId": "AKIAIOSFODNN7EXAMPLE", "awsSecretAccessKey": "wJalrXUtnFEMI",
        })
    };
    let google = json!({
        "type": "service_account", "client_email": "hearth@example.iam.gserviceaccount.com",
        "private_key": "-----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----\n",
        "token_uri": "https://oauth2.example.com/token",
    });
    let remote = [
        (
            "lambda",
            "awslambda",
            aws(
                "arn",
                "arn:aws:lambda:eu-west-1:123456789012:function:words",
            ),
        ),
        ("kinesis", "awskinesis", aws("streamName", "clicks")),
        (
            "firehose",
            "awsfirehose",
            aws("deliveryStreamName", "archive"),
        ),
        (
            "sqs",
            "awssqs",
            aws(
                "queueUrl",
                "https://sqs.eu-west-1.amazonaws.com/123456789012/jobs",
            ),
        ),
        (
            "google",
            "gcloudfunction",
            json!({"url": "https://words.example.com/", "serviceAccountKey": google}),
        ),
        (
            "azure",
            "azurefunction",
            json!({"url": "https://words.example.com/", "functionKey": "the-key"}),
        ),
        (
            "whisk",
            "openwhisk",
            json!({"apiHost": "https://whisk.example.com", "action": "tools/words", "key": "user:password"}),
        ),
    ];
    writer.make("functions", remote.map(|(id, type_name, provider)| {
        json!({"functionId": id, "type": type_name, "provider": provider, "metadata": {"cloud": "yes"}})
    }))
    .await;

    let mut password = script("printf %s \"$DB_PASSWORD\"");
    password["secrets"] = json!([{"name": "db-password", "env": "DB_PASSWORD"}]);
    let mut certificate = script("cat \"$HEARTH_SECRETS/tls.key\"");
    certificate["secrets"] = json!([{"name": "tls-key", "file": "tls.key"}]);
    certificate["env"] = json!({"LANG": "C"});
    let allows =
        "printf '{\"authorization\":{\"principalId\":\"ada\",\"context\":{\"team\":\"shop\"}}}'";
    writer.make("functions", [
        json!({"functionId": "password", "type": "process", "provider": password}),
        json!({"functionId": "certificate", "type": "process", "provider": certificate}),
        json!({"functionId": "authorizer", "type": "process", "provider": script(allows)}),
        json!({"functionId": "silent", "type": "process", "provider": script("cat >/dev/null")}),
        json!({"functionId": "fails", "type": "process", "provider": script("exit 3"), "delivery": {"attempts": 1}}),
        json!({
            "functionId": "collect", "type": "process",
            "provider": {"command": collect_command(), "contract": "stdio"},
            "eventFormat": "cloudevents-structured", "delivery": {"idempotent": true, "attempts": 1000},
        }),
        json!({
            "functionId": "words", "type": "process", "provider": script("printf one"),
            "delivery": {"onSuccess": {"function": "collect"}},
        }),
    ])
    .await;
    let parcels =
        json!({"functionId": "parcels", "type": "http", "provider": {"url": WEBHOOK_URL}});
    writer
        .config(Method::POST, "/v1/spaces/shop/functions", parcels)
        .await;
}

/// Creates two versions of `words` with different output, an alias for both, and one that was moved.
pub(crate) async fn publish_versions(writer: &FixtureWriter) {
    let function = "/v1/spaces/default/functions/words";
    let versions = format!("{function}/versions");
    let first = json!({"description": "says one"});
    writer.config(Method::POST, &versions, first).await;
    let mut record = writer.node.config(Method::GET, function, None).await.json();
    record["provider"]["command"] = json!(["sh", "-c", "printf two"]);
    writer.config(Method::PUT, function, record).await;
    writer.config(Method::POST, &versions, json!({})).await;
    for (alias, target) in [
        ("stable", json!({"version": 2})),
        ("stable", json!({"version": 1})),
        (
            "canary",
            json!({
                "version": 1, "weights": {"2": 0.25},
                "canary": {"header": "x-canary", "value": "1", "version": 2},
            }),
        ),
    ] {
        let path = format!("{function}/aliases/{alias}");
        writer.config(Method::PUT, &path, target).await;
    }
}

pub(crate) async fn subscribe(writer: &FixtureWriter) {
    writer.make("eventtypes", [
        json!({"name": "order.paid", "authorizerId": "authorizer", "metadata": {"team": "shop"}}),
        json!({"name": "http.request"}),
    ])
    .await;
    writer.make("subscriptions", [
        json!({
            "event": "http", "functionId": "words", "method": "GET", "path": "/words/:language",
            "cors": {"origins": ["https://example.com"], "methods": ["GET"], "headers": ["x-team"], "allowCredentials": true},
            "authorizerId": "authorizer", "metadata": {"team": "shop"},
        }),
        json!({"event": "invoke", "functionId": "words", "path": "/call"}),
        json!({
            "event": "order.placed", "functionId": "collect",
            "filter": {"type": ["order.placed", "order.moved"]}, "delivery": {"attempts": 500},
        }),
        json!({"type": "async", "eventType": "order.paid", "functionId": "collect", "filter": {"type": "order.paid"}, "delivery": {"attempts": 500}}),
        json!({"type": "sync", "eventType": "http.request", "functionId": "words", "method": "GET", "path": "/typed/*rest", "metadata": {"team": "shop"}}),
    ])
    .await;
    writer
        .make(
            "cors",
            [json!({
                "method": "POST", "path": "/orders/:id", "allowedOrigins": ["https://example.com"],
                "allowedMethods": ["POST"], "allowedHeaders": ["x-team"], "allowCredentials": true,
            })],
        )
        .await;
    let parcels = json!({
        "event": "parcel.*", "functionId": "parcels", "path": "/parcels", "delivery": {"attempts": 7, "maxAgeSeconds": 600},
    });
    writer
        .config(Method::POST, "/v1/spaces/shop/subscriptions", parcels)
        .await;
}

/// Creates an execution for each final status, and one that stays queued.
pub(crate) async fn run_executions(writer: &mut FixtureWriter) {
    let succeeded = writer.invoke_async("words:1", json!({"name": "Ada"}), json!({}));
    let succeeded = succeeded.await;
    let failed = writer.invoke_async("fails", json!(7), json!({})).await;
    let late = json!({"delay_seconds": 30});
    let cancelled = writer.invoke_async("words", json!(null), late).await;
    let path = format!("/v1/spaces/default/executions/{cancelled}");
    writer.config(Method::DELETE, &path, json!(null)).await;
    for (id, status) in [
        (&succeeded, "succeeded"),
        (&failed, "failed"),
        (&cancelled, "cancelled"),
    ] {
        writer.wait_status(id, status).await;
        writer
            .expect(&format!("/v1/spaces/default/executions/{id}"))
            .await;
    }
    // The notification for `collect` stays queued, as that function still fails.
    writer
        .expected
        .queued
        .push(json!({"type": "hearth.invocation.ended", "subject": succeeded}));

    let payload = json!({"order": 9});
    let waiting = writer.invoke_async("collect", payload.clone(), json!({}));
    writer.expected.waiting = ("order-9".to_owned(), waiting.await);
    writer.expected.queued.push(payload);
}

/// Emits events to `collect`, which still fails, and to a webhook that refuses them permanently.
pub(crate) async fn emit_events(writer: &mut FixtureWriter) {
    let refuses = Webhook::start(Reaction::AnswerWith("404 Not Found", "no such order")).await;
    let orders =
        json!({"functionId": "orders", "type": "http", "provider": {"url": refuses.url()}});
    writer.make("functions", [orders]).await;
    writer
        .make(
            "subscriptions",
            [json!({"event": "order.*", "functionId": "orders"})],
        )
        .await;
    for (name, order) in [("order.placed", 1), ("order.placed", 2), ("order.paid", 1)] {
        let data = json!({"order": order});
        let answer = writer.node.emit(name, &data).await;
        assert_eq!(answer.status, 202, "{name}: {answer:?}");
        let id = answer.invocation.expect("an event has an id");
        writer
            .expected
            .queued
            .push(json!({"type": name, "id": id, "data": data}));
    }
    until("each is a dead letter", WAIT_MAX, || async {
        writer.node.dead_letters().await.len() == 3
    })
    .await;
    writer.config(Method::PUT, "/v1/spaces/default/functions/orders", json!({
        "functionId": "orders", "type": "http", "provider": {"url": WEBHOOK_URL},
        "limits": {"timeoutMs": 2000, "concurrency": 16, "bodyBytes": 65536, "rate": {"perSecond": 50, "burst": 100}, "concurrent": 20},
        "delivery": {"attempts": 3, "maxAgeSeconds": 3600, "onSuccess": {"event": "order.known"}, "onFailure": {"url": WEBHOOK_URL}},
        "eventFormat": "cloudevents-binary", "metadata": {"team": "shop"},
    }))
    .await;
}

/// Creates a schedule that has fired and is disabled, and one whose next slot is far away.
pub(crate) async fn fire_schedule(writer: &FixtureWriter) {
    let mut fired =
        json!({"scheduleId": "poll", "every": "1s", "functionId": "silent", "data": "a b c"});
    writer.make("schedules", [fired.clone(), json!({
        "scheduleId": "jubilee", "cron": "0 0 3 1 1 * 2090", "timeZone": "Europe/Berlin", "eventType": "report.due",
        "missed": "once", "data": {"report": 7}, "metadata": {"team": "shop"},
    })])
    .await;
    let path = "/v1/spaces/default/schedules/poll";
    until("it has fired", WAIT_MAX, || async {
        writer.node.config(Method::GET, path, None).await.json()["last"].is_object()
    })
    .await;
    fired["enabled"] = json!(false);
    writer.config(Method::PUT, path, fired).await;
}

/// Reads all responses that later versions are compared with.
pub(crate) async fn read_all(writer: &mut FixtureWriter) {
    for space in ["default", "shop"] {
        for list in LISTS {
            writer.expect(&format!("/v1/spaces/{space}{list}")).await;
        }
    }
    for path in [
        "/v1/spaces",
        "/v1/users",
        "/v1/spaces/default/functions/words/versions",
        "/v1/spaces/default/functions/words/aliases",
        "/v1/dead-letters",
    ] {
        writer.expect(path).await;
    }
    let letters = writer.node.dead_letters().await;
    for letter in &letters {
        let path = format!("/v1/dead-letters/{}", text(letter, "id"));
        writer.expect(&path).await;
    }
    writer.expected.dead_letter = text(&letters[0], "id");
}
