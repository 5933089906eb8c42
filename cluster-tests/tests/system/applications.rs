//! Applications on three nodes with auth, as users deploy them with the `hearth` command.

mod builds;
mod engine_builds;
mod releases;
mod shop;
mod visitors;
mod workflows;

use std::time::Duration;

use cluster_tests::{Answer, NoResponse, Node, Sandbox, api, eventually};
use reqwest::Method;
use serde_json::Value;

use crate::new::user::{User, printed};

/// How long a change may take to reach every node, with a cold start on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(30);

const MANIFEST: &str = r#"app = "site"

[functions.web]
domains = ["site.example.com"]
health = "/healthz"
release = ["sh", "-c", "echo $VERSION | tee -a migrations.log"]
env.VERSION = "one"
process.build = ["sh", "-c", "echo built >> builds.log"]
process.command = ["python3", "main.py"]
"#;

const TRIGGERS: &str = r#"routes = [{ method = "GET", path = "/hook" }]
schedules = [{ scheduleId = "yearly", cron = "0 3 1 1 *" }]
"#;

const SERVER: &str = r#"import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

VERSION = os.environ["VERSION"].encode()
if VERSION == b"broken":
    raise SystemExit("cannot reach the database")


class Site(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.send_response(200)
        self.send_header("content-length", len(VERSION))
        self.end_headers()
        self.wfile.write(VERSION)


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Site).serve_forever()
"#;

/// The holder of the administrator's token.
fn operator(sandbox: &Sandbox, node: &Node) -> User {
    let token = sandbox.dir().join("token");
    User::new(sandbox, node).with("HEARTH_TOKEN_FILE", &token.to_string_lossy())
}

/// Creates the account `NAME@example.com`, and logs in.
async fn log_in(sandbox: &Sandbox, node: &Node, name: &str, role: &str) -> User {
    let credentials = sandbox.dir().join(format!("{name}.json"));
    let user = User::new(sandbox, node);
    let user = user.with("HEARTH_CREDENTIALS_FILE", &credentials.to_string_lossy());
    user.create("password", "correct horse\n");
    let account = format!("{name}@example.com --password-file password");
    let create = format!("admin create-user {account} --role {role}");
    operator(sandbox, node).stdout("", &create).await;
    user.stdout("", &format!("login {account}")).await;
    user
}

/// Runs `hearth`, and checks that it fails with this exit code and message, whatever it printed before.
async fn assert_fails(user: &User, dir: &str, line: &str, code: i32, expected: &str) {
    let output = user.hearth(dir, line).await;
    let printed = printed(&output);
    assert_eq!(output.status.code(), Some(code), "{line}: {printed}");
    assert!(printed.contains(expected), "{line}: {printed}");
}

