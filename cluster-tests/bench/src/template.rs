//! Cold starts of a real program: the function that `hearth new --lang python` writes, built with its own steps.

pub(super) mod second_node;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use cluster_tests::engine::Engine;
use cluster_tests::node::hearth;
use cluster_tests::program;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use serde_json::json;

use super::cold::{QUIET_TIME, RUNS, invoke};
use super::native::{NO_CONTAINERS, with_node};
use super::progress;
use super::report::{Report, Row};

/// The row that compares the template's image with the same image without bytecode.
pub(super) const BYTECODE: &str = "cold_start_python";

/// The name of the function, and of its directory.
const FUNCTION: &str = "greet";

const OFFICIAL_IMAGE: &str = "python:3.14-alpine";
const BASE_IMAGE: &str = "hearth-bench-python-base:latest";
const IMAGE: &str = "hearth-bench-template:latest";
const COMMAND: [&str; 2] = ["python3", "/app/main.py"];
const STRIPPED_IMAGE: &str = "hearth-bench-template-stripped:latest";

const DELETE_BYTECODE: &str = "find / -xdev -name '*.pyc' -exec rm {} +";

/// How long a command of `hearth` may take, with a build and an upload.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(5);

pub(super) async fn measure(report: &mut Report) -> anyhow::Result<()> {
    progress("cold starts of the Python template, with and without bytecode");
    build_template().await?;
    let stripped = format!("FROM {IMAGE}\nUSER 0\nRUN {DELETE_BYTECODE}\nUSER 65532:65532\n");
    build_image(STRIPPED_IMAGE, &stripped).await?;

    let [ours, stripped] = with_node(&[NO_CONTAINERS], measure_first_calls).await?;
    report.row(Row::paired(BYTECODE, &ours, &stripped, "ms"));
    Ok(())
}

/// The milliseconds of the first calls of new functions with each image, in turns.
async fn measure_first_calls(sandbox: &Sandbox) -> anyhow::Result<[Vec<f64>; 2]> {
    let mut times: [Vec<f64>; 2] = Default::default();
    for run in 0..=RUNS {
        for side in [run % 2, 1 - run % 2] {
            let id = format!("python-{side}-{run}");
            let image = [IMAGE, STRIPPED_IMAGE][side];
            let record = Record::remote(
                &id,
                "container",
                &json!({ "image": image, "command": COMMAND }),
            );
            sandbox.register(&record.idle_seconds(600)).await;
            tokio::time::sleep(QUIET_TIME).await;
            let took = invoke(&sandbox.node(0), &id, "cold").await?;
            // The first run unpacks the images.
            times[side].extend((run > 0).then_some(took));
        }
    }
    Ok(times)
}

/// Builds the template as [`IMAGE`], on a stand-in for its base image, so that no registry is needed. The stand-in has
/// this machine's Python without bytecode, like the official images. Its pip does nothing, as the template has no requirements.
async fn build_template() -> anyhow::Result<()> {
    let base = format!(
        "FROM hearth-lambda-python:3.12 AS files\n\
         RUN {DELETE_BYTECODE} && echo '#!/bin/sh' >/bin/pip && chmod 755 /bin/pip\n\
         FROM scratch\n\
         COPY --from=files / /\n\
         ENV PATH=/var/lang/bin:/bin LD_LIBRARY_PATH=/var/lang/lib\n"
    );
    build_image(BASE_IMAGE, &base).await?;
    let dir = tempfile::tempdir()?;
    run_hearth(dir.path(), &["new", "--lang", "python", FUNCTION]).await?;
    let path = dir.path().join(FUNCTION).join("hearth.toml");
    let manifest = fs::read_to_string(&path)?;
    ensure!(
        manifest.contains(OFFICIAL_IMAGE),
        "the template does not start from {OFFICIAL_IMAGE}"
    );
    fs::write(path, manifest.replace(OFFICIAL_IMAGE, BASE_IMAGE))?;
    let built = run_hearth(dir.path(), &["build", FUNCTION]).await?;
    Engine::suite()
        .docker(&["tag", built.trim_end(), IMAGE])
        .await;
    Ok(())
}

async fn build_image(image: &str, dockerfile: &str) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("Dockerfile"), dockerfile)?;
    let build = ["build", "--tag", image, &dir.path().to_string_lossy()];
    Engine::suite().docker(&build).await;
    Ok(())
}

/// Runs a command of `hearth` in `dir`, with the suite's engine and without the user's contexts. Returns its output.
async fn run_hearth(dir: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = hearth();
    command
        .args(arguments)
        .current_dir(dir)
        .env("XDG_CONFIG_HOME", dir)
        .env("DOCKER_HOST", Engine::suite().host());
    let output = program::output("hearth", command.into(), COMMAND_TIMEOUT).await;
    ensure!(
        output.status.success(),
        "hearth {} failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_starts_from_the_image_that_is_replaced() {
        let template = include_str!("../../../crates/cli/templates/python/hearth.toml");
        assert!(template.contains(OFFICIAL_IMAGE), "{template}");
    }
}
