//! A single node with the embedded store gets the marker file and the settings of etcd, and keeps all that it has.

use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::account::Person;
use cluster_tests::api::send;
use cluster_tests::{
    Builder, Link, Node, NodeOptions, Reaction, Record, Sandbox, Webhook, client, until,
};
use reqwest::Method;
use serde_json::{Value, json};

/// The timeout of every wait, for a busy machine.
const WAIT_MAX: Duration = Duration::from_mins(1);

const LISTS: [&str; 5] = [
    "/v1/spaces/default/functions",
    "/v1/spaces/default/subscriptions",
    "/v1/spaces/default/secrets",
    "/v1/spaces/default/schedules",
    "/v1/users",
];

/// A stopped node with the embedded store and the marker file, and what its clients know.
struct Single {
    sandbox: Sandbox,
    /// It failed until the node stopped.
    hook: Webhook,
    lists: Vec<Value>,
    api_key: String,
    event: String,
    /// How often the stopped node has tried to deliver the event.
    attempts: usize,
    execution: String,
    dead_letter: Value,
}

fn builder() -> Builder {
    Sandbox::builder()
        .auth_required()
        .env("HEARTH_OUTBOUND__ALLOW", "[\"127.0.0.1\"]")
}

impl Single {
    async fn fill_and_stop() -> Self {
        let sandbox = builder().nodes(1).embedded().start().await;
        let node = sandbox.node(0);
        let hook = Webhook::start(Reaction::Fail).await;
        let refuses = Webhook::start(Reaction::AnswerWith("404 Not Found", "no such order")).await;
        let waits = Record::http("waits", hook.url()).idempotent();
        let waits = waits.delivery("attempts", json!(1000));
        for record in [waits, Record::http("refuses", refuses.url())] {
            sandbox.register(&record).await;
            let subscription = json!({"event": "order.placed", "functionId": record.id()});
            sandbox.subscribe(&subscription).await;
        }
        create_records(&node).await;
        let api_key = Person::sign_up(&sandbox).await.api_key(&["read"]).await;

        let event = node.emit("order.placed", &json!({"order": 1})).await;
        let event = event.invocation.expect("an event has an id");
        let execution = invoke_async(&node, 0).await;
        invoke_async(&node, 3_600).await;
        until("both functions were called", WAIT_MAX, || async {
            hook.has(&event) && node.dead_letters().await.len() == 1
        })
        .await;
        let lists = read_lists(&node).await;
        let dead_letter = only_dead_letter(&node).await;
        node.term();
        assert!(node.exited(WAIT_MAX).await.success());
        std::fs::write(node.data_dir().join("move-to-etcd"), "").expect("write the marker");
        hook.now(Reaction::Answer("{}"));
        Self {
            attempts: hook.ids()[&event],
            sandbox,
            hook,
            lists,
            api_key,
            event,
            execution,
            dead_letter,
        }
    }

    /// An etcd for the same cluster ID, without nodes.
    async fn etcd_cluster(&self) -> Sandbox {
        let builder = builder().env("HEARTH_CLUSTER__ID", self.sandbox.id());
        builder.start().await
    }

    /// Starts the node again, with etcd at this URL.
    fn start_in(&self, cluster: &Sandbox, store_url: String) -> Node {
        cluster.add_node(NodeOptions {
            data_dir: Some(self.sandbox.node(0).data_dir()),
            secret_file: Some(self.sandbox.dir().join("secret")),
            store_url: Some(store_url),
            ..NodeOptions::default()
        })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.sandbox.node(0).data_dir().join(name)
    }

    /// The key of a record in etcd.
    fn key(&self, record: &str) -> String {
        format!("hearth/{}/{record}", self.sandbox.id())
    }

    async fn check_moved(&self, node: &Node) {
        node.wait_ready(WAIT_MAX).await;
        assert_eq!(read_lists(node).await, self.lists);
        assert_eq!(only_dead_letter(node).await, self.dead_letter);
        assert_eq!(node.invoke("password", json!({})).await.result(), "hunter2");
        let me = client().get(node.functions_url("/api/v1/users/me"));
        let me = send(me.bearer_auth(&self.api_key)).await;
        assert_eq!(me.expect("the node answers").status, 200);

        let path = format!("/v1/spaces/default/executions/{}", self.execution);
        until("only the delayed invocation waits", WAIT_MAX, || async {
            node.config(Method::GET, &path, None).await.json()["status"] == "succeeded"
                && self.hook.ids()[&self.event] > self.attempts
                && node.metric("gateway_events_backlog", "").await == 0.0
        })
        .await;
        let queued = "/v1/spaces/default/executions?status=queued";
        let queued = node.config(Method::GET, queued, None).await.json();
        assert_eq!(queued["executions"].as_array().map(Vec::len), Some(1));
        assert_eq!(self.hook.ids()[&self.event], self.attempts + 1);

        for name in ["store.redb", "queue"] {
            assert!(!self.file(name).exists(), "{name}");
            assert!(self.file(&format!("{name}.before-etcd")).exists(), "{name}");
        }
        assert!(!self.file("move-to-etcd").exists());
        assert!(!node.log().contains("another history"), "{}", node.log());
    }
}

