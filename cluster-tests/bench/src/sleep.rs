//! FastAPI sites with `scaling.sleep` on a node with 3 GiB: how many stay warm, and how long a call takes to wake one.

use std::fs;

use anyhow::ensure;
use cluster_tests::engine::Engine;
use cluster_tests::program;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use http::Method;
use serde_json::json;
use tokio::process::Command;

use super::cold::{QUIET_TIME, invoke};
use super::native::with_node;
use super::random::Random;
use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, progress};

const KEPT: &str = "sleep_sites_kept";
const WARM: &str = "sleep_warm_share";
const WAKE: &str = "sleep_wake_ms";

/// The rows of this part.
pub(super) const NAMES: [&str; 3] = [KEPT, WARM, WAKE];

const SITES: u32 = 40;
/// More sites than fit without sleep.
const REFERENCE_SITES: u32 = 8;
const CALLS: u32 = 60;

const SETTINGS: [(&str, &str); 1] = [("HEARTH_EXECUTOR__MEMORY_MAX", "3GiB")];

const IMAGE: &str = "hearth-bench-fastapi:latest";

const DOCKERFILE: &str = r#"FROM hearth-lambda-python:3.12
COPY app /app
WORKDIR /app
RUN /var/lang/bin/python3 -m compileall -q /app /var/lang/lib || true
ENTRYPOINT ["/var/lang/bin/python3", "-m", "uvicorn", "main:app", "--host", "0.0.0.0", "--port", "8080"]
"#;

const APP: &str = r#"from fastapi import FastAPI

app = FastAPI()

@app.post("/{path:path}")
def greet(body: dict[str, str]) -> dict[str, str]:
    return {"greeting": f"Hello, {body['name']}"}
"#;

/// Copies FastAPI, Uvicorn and their dependencies from the locked clients into the directory that its argument names.
const COPY_PACKAGES: &str = r#"import shutil, sys
from pathlib import Path
from importlib.metadata import distribution
from packaging.requirements import Requirement

names = ["fastapi", "uvicorn"]
for name in names:
    package = distribution(name)
    for path in package.files:
        if ".." not in path.parts and path.suffix != ".pyc":
            Path(sys.argv[1], path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path.locate(), Path(sys.argv[1], path))
    for needed in map(Requirement, package.requires or []):
        if needed.name not in names and (not needed.marker or needed.marker.evaluate({"extra": ""})):
            names.append(needed.name)
"#;

/// What the calls to a node's sites have shown.
#[derive(Debug, Default)]
struct Outcome {
    cold_ms: Vec<f64>,
    wake_ms: Vec<f64>,
    warm_calls: u32,
    instances: u32,
}

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress("FastAPI sites with and without sleep");
    build_image().await?;
    let ours = with_node(&SETTINGS, async |sandbox: &Sandbox| {
        call_sites(sandbox, true).await
    })
    .await?;
    let reference = with_node(&SETTINGS, async |sandbox: &Sandbox| {
        call_sites(sandbox, false).await
    })
    .await?;
    ensure!(!ours.wake_ms.is_empty(), "no site slept");
    let wakes = ours.wake_ms.len();
    let rows = [
        Row::compared(
            KEPT,
            ours.instances.into(),
            reference.instances.into(),
            "sites",
            1,
        ),
        Row::alone(
            WARM,
            f64::from(ours.warm_calls) / f64::from(CALLS),
            "of calls",
            1,
        ),
        Row::compared(
            WAKE,
            median(ours.wake_ms),
            median(ours.cold_ms),
            "ms",
            wakes,
        ),
    ];
    rows.into_iter()
        .filter(|row| selection.wants(&row.name))
        .for_each(|row| report.row(row));
    Ok(())
}

/// Starts the sites. If they may sleep, also calls them at random.
async fn call_sites(sandbox: &Sandbox, may_sleep: bool) -> anyhow::Result<Outcome> {
    let node = &sandbox.node(0);
    let (sites, calls) = if may_sleep {
        (SITES, CALLS)
    } else {
        (REFERENCE_SITES, 0)
    };
    let mut outcome = Outcome::default();
    for site in 0..sites {
        let record = Record::remote(
            &format!("site-{site}"),
            "container",
            &json!({"image": IMAGE}),
        );
        let record = record.memory_mb(512).sleep(may_sleep);
        sandbox.register(&record).await;
        outcome
            .cold_ms
            .push(invoke(node, record.id(), "cold").await?);
    }
    let mut random = Random::default();
    for _ in 0..calls {
        let id = format!("site-{}", random.below(sites));
        let path = format!("{}/scaling", cluster_tests::api::function_path(&id));
        let scaling = node.config(Method::GET, &path, None).await.json();
        let state = &scaling["nodes"][0]["instances"][0]["state"];
        tokio::time::sleep(QUIET_TIME).await;
        let is_warm = state == "sleeping" || state == "idle";
        let took = invoke(node, &id, if is_warm { "warm" } else { "cold" }).await?;
        outcome.warm_calls += u32::from(is_warm);
        outcome
            .wake_ms
            .extend((state == "sleeping").then_some(took));
    }
    let cluster = node.cluster().await.map_err(anyhow::Error::msg)?;
    outcome.instances = cluster.nodes[0].instances;
    Ok(outcome)
}

async fn build_image() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let app = dir.path().join("app");
    let mut copy = Command::new(program::library("venv/bin/python"));
    let copied = copy.args(["-c", COPY_PACKAGES]).arg(&app).status().await?;
    ensure!(copied.success(), "copying FastAPI and Uvicorn failed");
    fs::write(app.join("main.py"), APP)?;
    fs::write(dir.path().join("Dockerfile"), DOCKERFILE)?;
    let build = ["build", "--tag", IMAGE, &dir.path().to_string_lossy()];
    Engine::suite().docker(&build).await;
    Ok(())
}
