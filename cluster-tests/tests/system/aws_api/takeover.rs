//! What a team brings along from AWS: extensions, deploy tools, and the functions of an account. See `clients/takeover/`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use cluster_tests::Sandbox;
use cluster_tests::node::hearth;
use cluster_tests::ports::Ports;
use cluster_tests::program::{self, nodes, stdout_of};
use tokio::process::Command;

use super::boto3;

const DOCKERFILE: &str = r#"FROM hearth-lambda-python:3.12
COPY root /
CMD ["app.handler"]
"#;

fn command(name: &str, sandbox: &Sandbox, arguments: &[&str]) -> Command {
    let mut command = boto3(&format!("takeover/{name}"), &nodes(sandbox));
    command.args(arguments).current_dir(sandbox.dir());
    command
        .env("HOME", sandbox.dir())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

async fn run(name: &str, sandbox: &Sandbox, arguments: &[&str]) {
    let output = stdout_of(name, command(name, sandbox, arguments)).await;
    assert!(output.contains("ok: all"), "{output}");
}

/// Starts a node whose AWS account is at this port.
async fn start_with_account(port: &str) -> Sandbox {
    let builder = Sandbox::builder()
        .nodes(1)
        .containers()
        .env("AWS_ENDPOINT_URL", &format!("http://127.0.0.1:{port}"))
        .env("AWS_ACCESS_KEY_ID", "testing")
        .env("AWS_SECRET_ACCESS_KEY", "testing");
    builder.start().await
}

/// Runs a program that starts an AWS account of its own, whose queues and topics the node uses.
async fn run_with_account(name: &str) {
    let ports = Ports::reserve();
    let port = ports.take().to_string();
    let sandbox = start_with_account(&port).await;
    run(
        name,
        &sandbox,
        &[&port, &hearth().get_program().to_string_lossy()],
    )
    .await;
}

async fn check_extensions(runtime: &str) {
    let builder = Sandbox::builder()
        .nodes(1)
        .containers()
        .env("HEARTH_CONTAINERS__RUNTIME", runtime)
        .env("HEARTH_EXECUTOR__FREEZE_AFTER", "50ms")
        .env("HEARTH_EXECUTOR__SWEEP_INTERVAL", "50ms")
        .env("HEARTH_LAMBDA__LOG_WAIT", "1s");
    let sandbox = builder.start().await;
    let dir = sandbox.dir().join("image");
    let image = format!("extension:{runtime}");
    let write = || {
        fs::create_dir_all(dir.join("root/opt/extensions"))?;
        fs::create_dir_all(dir.join("root/var/task"))?;
        fs::copy(
            program::path("takeover/extension.py"),
            dir.join("root/opt/extensions/watcher"),
        )?;
        fs::write(
            dir.join("root/var/task/app.py"),
            "def handler(event, context): return context.aws_request_id",
        )?;
        fs::write(dir.join("Dockerfile"), DOCKERFILE)
    };
    write().expect("write the files of the image");
    sandbox
        .engine()
        .docker(&["build", "--tag", &image, &dir.to_string_lossy()])
        .await;
    run("extensions.py", &sandbox, &[&image]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extensions_run_under_the_engine() {
    check_extensions("engine").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_extensions_run_under_the_native_runtime() {
    check_extensions("native").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn boto3_sets_policy_concurrency_and_controls() {
    run("settings.py", &Sandbox::containers(1).await, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migration_is_planned_applied_and_repeated() {
    run_with_account("migrate.py").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_calls_reach_queues_and_topics() {
    run_with_account("destinations.py").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_chalice_deploys_updates_and_deletes() {
    run_with_account("chalice_deploy.py").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_opentofu_applies_and_destroys_the_example() {
    let tools = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/opentofu");
    assert!(
        Path::new(tools).exists(),
        "{tools} is missing: scripts/opentofu.sh installs it"
    );
    let ports = Ports::reserve();
    let port = ports.take().to_string();
    let sandbox = start_with_account(&port).await;
    let tofu = command("opentofu.py", &sandbox, &[&port, tools]);
    let output = program::output("opentofu.py", tofu, Duration::from_mins(10)).await;
    let [report, errors] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(report.contains("ok: all"), "{report}{errors}");
}
