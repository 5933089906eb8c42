//! The CPU time of a backup of an unchanged volume, beside restic's for the same files.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::hearth;
use cluster_tests::process::with_environment;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use http::Method;
use serde_json::json;

use super::native::with_node;
use super::processor_time::with_ended_children;
use super::progress;
use super::report::{Report, Row};
use super::selection::Selection;

pub(super) const NAME: &str = "unchanged_backup_cpu_ms";

/// Random data, which restic cannot compress, like uploaded images.
const FILES: usize = 1_700;
const FILE_BYTES: u64 = 100 << 10;

/// A node does not trust the timestamps of files that were written within the last two seconds.
const SETTLE_TIME: Duration = Duration::from_secs(4);

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress(NAME);
    let measure = async |sandbox: &Sandbox| Box::pin(back_up(sandbox, selection.rounds)).await;
    let (ours, restic) = Box::pin(with_node(&[], measure)).await?;
    report.row(Row::paired(NAME, &ours, &restic, "ms"));
    Ok(())
}

/// Returns the CPU milliseconds of each backup by the node, and of each by restic alone.
async fn back_up(sandbox: &Sandbox, rounds: usize) -> anyhow::Result<(Vec<f64>, Vec<f64>)> {
    let node = sandbox.node(0);
    // restic cannot resolve a directory in a container, so it reads a copy.
    let copy = sandbox.dir().join("copy");
    let mut cp = Command::new("cp");
    cp.arg("-a").arg(fill_volume(sandbox).await?).arg(&copy);
    run(cp).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let destination = sandbox.dir().join("backups");
    fs::create_dir(&destination)?;
    let cli = |arguments: &[&str]| {
        let mut command = hearth();
        command
            .args(["--api", &node.config_url("")])
            .args(arguments);
        command
    };
    let restic = |arguments: &[&str]| {
        let mut command = Command::new("restic");
        command
            .env("RESTIC_REPOSITORY", sandbox.dir().join("restic"))
            .env("RESTIC_CACHE_DIR", sandbox.dir().join("cache"))
            .env("RESTIC_PASSWORD", "bench")
            .current_dir(&copy)
            .args(arguments);
        command
    };
    let destination = destination.to_string_lossy();
    for command in [
        cli(&["cluster", "backup", "schedule", &destination]),
        cli(&["cluster", "backup", "now"]),
        cli(&["volume", "backup", "uploads"]),
        restic(&["init"]),
        restic(&["backup", "."]),
    ] {
        run(command).await?;
    }
    let own_id = std::process::id().cast_signed();
    let mut ours = Vec::new();
    let mut reference = Vec::new();
    for _ in 0..rounds {
        ours.push(cpu_ms(node.process_id(), cli(&["volume", "backup", "uploads"])).await?);
        reference.push(cpu_ms(own_id, restic(&["backup", "."])).await?);
    }
    Ok((ours, reference))
}

/// Starts a function with a volume, and fills that. Returns a path to the volume.
async fn fill_volume(sandbox: &Sandbox) -> anyhow::Result<PathBuf> {
    let node = sandbox.node(0);
    let mark = format!("uploads-of-{}", sandbox.id());
    let record = Record::container("site", "hello").env("MARK", &mark);
    let mut record = sandbox.record(&record.min(1).max(1));
    record["volumes"] = json!({"uploads": {"path": "/data", "sizeMb": 256}});
    let path = "/v1/spaces/default/functions";
    let created = node.config(Method::POST, path, Some(&record)).await;
    ensure!(created.status == 201, "{created:?}");
    let called = node.invoke("site", json!({})).await;
    ensure!(called.is_ok(), "{called:?}");
    let processes = with_environment(&mark);
    let id = processes.first().and_then(|line| line.split(' ').next());
    let volume = Path::new("/proc")
        .join(id.context("find the function's process")?)
        .join("root/data");
    for number in 0..FILES {
        let mut random = File::open("/dev/urandom")?.take(FILE_BYTES);
        io::copy(
            &mut random,
            &mut File::create(volume.join(number.to_string()))?,
        )?;
    }
    Ok(volume)
}

/// The CPU milliseconds that a process and its children use while a command runs.
async fn cpu_ms(process_id: i32, command: Command) -> anyhow::Result<f64> {
    let before = with_ended_children(process_id)?;
    run(command).await?;
    Ok((with_ended_children(process_id)? - before).as_secs_f64() * 1e3)
}

async fn run(command: Command) -> anyhow::Result<()> {
    let output = tokio::process::Command::from(command).output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{errors}");
    Ok(())
}
