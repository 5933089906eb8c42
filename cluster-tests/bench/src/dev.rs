//! How long `hearth dev` takes to notice an edit in a large project.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use cluster_tests::node::hearth;
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use tokio::time::{Instant, sleep};

use super::report::{Report, Row};
use super::{median, progress};

/// The row of this part.
pub(super) const NAME: &str = "dev_change_noticed_ms";

const FILES: usize = 3000;
const FILES_PER_DIRECTORY: usize = 10;
const EDITS: usize = 5;

const MANIFEST: &str =
    "app = 'bench'\n[functions.echo]\ncontract = 'stdio'\nprocess.command = ['cat']\n";

/// The time between a deployment and the next edit.
const PAUSE: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
const WAIT_MAX: Duration = Duration::from_mins(2);

pub(super) async fn measure(report: &mut Report) -> anyhow::Result<()> {
    progress(NAME);
    let work = tempfile::tempdir()?;
    let project = work.path().join("project");
    for number in 0..FILES {
        let dir = project.join(format!("module{}", number / FILES_PER_DIRECTORY));
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(format!("{number}.py")), "pass\n".repeat(200))?;
    }
    fs::write(project.join("hearth.toml"), MANIFEST)?;
    let ports = Ports::reserve();
    let mut command = hearth();
    command.args(["dev", "--process"]).current_dir(&project);
    command.env("XDG_CONFIG_HOME", work.path());
    for listener in ["functions", "events", "config", "peer"] {
        command.arg(format!("--{listener}-listen=127.0.0.1:{}", ports.take()));
    }
    let dev = Process::spawn("hearth dev", command, &work.path().join("dev.log"));
    let mut delays = Vec::new();
    for edit in 1..=EDITS {
        wait_for(&dev, "deployed; waiting for changes", edit).await?;
        sleep(PAUSE).await;
        let began = Instant::now();
        fs::write(project.join("module0/0.py"), format!("edit = {edit}\n"))?;
        wait_for(&dev, "has changed, deploying", edit).await?;
        delays.push(began.elapsed().as_secs_f64() * 1000.0);
    }
    report.row(Row::alone(NAME, median(delays), "ms", EDITS));
    Ok(())
}

/// Waits until the process has printed a text `count` times.
async fn wait_for(dev: &Process, text: &str, count: usize) -> anyhow::Result<()> {
    let deadline = Instant::now() + WAIT_MAX;
    while dev.log().matches(text).count() < count {
        ensure!(
            Instant::now() < deadline,
            "hearth dev did not print {text:?}: {}",
            dev.log()
        );
        sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}
