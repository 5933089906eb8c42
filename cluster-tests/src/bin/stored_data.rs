//! Generates the fixtures in `tests/stored_data/`: fills a node with every kind of record, queued events and dead
//! letters, then saves its data and responses. `scripts/stored-data.sh` runs this program against an earlier release of
//! `hearth`.

use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use cluster_tests::api::send;
use cluster_tests::stored_data::{Backend, Credentials, Expected, Fixture, collect_command};
use cluster_tests::{Answer, Node, Reaction, Sandbox, Webhook, until};
use reqwest::Method;
use serde_json::{Value, json};

/// The timeout of every wait, for a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(60);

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

/// The node that stores the records, and the responses expected from later versions.
struct FixtureWriter {
    node: Node,
    expected: Expected,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    anyhow::ensure!(
        std::env::var_os("HEARTH_BIN").is_some(),
        "HEARTH_BIN must name the hearth to run, see scripts/stored-data.sh"
    );
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [release, code] = &arguments[..] else {
        anyhow::bail!("expected a release and a directory with code, see scripts/stored-data.sh");
    };
    for backend in [Backend::Embedded, Backend::Etcd] {
        let fixture = Fixture { release, backend };
        // The next attempt is due after the old node has stopped, and before its data is opened.
        let cluster = fixture.cluster().env("HEARTH_QUEUE__RETRY_BACKOFF", "30s");
        let cluster = cluster.start().await;
        let expected = fill(fixture, &cluster, Path::new(code)).await;
        fixture.save(&cluster, &expected).await;
    }
    Ok(())
}

/// Starts a node, stores all records and stops it.
async fn fill(fixture: Fixture<'_>, cluster: &Sandbox, code: &Path) -> Expected {
    let mut filled = FixtureWriter {
        node: fixture.start_node(cluster).await,
        expected: Expected::default(),
    };
    filled.import_container().await;
    if fixture.has_code() {
        filled.deploy_code(code).await;
    }
    filled.make_users().await;
    filled.make_functions().await;
    filled.publish_versions().await;
    filled.subscribe().await;
    filled.run_executions().await;
    filled.emit_events().await;
    filled.fire_schedule().await;
    filled.read_all().await;
    filled.node.term();
    let ended = filled.node.exited(WAIT_MAX).await;
    assert!(ended.success(), "{ended}: {}", filled.node.log_tail(40));
    filled.expected
}

impl FixtureWriter {
    /// Sends a request to the config API, which has to succeed.
    async fn config(&self, method: Method, path: &str, body: Value) -> Answer {
        let answer = self.node.config(method, path, Some(&body)).await;
        assert!(answer.status < 300, "{path} {body}: {answer:?}");
        answer
    }

    /// Creates records in the space `default`.
    async fn make<const N: usize>(&self, kind: &str, records: [Value; N]) {
        let path = format!("/v1/spaces/default/{kind}");
        for record in records {
            self.config(Method::POST, &path, record).await;
        }
    }

    /// Imports a container function: unlike registering, that needs no engine with the image. An import is only possible before
    /// all other records.
    async fn import_container(&self) {
        let digest = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
        let function = json!({
            "space": "default", "functionId": "greet", "type": "container",
            "provider": {"image": "greet:latest", "digest": format!("sha256:{digest}"), "port": 9000, "env": {"LANG": "de_DE"}},
            "limits": {"memoryMb": 256, "cpus": 0.5, "timeoutMs": 5000, "concurrency": 8},
            "scaling": {"min": 0, "max": 3, "idleSeconds": 60},
            "sandbox": {"readOnlyRoot": true, "capabilities": ["NET_BIND_SERVICE"], "network": false},
        });
        let document = json!({"format": 1, "records": {"functions/default/greet": function}});
        self.config(Method::POST, "/v1/import", document).await;
    }

