//! Durable functions with AWS's SDKs and AWS's conformance suite. See `clients/workflows/`.

use std::path::Path;
use std::time::Duration;

use cluster_tests::program::{self, library, nodes, stdout_of};
use cluster_tests::{Record, Sandbox};
use tokio::process::Command;

/// How long the suite may take on a busy machine.
const SUITE_ENDS: Duration = Duration::from_mins(15);

/// Runs the conformance suite with the handlers for an SDK and one of its transports, and returns its report.
async fn run_suite(sdk: &str, transport: &str) -> String {
    let installed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/workflow-clients");
    assert!(
        installed.join("locked").exists(),
        "{} is missing: scripts/workflow-clients.sh installs it",
        installed.display()
    );
    let sandbox = Sandbox::processes(1).await;
    let node = sandbox.node(0);
    let mut command = Command::new(installed.join("bin/python"));
    command
        .arg(program::path("workflows/conformance/run.py"))
        .args(["--sdk", sdk, "--transport", transport])
        .args(["--functions", &node.functions_url("")])
        .args(["--config", &node.config_url("")]);
    let output = program::output("run.py", command, SUITE_ENDS).await;
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}{errors}");
    report
}

#[tokio::test(flavor = "multi_thread")]
async fn long_conformance_suite_passes_with_python_sdk() {
    let report = run_suite("python", "aws").await;
    assert!(report.contains("148 of 148 passed"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_conformance_sample_passes_with_javascript_sdk() {
    let report = run_suite("javascript", "aws").await;
    assert!(report.contains("21 of 21 passed"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_conformance_suite_passes_with_direct_python_transport() {
    let report = run_suite("python", "direct").await;
    assert!(report.contains("148 of 148 passed"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_conformance_sample_passes_with_direct_javascript_transport() {
    let report = run_suite("javascript", "direct").await;
    assert!(report.contains("21 of 21 passed"), "{report}");
}

/// What the suite leaves out: names, paging, stop, tokens, refusals, spaces, events and versions.
#[tokio::test(flavor = "multi_thread")]
async fn boto3_starts_reads_and_stops_durable_executions() {
    let sandbox = Sandbox::builder().nodes(1).auth_required().start().await;
    let paths = [library("venv/bin/python"), program::path("workflows")];
    let [python, folder] = paths.map(|path| path.display().to_string());
    let runtime = [&*python, "-B", "-m", "awslambdaric", "api_function.handler"];
    let record = Record::command("flow", runtime)
        .lambda()
        .max(1)
        .timeout_ms(30_000)
        .env("PYTHONPATH", &folder)
        .env("AWS_EC2_METADATA_DISABLED", "true");
    let mut command = Command::new(&python);
    command
        .arg(program::path("workflows/api.py"))
        .arg(nodes(&sandbox))
        .arg(sandbox.dir().join("token"))
        .arg(sandbox.record(&record).to_string());
    let output = stdout_of("api.py", command).await;
    assert!(output.contains("ok: all"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_zip_package_with_durable_config_runs_in_a_container() {
    let sandbox = Sandbox::builder().nodes(1).containers().start().await;
    let output = program::run("workflows/zip_package.py", &sandbox).await;
    assert!(output.contains("ok: all"), "{output}");
}