#[track_caller]
fn assert_contains(text: &str, expected: &[&str]) {
    for part in expected {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

/// Runs `hearth` with `--json`.
async fn json_of(user: &User, dir: &str, line: &str) -> Value {
    let text = user.stdout(dir, &format!("{line} --json")).await;
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{line}: {error} in {text}"))
}

/// Requests `/` of a domain from the events listener, without a credential.
async fn visit(node: &Node, host: &str) -> Result<Answer, NoResponse> {
    let request = node.client().get(node.events_url("/"));
    api::send(request.header("host", host)).await
}

/// Waits until a domain's page has a text, through each running node.
async fn wait_served(sandbox: &Sandbox, host: &str, text: &str) {
    for node in sandbox.nodes().into_iter().filter(Node::is_running) {
        let what = format!("{} serves {text:?} at {host}", node.name());
        eventually(&what, WAIT_MAX, || async {
            match visit(&node, host).await {
                Ok(answer) if answer.is_ok() && answer.body.contains(text) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}

/// Lists a kind of record, such as `schedules`.
async fn records(node: &Node, space: &str, kind: &str) -> Vec<Value> {
    let path = format!("/v1/spaces/{space}/{kind}");
    let answer = node.config(Method::GET, &path, None).await;
    let listed = answer.json()[kind].as_array().cloned();
    listed.unwrap_or_else(|| panic!("no list in {answer:?}"))
}

/// Waits until each node serves this version of the site, and has this number of routes and of schedules.
async fn wait_site(sandbox: &Sandbox, version: &str, triggers: usize) {
    wait_served(sandbox, "site.example.com", version).await;
    for node in sandbox.nodes() {
        for kind in ["subscriptions", "schedules"] {
            let what = format!("{} has {triggers} {kind}", node.name());
            eventually(&what, WAIT_MAX, || async {
                let listed = records(&node, "team", kind).await;
                if listed.len() == triggers {
                    Ok(())
                } else {
                    Err(format!("{listed:?}"))
                }
            })
            .await;
        }
    }
}

fn read(user: &User, file: &str) -> String {
    std::fs::read_to_string(user.dir.join(file)).unwrap_or_default()
}

/// Makes release 1, the broken release 2, release 3 without route and schedule, and the rollback 4.
async fn deploy_and_roll_back(sandbox: &Sandbox, ada: &User) {
    ada.create("site/main.py", SERVER);
    ada.create("site/hearth.toml", &format!("{MANIFEST}{TRIGGERS}"));
    let created = [
        "create function web",
        "create domain site.example.com",
        "create subscription GET /hook",
        "create schedule yearly",
    ];
    let planned = ada.stdout("site", "up --process --dry-run").await;
    assert_contains(&planned, &created);
    for kind in ["applications", "functions", "domains"] {
        let listed = records(&sandbox.node(0), "team", kind).await;
        assert!(listed.is_empty(), "{listed:?}");
    }

    let first = ada.stdout("site", "up --process").await;
    assert_contains(&first, &created);
    assert_contains(&first, &["release 1 of site is live in space team"]);
    wait_site(sandbox, "one", 1).await;
    let repeated = ada.stdout("site", "up --process").await;
    assert_contains(&repeated, &["nothing changed for site"]);
    assert_eq!(read(ada, "site/migrations.log"), "one\n");

    ada.create("site/hearth.toml", &MANIFEST.replace("one", "broken"));
    assert_fails(ada, "site", "up --process", 1, "cannot reach the database").await;
    wait_site(sandbox, "one", 1).await;

    ada.create("site/hearth.toml", &MANIFEST.replace("one", "two"));
    let third = ada.stdout("site", "up --process").await;
    let deleted = ["delete subscription GET /hook", "delete schedule yearly"];
    assert_contains(&third, &deleted);
    wait_site(sandbox, "two", 0).await;

    let restored = ada.stdout("site", "rollback").await;
    assert_contains(&restored, &["release 4 of site is live"]);
    wait_site(sandbox, "one", 1).await;
    assert_eq!(read(ada, "site/migrations.log"), "one\nbroken\ntwo\n");
}

/// Bob views the space of the site, and is a member of the space `other`.
async fn try_refused_deploys(sandbox: &Sandbox, ada: &User, bob: &User) {
    let admin = operator(sandbox, &sandbox.node(0));
    for line in [
        "admin join bob@example.com --space team --viewer",
        "admin join bob@example.com --space other",
        "space set --space other --domains taken.example.com",
        "function register page --space other --process --contract stdio -- true",
    ] {
        admin.stdout("", line).await;
    }
    let take = "domain add taken.example.com page --space other";
    bob.stdout("", take).await;

    let builds = read(ada, "site/builds.log");
    for line in ["up --process", "rollback"] {
        let output = bob.hearth("site", line).await;
        assert_eq!(output.status.code(), Some(77), "{}", printed(&output));
    }
    ada.edit("site/hearth.toml", "site.example.com", "taken.example.com");
    let taken =
        "hearth.toml:4: functions.web.domains: host taken.example.com belongs to another space";
    assert_fails(ada, "site", "up --process", 1, taken).await;
    // Members deploy containers: a process runs as the user of the node.
    assert_fails(bob, "site", "up --process --space other", 77, "for admins").await;
    let secret = "secrets = [{ name = \"database-url\", env = \"DATABASE_URL\" }]";
    ada.create("site/hearth.toml", &format!("{MANIFEST}{secret}\n"));
    let missing = "\"database-url\", expected a secret that is set";
    assert_fails(ada, "site", "up --process", 1, missing).await;
    assert_eq!(read(ada, "site/builds.log"), builds);
    wait_site(sandbox, "one", 1).await;
}

/// A release fails in the command of a new function, and removes that function again.
async fn read_logs_of_removed_function(ada: &User) {
    let added = r#"[functions.added]
release = ["sh", "-c", "echo no such table >&2; exit 1"]
process.command = ["true"]
"#;
    ada.create("site/hearth.toml", &format!("{MANIFEST}{added}"));
    assert_fails(ada, "site", "up --process", 1, "the command failed").await;
    assert_fails(ada, "", "function get added", 1, "not found").await;
    eventually("the logs have the output", WAIT_MAX, || async {
        let logs = printed(&ada.hearth("", "logs added").await);
        if logs.contains("no such table") {
            Ok(())
        } else {
            Err(logs)
        }
    })
    .await;
    assert_fails(ada, "", "logs other", 1, "deleted with their function").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn application_is_deployed_whole_or_not_at_all_and_rolled_back() {
    let sandbox = Sandbox::builder().nodes(3).auth_required().start().await;
    let ada = log_in(&sandbox, &sandbox.node(1), "ada", "admin").await;
    let bob = log_in(&sandbox, &sandbox.node(0), "bob", "member").await;
    let [ada, bob] = [ada, bob].map(|user| user.with("HEARTH_SPACE", "team"));
    Box::pin(deploy_and_roll_back(&sandbox, &ada)).await;
    Box::pin(try_refused_deploys(&sandbox, &ada, &bob)).await;

    let listed = json_of(&bob, "site", "releases").await;
    let releases = listed["releases"].as_array().unwrap();
    let states: Vec<_> = releases.iter().map(|release| &release["status"]).collect();
    assert_eq!(states, ["live", "superseded", "failed", "superseded"]);
    assert_eq!(releases[0]["restores"], 1, "{listed}");
    assert_eq!(releases[3]["output"], "one\n", "{listed}");
    assert_eq!(releases[0]["author"], "ada@example.com", "{listed}");

    eventually("the audit log names the deploy", WAIT_MAX, || async {
        let log = json_of(&bob, "", "audit").await;
        let is_named = log["entries"].as_array().unwrap().iter().any(|entry| {
            entry["path"] == "/v1/spaces/team/applications/site/releases"
                && entry["actor"]["email"] == "ada@example.com"
                && entry["status"] == 202
        });
        if is_named { Ok(()) } else { Err(log) }
    })
    .await;
    Box::pin(read_logs_of_removed_function(&ada)).await;
}
