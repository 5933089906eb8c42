//! Cold starts of a real program: the function that `hearth new --lang python` writes, built with its own Dockerfile.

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

const BASE_IMAGE: &str = "hearth-bench-python-base:latest";
const IMAGE: &str = "hearth-bench-template:latest";
const STRIPPED_IMAGE: &str = "hearth-bench-template-stripped:latest";

const DELETE_BYTECODE: &str = "find / -xdev -name '*.pyc' -exec rm {} +";

/// How long a command of `hearth` may take, with a build and an upload.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(5);

pub(super) async fn measure(report: &mut Report) -> anyhow::Result<()> {
    progress("cold starts of the Python template, with and without bytecode");
    let dir = tempfile::tempdir()?;
    create_project(dir.path()).await?;
    let project = dir.path().join(FUNCTION);
    let build = ["build", "--tag", IMAGE, &project.to_string_lossy()];
    Engine::suite().docker(&build).await;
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
            let record = Record::remote(&id, "container", &json!({ "image": image }));
            sandbox.register(&record.idle_seconds(600)).await;
            tokio::time::sleep(QUIET_TIME).await;
            let took = invoke(&sandbox.node(0), &id, "cold").await?;
            // The first run unpacks the images.
            times[side].extend((run > 0).then_some(took));
        }
    }
    Ok(times)
}

/// Writes the template into `dir`, and builds a stand-in for its base image, so that no registry is needed. The stand-in has
/// this machine's Python without bytecode, like the official images. Its pip does nothing, as the template has no requirements.
async fn create_project(dir: &Path) -> anyhow::Result<()> {
    let base = format!(
        "FROM hearth-lambda-python:3.12 AS files\n\
         RUN {DELETE_BYTECODE} && echo '#!/bin/sh' >/bin/pip && chmod 755 /bin/pip\n\
         FROM scratch\n\
         COPY --from=files / /\n\
         ENV PATH=/var/lang/bin:/bin LD_LIBRARY_PATH=/var/lang/lib\n"
    );
    build_image(BASE_IMAGE, &base).await?;
    run_hearth(dir, &["new", "--lang", "python", FUNCTION]).await?;
    let path = dir.join(FUNCTION).join("Dockerfile");
    let dockerfile = replace_base_image(&fs::read_to_string(&path)?);
    ensure!(
        dockerfile.contains(BASE_IMAGE),
        "the template's Dockerfile does not start from an image of Python"
    );
    Ok(fs::write(path, dockerfile)?)
}

fn replace_base_image(dockerfile: &str) -> String {
    let lines = dockerfile.lines().map(|line| {
        let mut words = line.split(' ');
        match (words.next(), words.next()) {
            (Some("FROM"), Some(image)) if image.starts_with("python:") => {
                line.replacen(image, BASE_IMAGE, 1) + "\n"
            }
            _ => format!("{line}\n"),
        }
    });
    lines.collect()
}

async fn build_image(image: &str, dockerfile: &str) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("Dockerfile"), dockerfile)?;
    let build = ["build", "--tag", image, &dir.path().to_string_lossy()];
    Engine::suite().docker(&build).await;
    Ok(())
}

/// Runs a command of `hearth` in `dir`, with the suite's engine and without the user's contexts.
async fn run_hearth(dir: &Path, arguments: &[&str]) -> anyhow::Result<()> {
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
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_stage_of_the_template_starts_from_the_stand_in() {
        let template = include_str!("../../../crates/cli/templates/python/Dockerfile");
        let dockerfile = replace_base_image(template);
        assert!(!dockerfile.contains("FROM python"), "{dockerfile}");
        assert_eq!(dockerfile.replace(BASE_IMAGE, "python:3-alpine"), template);
    }
}
