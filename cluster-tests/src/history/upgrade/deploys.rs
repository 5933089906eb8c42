//! Deploys an application while the versions are mixed. Every node must then serve the new release, and run jobs with it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use super::WAIT_MAX;
use super::waiting::{expect, read, submit};
use crate::node::{Node, hearth_at};
use crate::sandbox::Sandbox;
use crate::wait::outage;

const DOMAIN: &str = "site.test";

/// The jobs that each node accepts for each release.
const JOBS_PER_NODE: usize = 4;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The results of all deploys.
#[derive(Debug, Default)]
pub(super) struct Deploys {
    succeeded: usize,
    jobs: usize,
    /// One line for each deploy that failed, or whose release did not work.
    pub(super) failures: Vec<String>,
}

impl Deploys {
    /// Deploys the next release with the CLI `program` through `entry`, and uses it through every node.
    pub(super) async fn deploy(&mut self, sandbox: &Sandbox, program: &Path, entry: &Node) {
        let release = format!("release-{}", self.succeeded + self.failures.len());
        let deployed = async {
            up(sandbox, program, entry, &release).await?;
            for node in sandbox.nodes() {
                wait_served(&node, &release).await?;
                for number in 0..JOBS_PER_NODE {
                    run_job(&node, &release, number).await?;
                    self.jobs += 1;
                }
            }
            anyhow::Ok(())
        };
        match Box::pin(deployed).await {
            Ok(()) => self.succeeded += 1,
            Err(error) => {
                let program = program.display();
                let entry = entry.name();
                let line = format!("{release} by {program} through {entry}: {error:#}");
                self.failures.push(line);
            }
        }
    }
}

impl fmt::Display for Deploys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, count) in [
            ("deploys", self.succeeded),
            ("jobs of deploys", self.jobs),
            ("failed deploys", self.failures.len()),
        ] {
            writeln!(f, "{name:<18}{count:>7}")?;
        }
        let mut failures = self.failures.iter();
        failures.try_for_each(|failure| writeln!(f, "failed deploy: {failure}"))
    }
}

async fn up(sandbox: &Sandbox, program: &Path, entry: &Node, release: &str) -> anyhow::Result<()> {
    let mut command = Command::from(hearth_at(program));
    command.current_dir(write_manifest(sandbox, release)?);
    command.args(["--api", &entry.config_url("")]);
    command.arg("--token-file").arg(sandbox.dir().join("token"));
    command.args(["up", "--process"]);
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(WAIT_MAX, command.output()).await;
    let output = output.with_context(|| format!("the command took more than {WAIT_MAX:?}"))??;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Writes an application whose functions print the name of their release, and returns its directory.
fn write_manifest(sandbox: &Sandbox, release: &str) -> anyhow::Result<PathBuf> {
    let dir = sandbox.dir().join("site");
    std::fs::create_dir_all(&dir)?;
    let manifest = format!(
        r#"app = "site"

[functions.page]
contract = "stdio"
process.command = ["printf", "{release}"]
domains = ["{DOMAIN}"]

[functions.report]
contract = "stdio"
process.command = ["printf", "{release}"]
"#
    );
    std::fs::write(dir.join("hearth.toml"), manifest)?;
    Ok(dir)
}

async fn wait_served(node: &Node, release: &str) -> anyhow::Result<()> {
    let give_up = Instant::now() + WAIT_MAX;
    loop {
        let request = node.client().get(node.events_url("/"));
        let page = expect(request.header("host", DOMAIN), 200).await;
        if page.as_ref().is_ok_and(|page| page.body == release) {
            return Ok(());
        }
        ensure!(Instant::now() < give_up, "{} serves {page:?}", node.name());
        outage(POLL_INTERVAL).await;
    }
}

async fn run_job(node: &Node, release: &str, number: usize) -> anyhow::Result<()> {
    let key = format!("{release}-{}-{number}", node.name());
    let body = json!({ "function_name": "report:live", "payload": {} });
    let id = submit(node, &key, &body).await.context(key)?;
    let give_up = Instant::now() + WAIT_MAX;
    let mut job = read(node, &id).await?;
    while job["endedAtMs"].is_null() && Instant::now() < give_up {
        outage(POLL_INTERVAL).await;
        job = read(node, &id).await?;
    }
    ensure!(job["result"]["value"] == release, "a job ended as {job}");
    Ok(())
}
