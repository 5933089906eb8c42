//! Contexts of the command line: one user with several clusters, and where the addresses of a command are from.

use std::path::Path;
use std::time::Duration;

use cluster_tests::node::hearth;
use cluster_tests::{Node, Record, Sandbox, program};
use tokio::process::Command;

/// How long a command may take on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// A cluster with one function, which has the name of the cluster.
async fn cluster(name: &str) -> Sandbox {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    let record = Record::command(name, ["cat"]).stdio();
    sandbox.register(&record).await;
    sandbox
}

/// Runs `hearth`, checks that it succeeds, and returns its standard output.
async fn run(credentials: &Path, env: &[(&str, &str)], line: &str) -> String {
    let mut command = Command::from(hearth());
    command
        .args(line.split_whitespace())
        .env("HEARTH_CREDENTIALS_FILE", credentials)
        .envs(env.iter().copied());
    let output = program::output(line, command, WAIT_MAX).await;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{line}: {errors}");
    String::from_utf8(output.stdout).expect("it prints UTF-8")
}

fn add(name: &str, node: &Node) -> String {
    let api = node.config_url("");
    let functions = node.functions_url("");
    let events = node.events_url("");
    format!("context add {name} --api {api} --functions-api {functions} --events-api {events}")
}

#[tokio::test(flavor = "multi_thread")]
async fn flag_overrides_variable_and_variable_overrides_context() {
    let (staging, production) = tokio::join!(cluster("staging"), cluster("production"));
    let credentials = staging.dir().join("credentials.json");
    let run = async |env: &[(&str, &str)], line: &str| run(&credentials, env, line).await;
    run(&[], &add("staging", &staging.node(0))).await;
    run(&[], &add("production", &production.node(0))).await;
    run(&[], "context use staging").await;

    let first = staging.node(0).config_url("");
    let second = production.node(0).config_url("");
    let by_name = ("HEARTH_CONTEXT", "production");
    let by_address = ("HEARTH_API", first.as_str());
    let with_flag = format!("list --api {second}");
    for (env, line, expected) in [
        (&[][..], "list", "staging"),
        (&[], "--context production list", "production"),
        (&[by_name], "list", "production"),
        (&[by_name], "list --context staging", "staging"),
        (&[by_name, by_address], "list", "staging"),
        (&[by_name, by_address], &with_flag, "production"),
    ] {
        let listed = run(env, line).await;
        let function = listed.lines().nth(1).expect("a function is listed");
        assert!(function.starts_with(expected), "{env:?} {line}: {listed}");
    }

    let result = run(&[], "invoke staging --payload [1,{\"a\":\"2\"}] -o yaml").await;
    let expected = "message: Function invoked successfully\nresult: \"[1,";
    assert!(result.starts_with(expected), "{result}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_one_address_works_on_after_that_node_is_killed() {
    let sandbox = Sandbox::builder().nodes(2).auth_required().start().await;
    sandbox.wait_settled().await;
    let credentials = sandbox.dir().join("credentials.json");
    let run = async |line: &str| run(&credentials, &[], line).await;
    let password = sandbox.dir().join("password");
    std::fs::write(&password, "password123").expect("write a file");
    let user = format!("ada@example.com --password-file {}", password.display());
    let first = sandbox.node(0);
    let second = sandbox.node(1);

    run(&format!(
        "--api {} user sign-up {user}",
        first.config_url("")
    ))
    .await;
    run(&format!("context add c --api {}", first.config_url(""))).await;
    run("context use c").await;
    run(&format!("login {user}")).await;
    let shown = run("context show").await;
    for url in [first.events_url(""), second.config_url("")] {
        assert!(shown.contains(&url), "{url}: {shown}");
    }

    first.kill9();
    first.exited(WAIT_MAX).await;
    assert!(run("key create ci --scope read").await.starts_with("hk_"));
    run("function list").await;
}