/// Creates a secret, a function that prints it, and a schedule.
async fn create_records(node: &Node) {
    let provider = json!({
        "command": ["sh", "-c", "printf %s \"$PASSWORD\""], "contract": "stdio",
        "secrets": [{"name": "password", "env": "PASSWORD"}],
    });
    let secret = json!({"value": "hunter2"});
    let function = json!({"functionId": "password", "type": "process", "provider": provider});
    let schedule =
        json!({"scheduleId": "jubilee", "cron": "0 0 3 1 1 * 2090", "eventType": "report.due"});
    for (method, path, body) in [
        (Method::PUT, "secrets/password", secret),
        (Method::POST, "functions", function),
        (Method::POST, "schedules", schedule),
    ] {
        let path = format!("/v1/spaces/default/{path}");
        let answer = node.config(method, &path, Some(&body)).await;
        assert!(answer.status < 300, "{path}: {answer:?}");
    }
}

/// Queues an invocation of the function `waits`, and returns its execution.
async fn invoke_async(node: &Node, delay_seconds: u32) -> String {
    let body = json!({
        "function_name": "waits", "payload": {}, "async": true, "delay_seconds": delay_seconds,
    });
    let request = node.request(Method::POST, &node.functions_url("/invoke"));
    let answer = send(request.json(&body)).await.expect("the node answers");
    assert_eq!(answer.status, 202, "{answer:?}");
    let answer = answer.json();
    let execution = answer["execution"].as_str();
    execution.expect("it names the execution").to_owned()
}

async fn read_lists(node: &Node) -> Vec<Value> {
    let mut lists = Vec::new();
    for path in LISTS {
        let answer = node.config(Method::GET, path, None).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        lists.push(answer.json());
    }
    lists
}

/// The dead letter without its position, which belongs to one queue.
async fn only_dead_letter(node: &Node) -> Value {
    let mut letters = node.dead_letters().await;
    assert_eq!(letters.len(), 1, "{letters:?}");
    letters[0]["position"] = Value::Null;
    letters.remove(0)
}

async fn keys(cluster: &Sandbox, prefix: &str) -> Vec<String> {
    let arguments = ["get", "--prefix", "--keys-only", prefix];
    let keys = cluster.etcd().etcdctl(&arguments).await;
    keys.split_whitespace().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_refuses_an_occupied_etcd_and_moves_to_an_empty_one() {
    let single = Single::fill_and_stop().await;
    let cluster = single.etcd_cluster().await;
    let other = single.key("functions/default/other");
    cluster.etcd().etcdctl(&["put", &other, "{}"]).await;
    let node = single.start_in(&cluster, cluster.etcd().url());
    assert!(!node.exited(WAIT_MAX).await.success());
    let error = "etcd has other records of this cluster.id, such as functions/default/other";
    assert!(node.log().contains(error), "{}", node.log());
    assert_eq!(keys(&cluster, "hearth/").await, [other.as_str()]);

    cluster.etcd().etcdctl(&["del", &other]).await;
    node.restart();
    single.check_moved(&node).await;
    assert!(keys(&cluster, &single.key("move-to-etcd")).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn light_move_waits_for_etcd_and_is_repeated_after_a_kill() {
    let single = Single::fill_and_stop().await;
    let cluster = single.etcd_cluster().await;
    let link = Link::to(cluster.etcd().address()).await;
    link.cut();
    let node = single.start_in(&cluster, link.url());
    until("the node waits for etcd", WAIT_MAX, || async {
        node.log().contains("the move to etcd waits")
    })
    .await;

    // The queue and the functions reach etcd, and the subscriptions do not.
    let function = single.key("functions/default/waits");
    link.lose_responses_from(&[&function]);
    until("etcd has a part", WAIT_MAX, || async {
        !keys(&cluster, &function).await.is_empty()
    })
    .await;
    node.kill9();
    let subscriptions = single.key("subscriptions/");
    assert!(keys(&cluster, &subscriptions).await.is_empty());
    link.heal();
    node.restart();
    single.check_moved(&node).await;
}
