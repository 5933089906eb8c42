//! Calls of a Python function that is deployed as a zip archive, beside the same code as an image on the same base. Both run in
//! the native runtime, in turns.

use std::fs;
use std::process::Command;

use anyhow::ensure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::program::library;
use cluster_tests::sandbox::Sandbox;
use reqwest::Method;
use serde_json::{Value, json};

use super::cold::{QUIET_TIME, RUNS, invoke};
use super::native::{NO_CONTAINERS, with_node};
use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, progress};

/// The rows of this part.
pub(super) const NAMES: [&str; 2] = ["zip_cold_call", "zip_warm_call"];

/// The warm calls of each function in one run.
const WARM_CALLS: usize = 100;

const IMAGE: &str = "hearth-bench-python:latest";
const HANDLER: &str = "def handler(event, context):\n    return {'hello': event['name']}\n";
const DOCKERFILE: &str =
    "FROM hearth-lambda-python:3.12\nCOPY app.py /var/task/\nCMD [\"app.handler\"]\n";

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress("calls of a zip function, and of the same code as an image");
    let times = with_node(&[NO_CONTAINERS], measure_calls).await?;
    for (name, [zip, image]) in NAMES.into_iter().zip(times) {
        if selection.wants(name) {
            report.row(Row::paired(name, &zip, &image, "ms"));
        }
    }
    Ok(())
}

/// The milliseconds of cold and of warm calls in each run, each of the archive and of the image.
async fn measure_calls(sandbox: &Sandbox) -> anyhow::Result<[[Vec<f64>; 2]; 2]> {
    let node = sandbox.node(0);
    let mut requests = build(sandbox).await?;
    let [mut cold, mut warm]: [[Vec<f64>; 2]; 2] = Default::default();
    for run in 0..=RUNS {
        let names = [format!("zip-{run}"), format!("img-{run}")];
        for way in [run % 2, 1 - run % 2] {
            requests[way]["FunctionName"] = json!(names[way]);
            let create = node.request(Method::POST, &node.functions_url("/2015-03-31/functions"));
            let created = create.json(&requests[way]).send().await?;
            ensure!(created.status().is_success(), "{}", created.text().await?);
            tokio::time::sleep(QUIET_TIME).await;
            let took = invoke(&node, &names[way], "cold").await?;
            // The first run unpacks the archive and the images.
            cold[way].extend((run > 0).then_some(took));
        }
        for way in [0, 1].repeat(WARM_CALLS) {
            warm[way].push(invoke(&node, &names[way], "warm").await?);
        }
    }
    let warm = warm.map(|times| {
        times
            .chunks(WARM_CALLS)
            .map(|run| median(run.iter().copied()))
            .collect()
    });
    Ok([cold, warm])
}

/// Builds the archive and the image, and returns the bodies of `CreateFunction` for them.
async fn build(sandbox: &Sandbox) -> anyhow::Result<[Value; 2]> {
    let dir = sandbox.dir().join("code");
    fs::create_dir(&dir)?;
    fs::write(dir.join("app.py"), HANDLER)?;
    fs::write(dir.join("Dockerfile"), DOCKERFILE)?;
    sandbox
        .engine()
        .docker(&["build", "--tag", IMAGE, &dir.to_string_lossy()])
        .await;
    let mut zip = Command::new(library("venv/bin/python"));
    zip.args(["-m", "zipfile", "--create", "app.zip", "app.py"]);
    ensure!(zip.current_dir(&dir).status()?.success(), "zipfile failed");
    let archive = STANDARD.encode(fs::read(dir.join("app.zip"))?);
    Ok([
        json!({"Runtime": "python3.12", "Handler": "app.handler", "Code": {"ZipFile": archive}}),
        json!({"PackageType": "Image", "Code": {"ImageUri": IMAGE}}),
    ])
}