    /// Imports an image, and creates a function that runs it and a zip function on top of it, with a layer and a version.
    async fn deploy_code(&self, code: &Path) {
        let read = |name: &str| std::fs::read(code.join(name)).expect("the script has made it");
        let request = self
            .node
            .request(Method::POST, &self.node.config_url("/v1/images"));
        let imported = send(request.body(read("image.tar"))).await;
        let imported = imported.expect("the node answers");
        assert!(imported.status < 300, "{imported:?}");
        let provider = json!({"image": "hearth-lambda-provided:al2023", "contract": "stdio", "command": ["/busybox", "cat", "/greeting"]});
        let function = json!({"functionId": "imported", "type": "container", "provider": provider});
        self.make("functions", [function]).await;

        let zip = |name: &str| json!({"ZipFile": BASE64.encode(read(name))});
        let layer = json!({"Content": zip("layer.zip")});
        let layer = self
            .lambda_api("/2018-10-31/layers/greeting/versions", &layer)
            .await;
        let function = json!({
            "FunctionName": "zipped", "Runtime": "provided.al2023", "Handler": "bootstrap", "Timeout": 60, "Publish": true,
            "Role": "arn:aws:iam::123456789012:role/stored", "Code": zip("code.zip"), "Layers": [layer["LayerVersionArn"]],
        });
        self.lambda_api("/2015-03-31/functions", &function).await;
    }

    /// Posts to the API of AWS Lambda, which has to succeed.
    async fn lambda_api(&self, path: &str, body: &Value) -> Value {
        let request = self
            .node
            .request(Method::POST, &self.node.functions_url(path));
        let answer = send(request.json(body)).await.expect("the node answers");
        assert!(answer.status < 300, "{path}: {answer:?}");
        answer.json()
    }

    async fn make_users(&mut self) {
        let shop = json!({
            "events": "open",
            "limits": {"rate": {"perSecond": 500, "burst": 1000}, "concurrent": 50, "functions": 20, "queued": 10000},
        });
        self.config(Method::PATCH, "/v1/spaces/shop", shop).await;
        let email = "ada@example.com";
        let password = "password123";
        let ada = json!({"email": email, "password": password, "role": "member"});
        let ada = self.config(Method::POST, "/v1/users", ada).await.json();
        let id = text(&ada, "id");
        let limits = json!({"limits": {"rate": {"perSecond": 50, "burst": 100}, "concurrent": 10}});
        let path = format!("/v1/users/{id}");
        self.config(Method::PATCH, &path, limits).await;
        let path = format!("/v1/spaces/shop/members/{id}");
        self.config(Method::PUT, &path, json!({})).await;
        let grace =
            json!({"email": "grace@example.com", "password": "password456", "role": "admin"});
        self.config(Method::POST, "/v1/users", grace).await;

        let login = json!({"email": email, "password": password});
        let session = self.as_user("", Method::POST, "users/login", &login).await;
        let token = text(&session, "token");
        let key = json!({"name": "ci", "scopes": ["read"]});
        let key = self.as_user(&token, Method::POST, "keys", &key).await;
        let aws =
            json!({"name": "sdk", "scopes": ["read", "invoke"], "spaces": ["shop"], "aws": true});
        let aws = self.as_user(&token, Method::POST, "keys", &aws).await;
        self.expected.user = Credentials {
            email: email.to_owned(),
            password: password.to_owned(),
            refresh_token: text(&session, "refreshToken"),
            api_key: text(&key, "key"),
            access_key_id: text(&aws, "accessKeyId"),
            secret_access_key: text(&aws, "secretAccessKey"),
            keys: self
                .as_user(&token, Method::GET, "keys", &json!(null))
                .await,
        };
    }

    /// Sends a request below `/api/v1/`, which has to succeed.
    async fn as_user(&self, token: &str, method: Method, path: &str, body: &Value) -> Value {
        let url = self.node.functions_url(&format!("/api/v1/{path}"));
        let request = cluster_tests::client().request(method, url).json(body);
        let request = match token {
            "" => request,
            token => request.bearer_auth(token),
        };
        let answer = send(request).await.expect("the node answers");
        assert!(answer.status < 300, "{path}: {answer:?}");
        answer.json()
    }

