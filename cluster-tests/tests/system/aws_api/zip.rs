//! Zip packages and layers, on the stand-in base images of `scripts/lambda-images.sh`. `clients/aws_zip.py` has the checks.

use std::time::Duration;

use cluster_tests::account::{Person, SPACE};
use cluster_tests::clouds::Moto;
use cluster_tests::node::hearth;
use cluster_tests::program::stdout_of;
use cluster_tests::{Builder, Node, Sandbox, until};
use reqwest::Method;
use tokio::process::Command;

use super::boto3;

const WAIT_MAX: Duration = Duration::from_mins(1);

fn one_node() -> Builder {
    Sandbox::builder().nodes(1).embedded().containers()
}

fn client(node: &Node, words: &[&str]) -> Command {
    let mut command = boto3("aws_zip.py", &node.functions_url(""));
    command.args(words);
    command
}

async fn step(node: &Node, words: &[&str]) {
    stdout_of("aws_zip.py", client(node, words)).await;
}

/// The number of a node's `archives` or `trees`.
fn count(node: &Node, kind: &str) -> usize {
    let entries = node.data_dir().join("packages").join(kind).read_dir();
    entries.map_or(0, Iterator::count)
}

async fn run_steps(runtime: &str, steps: &[&str]) {
    let builder = one_node()
        .env("HEARTH_CONTAINERS__RUNTIME", runtime)
        .env("HEARTH_CONTAINERS__SPARE_SANDBOXES", "0");
    let sandbox = builder
        .env("HEARTH_NODE__START_TIMEOUT", "75s")
        .start()
        .await;
    for name in steps {
        step(&sandbox.node(0), &[name]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_engine_runs_packages_with_layers() {
    run_steps("engine", &["custom_runtime", "managed_runtimes"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_runtime_runs_packages_with_layers() {
    run_steps("native", &["custom_runtime"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_native_runtime_runs_python_and_nodejs() {
    run_steps("native", &["managed_runtimes"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_both_runtimes_compile_python_packages() {
    for runtime in ["native", "engine"] {
        run_steps(runtime, &["bytecode"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_deployments_store_nothing_and_good_ones_are_returned() {
    let builder = one_node()
        .env("HEARTH_PACKAGES__UPLOAD_MAX", "100KiB")
        .env("HEARTH_PACKAGES__UNPACKED_MAX", "1MiB");
    let sandbox = builder.start().await;
    step(&sandbox.node(0), &["refusals"]).await;
    assert_eq!(count(&sandbox.node(0), "archives"), 0);
    step(&sandbox.node(0), &["configuration"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn code_survives_a_killed_node_and_moves_with_a_backup() {
    let source = Sandbox::containers(2).await;
    step(&source.node(0), &["deploy"]).await;
    source.node(0).kill9();
    assert_eq!(count(&source.node(1), "archives"), 3);
    step(&source.node(1), &["verify"]).await;

    let target = one_node().start().await;
    let file = source.dir().join("backup.json");
    let run = async |node: Node, words: &[&str]| {
        let mut command = Command::from(hearth());
        command
            .args(["--api", &node.config_url("")])
            .args(words)
            .arg(&file);
        stdout_of("hearth", command).await
    };
    run(source.node(1), &["export", "--out"]).await;
    let document = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    let without_code = target
        .node(0)
        .config(Method::POST, "/v1/import", Some(&document))
        .await;
    assert!(
        format!("{without_code:?}").contains("upload it first"),
        "{without_code:?}"
    );
    run(target.node(0), &["import"]).await;
    target.wait_known("kept").await;
    step(&target.node(0), &["verify"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_space_cannot_use_an_archive() {
    let sandbox = one_node().auth_required().start().await;
    let node = sandbox.node(0);
    let key = Person::sign_up(&sandbox)
        .await
        .access_key(&["invoke", "read", "write"])
        .await;
    for name in ["deploy", "verify"] {
        let mut command = client(&node, &[name]);
        command
            .env("AWS_ACCESS_KEY_ID", &key.access_key_id)
            .env("AWS_SECRET_ACCESS_KEY", &key.secret_access_key);
        stdout_of("aws_zip.py", command).await;
    }
    let mut record = node
        .config(
            Method::GET,
            &format!("/v1/spaces/{SPACE}/functions/kept"),
            None,
        )
        .await
        .json();
    record["functionId"] = "copy".into();
    let digest = record["provider"]["package"]["code"]["sha256"]
        .as_str()
        .unwrap();
    for (space, statuses) in [("other", [404, 400]), (SPACE, [200, 201])] {
        let read = node
            .config(
                Method::GET,
                &format!("/v1/spaces/{space}/archives/{digest}"),
                None,
            )
            .await;
        let created = node
            .config(
                Method::POST,
                &format!("/v1/spaces/{space}/functions"),
                Some(&record),
            )
            .await;
        assert_eq!([read.status, created.status], statuses, "{created:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_code_comes_from_s3_and_stays_in_a_bucket_until_it_is_unused() {
    let dir = tempfile::tempdir().unwrap();
    let moto = Moto::start_empty(dir.path()).await;
    let builder = one_node()
        .env("AWS_ENDPOINT_URL", moto.url())
        .env("AWS_ACCESS_KEY_ID", "test")
        .env("AWS_SECRET_ACCESS_KEY", "test")
        .env("HEARTH_PACKAGES__BUCKET", "code")
        .env("HEARTH_PACKAGES__BUCKET_SIZE_MIN", "1B")
        .env("HEARTH_PACKAGES__SWEEP_INTERVAL", "200ms")
        .env("HEARTH_PACKAGES__KEEP_UNUSED", "5s");
    let sandbox = builder.start().await;
    let node = sandbox.node(0);
    step(&node, &["deploy_from_s3", moto.url()]).await;
    until("only the bucket has the archives", WAIT_MAX, || async {
        count(&node, "archives") == 0
    })
    .await;
    step(&node, &["verify"]).await;
    assert_eq!(count(&node, "trees"), 3);
    step(&node, &["delete"]).await;
    until("nothing is left", WAIT_MAX, || async {
        let listing = sandbox
            .client()
            .get(format!("{}/code?list-type=2", moto.url()))
            .send()
            .await
            .unwrap();
        listing.text().await.unwrap().contains("<KeyCount>0<")
            && count(&node, "archives") + count(&node, "trees") == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_aws_command_deploys_fastapi_and_rolls_it_back() {
    let sandbox = one_node().start().await;
    let mut command = boto3("aws_zip_fastapi.py", &sandbox.node(0).functions_url(""));
    command.arg(sandbox.dir());
    let output = stdout_of("aws_zip_fastapi.py", command).await;
    assert!(output.contains("ok: rolled back"), "{output}");
}
