//! Applications of local processes, deployed over the config API. All their functions run `src/bin/site.rs`.

mod one_offs;
mod releases;
mod servers;
mod workers;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::process::with_environment;
use cluster_tests::{Answer, Node, Record, Sandbox, api, eventually, until};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

/// The timeout of every wait.
const WAIT_MAX: Duration = Duration::from_secs(30);
const PROGRAM: &str = env!("CARGO_BIN_EXE_site");
const HOST: &str = "site.example.com";
const APPLICATION: &str = "/v1/spaces/default/applications/site";

/// A cluster for the application `site`.
struct Site {
    sandbox: Sandbox,
    /// The first node.
    node: Node,
    /// The directory of the files that steer the functions, and of their notes.
    state: PathBuf,
}

impl Site {
    /// Starts one node with the embedded store, or more with etcd.
    async fn start(nodes: usize) -> Self {
        let mut builder = Sandbox::builder().nodes(nodes);
        if nodes == 1 {
            builder = builder.embedded();
        }
        let sandbox = Box::pin(builder.start()).await;
        let node = sandbox.node(0);
        let state = sandbox.dir().join("state");
        fs::create_dir(&state).expect("make the directory of the state");
        Self {
            sandbox,
            node,
            state,
        }
    }

    fn record(&self, id: &str, release: &str) -> Record {
        Record::command(id, [PROGRAM])
            .env("STATE", &self.state.to_string_lossy())
            .env("RELEASE", release)
            .env("OWNER", &self.owner(id, release))
            .memory_mb(32)
    }

    /// The spec of a function without a check.
    fn spec(&self, record: &Record) -> Value {
        json!({"function": self.sandbox.record(record)})
    }

    /// The spec of the function `web`, which has the domain and a check.
    fn server(&self, release: &str) -> Value {
        let record = self.record("web", release);
        let mut spec = self.spec(&record.event_format("raw").concurrency(8));
        spec["domains"] = json!([HOST]);
        spec["check"] = json!({"health": "/healthz"});
        spec
    }

    /// Begins a release, and returns its path.
    async fn begin(&self, functions: Value) -> String {
        let path = format!("{APPLICATION}/releases");
        let spec = json!({"functions": functions});
        release_path(&self.node.config(Method::POST, &path, Some(&spec)).await)
    }

    /// Waits until no release is under way, and returns one. The first node has applied it then.
    async fn wait_ended(&self, path: &str) -> Value {
        eventually("the release ends", WAIT_MAX, || async {
            let answer = self.node.config(Method::GET, APPLICATION, None).await;
            let has_ended = answer.is_ok() && answer.json()["deploying"].is_null();
            has_ended.ok_or(answer.body)
        })
        .await;
        self.node.config(Method::GET, path, None).await.json()
    }

    /// Runs a release that must succeed, and returns it.
    async fn deploy(&self, functions: Value) -> Value {
        let release = self.wait_ended(&self.begin(functions).await).await;
        assert_eq!(release["status"], "live", "{release}");
        release
    }

    /// Waits until each node serves a release.
    async fn wait_served(&self, release: &str) {
        for node in self.sandbox.nodes() {
            let what = format!("{} serves {release}", node.name());
            eventually(&what, WAIT_MAX, || async {
                let answer = visit(&node, "/").await;
                let is_served = answer.is_ok() && answer.json()["release"] == release;
                is_served.ok_or(answer.body)
            })
            .await;
        }
    }

    /// The body of a visit through the first node, which must succeed.
    async fn page(&self, path: &str) -> Value {
        let answer = visit(&self.node, path).await;
        assert!(answer.is_ok(), "{path}: {answer:?}");
        answer.json()
    }

    /// The process ids of a function's instances with a release, without their guards.
    fn processes(&self, id: &str, release: &str) -> Vec<String> {
        let all = with_environment(&self.owner(id, release));
        let own = all.iter().filter_map(|line| {
            let (pid, command) = line.split_once(' ')?;
            command.starts_with(PROGRAM).then(|| pid.to_owned())
        });
        own.collect()
    }

    async fn wait_processes(&self, id: &str, release: &str, count: usize) -> Vec<String> {
        let what = format!("{id} has {count} processes of {release}");
        eventually(&what, WAIT_MAX, || async {
            let pids = self.processes(id, release);
            if pids.len() == count {
                Ok(pids)
            } else {
                Err(format!("{pids:?}"))
            }
        })
        .await
    }

    fn create(&self, name: &str) {
        fs::write(self.state.join(name), "").expect("create a file of the state");
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.state.join(name)).expect("remove a file of the state");
    }

    /// The lines that the functions have noted in a file.
    fn notes(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.state.join(name)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    async fn wait_notes(&self, name: &str, count: usize) {
        let what = format!("{name} has {count} lines");
        until(&what, WAIT_MAX, || async {
            self.notes(name).len() >= count
        })
        .await;
    }

    fn owner(&self, id: &str, release: &str) -> String {
        format!("{}/{id}/{release}/", self.state.display())
    }
}

/// The path of the release that a deploy or a rollback has begun.
fn release_path(answer: &Answer) -> String {
    assert_eq!(answer.status, 202, "{answer:?}");
    let plan = answer.json();
    format!("{APPLICATION}/releases/{}", plan["release"]["number"])
}

fn request(node: &Node, method: Method, path: &str) -> RequestBuilder {
    let request = node.client().request(method, node.events_url(path));
    request.header("host", HOST)
}

async fn visit(node: &Node, path: &str) -> Answer {
    let answer = api::send(request(node, Method::GET, path)).await;
    answer.expect("the node answers")
}