    async fn make_functions(&self) {
        for (name, secret) in [
            ("db-password", json!({"value": "hunter2"})),
            ("tls-key", json!({"base64": "AAEC/w=="})),
        ] {
            let path = format!("/v1/spaces/default/secrets/{name}");
            self.config(Method::PUT, &path, secret).await;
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
        self.make("functions", remote.map(|(id, type_name, provider)| {
            json!({"functionId": id, "type": type_name, "provider": provider, "metadata": {"cloud": "yes"}})
        }))
        .await;

        let script = |script: &str| json!({"command": ["sh", "-c", script], "contract": "stdio"});
        let mut password = script("printf %s \"$DB_PASSWORD\"");
        password["secrets"] = json!([{"name": "db-password", "env": "DB_PASSWORD"}]);
        let mut certificate = script("cat \"$HEARTH_SECRETS/tls.key\"");
        certificate["secrets"] = json!([{"name": "tls-key", "file": "tls.key"}]);
        certificate["env"] = json!({"LANG": "C"});
        let allows = "printf '{\"authorization\":{\"principalId\":\"ada\",\"context\":{\"team\":\"shop\"}}}'";
        self.make("functions", [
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
        self.config(Method::POST, "/v1/spaces/shop/functions", parcels)
            .await;
    }

    /// Creates two versions of `words` with different output, an alias for both, and one that was moved.
    async fn publish_versions(&self) {
        let function = "/v1/spaces/default/functions/words";
        let versions = format!("{function}/versions");
        let first = json!({"description": "says one"});
        self.config(Method::POST, &versions, first).await;
        let mut record = self.node.config(Method::GET, function, None).await.json();
        record["provider"]["command"] = json!(["sh", "-c", "printf two"]);
        self.config(Method::PUT, function, record).await;
        self.config(Method::POST, &versions, json!({})).await;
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
            self.config(Method::PUT, &path, target).await;
        }
    }

    async fn subscribe(&self) {
        self.make("eventtypes", [
            json!({"name": "order.paid", "authorizerId": "authorizer", "metadata": {"team": "shop"}}),
            json!({"name": "http.request"}),
        ])
        .await;
        self.make("subscriptions", [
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
        self.make(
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
        self.config(Method::POST, "/v1/spaces/shop/subscriptions", parcels)
            .await;
    }

    /// Creates an execution for each final status, and one that stays queued.
    async fn run_executions(&mut self) {
        let succeeded = self.invoke_async("words:1", json!({"name": "Ada"}), json!({}));
        let succeeded = succeeded.await;
        let failed = self.invoke_async("fails", json!(7), json!({})).await;
        let late = json!({"delay_seconds": 30});
        let cancelled = self.invoke_async("words", json!(null), late).await;
        let path = format!("/v1/spaces/default/executions/{cancelled}");
        self.config(Method::DELETE, &path, json!(null)).await;
        for (id, status) in [
            (&succeeded, "succeeded"),
            (&failed, "failed"),
            (&cancelled, "cancelled"),
        ] {
            let path = format!("/v1/spaces/default/executions/{id}");
            until(status, WAIT_MAX, || async {
                self.node.config(Method::GET, &path, None).await.json()["status"] == status
            })
            .await;
            self.expect(&path).await;
        }
        // The notification for `collect` stays queued, as that function still fails.
        self.expected
            .queued
            .push(json!({"type": "hearth.invocation.ended", "subject": succeeded}));

        let payload = json!({"order": 9});
        let waiting = self.invoke_async("collect", payload.clone(), json!({}));
        self.expected.waiting = ("order-9".to_owned(), waiting.await);
        self.expected.queued.push(payload);
    }

    /// Invokes a function without waiting for its result, and returns the execution. Only `collect` is called with a key.
    async fn invoke_async(&self, function: &str, payload: Value, more: Value) -> String {
        let mut body = more;
        body["function_name"] = json!(function);
        body["payload"] = payload;
        body["async"] = json!(true);
        let mut request = self
            .node
            .request(Method::POST, &self.node.functions_url("/invoke"));
        if function == "collect" {
            request = request.header("idempotency-key", "order-9");
        }
        let answer = send(request.json(&body)).await.expect("the node answers");
        assert_eq!(answer.status, 202, "{body}: {answer:?}");
        text(&answer.json(), "execution")
    }

    /// Emits events to `collect`, which still fails, and to a webhook that refuses them permanently.
    async fn emit_events(&mut self) {
        let refuses = Webhook::start(Reaction::AnswerWith("404 Not Found", "no such order")).await;
        let orders =
            json!({"functionId": "orders", "type": "http", "provider": {"url": refuses.url()}});
        self.make("functions", [orders]).await;
        self.make(
            "subscriptions",
            [json!({"event": "order.*", "functionId": "orders"})],
        )
        .await;
        for (name, order) in [("order.placed", 1), ("order.placed", 2), ("order.paid", 1)] {
            let data = json!({"order": order});
            let answer = self.node.emit(name, &data).await;
            assert_eq!(answer.status, 202, "{name}: {answer:?}");
            let id = answer.invocation.expect("an event has an id");
            self.expected
                .queued
                .push(json!({"type": name, "id": id, "data": data}));
        }
        until("each is a dead letter", WAIT_MAX, || async {
            self.node.dead_letters().await.len() == 3
        })
        .await;
        self.config(Method::PUT, "/v1/spaces/default/functions/orders", json!({
            "functionId": "orders", "type": "http", "provider": {"url": WEBHOOK_URL},
            "limits": {"timeoutMs": 2000, "concurrency": 16, "bodyBytes": 65536, "rate": {"perSecond": 50, "burst": 100}, "concurrent": 20},
            "delivery": {"attempts": 3, "maxAgeSeconds": 3600, "onSuccess": {"event": "order.known"}, "onFailure": {"url": WEBHOOK_URL}},
            "eventFormat": "cloudevents-binary", "metadata": {"team": "shop"},
        }))
        .await;
    }

    /// Creates a schedule that has fired and is disabled, and one whose next slot is far away.
    async fn fire_schedule(&self) {
        let mut fired =
            json!({"scheduleId": "poll", "every": "1s", "functionId": "silent", "data": "a b c"});
        self.make("schedules", [fired.clone(), json!({
            "scheduleId": "jubilee", "cron": "0 0 3 1 1 * 2090", "timeZone": "Europe/Berlin", "eventType": "report.due",
            "missed": "once", "data": {"report": 7}, "metadata": {"team": "shop"},
        })])
        .await;
        let path = "/v1/spaces/default/schedules/poll";
        until("it has fired", WAIT_MAX, || async {
            self.node.config(Method::GET, path, None).await.json()["last"].is_object()
        })
        .await;
        fired["enabled"] = json!(false);
        self.config(Method::PUT, path, fired).await;
    }

    /// Reads all responses that later versions are compared with.
    async fn read_all(&mut self) {
        for space in ["default", "shop"] {
            for list in LISTS {
                self.expect(&format!("/v1/spaces/{space}{list}")).await;
            }
        }
        for path in [
            "/v1/spaces",
            "/v1/users",
            "/v1/spaces/default/functions/words/versions",
            "/v1/spaces/default/functions/words/aliases",
            "/v1/dead-letters",
        ] {
            self.expect(path).await;
        }
        let letters = self.node.dead_letters().await;
        for letter in &letters {
            let path = format!("/v1/dead-letters/{}", text(letter, "id"));
            self.expect(&path).await;
        }
        self.expected.dead_letter = text(&letters[0], "id");
    }

    /// Saves the current response to a path.
    async fn expect(&mut self, path: &str) {
        let answer = self.node.config(Method::GET, path, None).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        self.expected.answers.insert(path.to_owned(), answer.json());
    }
}

fn text(value: &Value, name: &str) -> String {
    let text = value[name].as_str();
    text.unwrap_or_else(|| panic!("no {name} in {value}"))
        .to_owned()
}
