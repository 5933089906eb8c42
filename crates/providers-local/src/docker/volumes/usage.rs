//! Measures the engine's volumes, and stops containers whose volumes exceed their size.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use container::disk_usage::tree_bytes;
use contracts::exit::out_of_disk;
use parking_lot::Mutex;
use protocol::DiskId;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, sleep, timeout};

use super::named;
use crate::containers::volumes::store::DiskState;
use crate::docker::{Docker, disk};

/// The bytes of each disk, as last measured.
#[derive(Debug, Default)]
pub(in crate::docker) struct Usage(Mutex<HashMap<DiskId, u64>>);

/// The pause after a measurement is this multiple of its duration, within these bounds.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(1);
const ANSWER_BYTES_MAX: u64 = 64 << 20;

impl Usage {
    pub(super) fn bytes(&self, disk: &DiskId) -> Option<u64> {
        self.0.lock().get(disk).copied()
    }

    pub(super) fn forget(&self, disk: &DiskId) {
        self.0.lock().remove(disk);
    }
}

pub(super) async fn enforce(docker: &Docker) {
    let store = &docker.shared.disks;
    loop {
        let began = Instant::now();
        let mut states = store.states().unwrap_or_default();
        states.retain(|state| store.is_own(state));
        // Only growth counts, so that a command can delete files.
        for (disk, bytes) in measure(docker, &states).await {
            // A start may have changed the size meanwhile.
            if let Ok(state) = store.load_own(&disk)
                && bytes > u64::from(state.size_mb) << 20
            {
                let why = out_of_disk(&format!(
                    "the volume {} {}",
                    state.volume.name,
                    describe_full(&state)
                ));
                for named::Writer { id, .. } in
                    named::writers(docker, &disk).await.unwrap_or_default()
                {
                    tracing::warn!(instance = %id, why, "instance stopped for its disk use");
                    disk::kill(docker, &id, &why).await;
                }
            }
        }
        sleep((began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

pub(super) fn describe_full(state: &DiskState) -> String {
    format!(
        "is over its sizeMb of {}: raise that, or delete files with `hearth run --volumes`",
        state.size_mb
    )
}

/// Measures disk usage, and returns the disks that have grown. A disk that cannot be measured keeps its previous value.
pub(super) async fn measure(docker: &Docker, states: &[DiskState]) -> Vec<(DiskId, u64)> {
    let shared = &docker.shared;
    let mut grown = Vec::new();
    let mut report = None;
    for state in states {
        let disk = &state.volume.disk;
        let bytes = match named::locate(docker, disk).await {
            Ok(Some(tree)) => shared
                .setup
                .tasks
                .spawn_blocking(move || tree_bytes(&tree.path()))
                .await
                .ok(),
            Ok(None) => {
                if report.is_none() {
                    let log = |error: &io::Error| tracing::debug!(%error, "volumes not measured");
                    report = Some(
                        read_report(docker)
                            .await
                            .inspect_err(log)
                            .unwrap_or_default(),
                    );
                }
                report
                    .as_ref()
                    .and_then(|report| find_size(report, &named::name(disk)))
            }
            Err(_) => None,
        };
        if let Some(bytes) = bytes {
            let before = shared.disk_usage.0.lock().insert(disk.clone(), bytes);
            // A tree that is too deep to be measured may always grow.
            if before < Some(bytes) || bytes == u64::MAX {
                grown.push((disk.clone(), bytes));
            }
        }
    }
    grown
}

fn find_size(report: &Value, name: &str) -> Option<u64> {
    let lists = [&report["Volumes"], &report["VolumeUsage"]["Items"]];
    let mut volumes = lists.into_iter().filter_map(Value::as_array).flatten();
    volumes.find(|volume| volume["Name"] == name)?["UsageData"]["Size"].as_u64()
}

/// Fetches the `docker system df` report. Our client library parses only the format used since engine version 29.
async fn read_report(docker: &Docker) -> io::Result<Value> {
    let engine = &docker.shared.engine;
    let report = async {
        match engine.host().split_once("://") {
            Some(("tcp" | "http", address)) => {
                request_report(TcpStream::connect(address.trim_end_matches('/')).await?).await
            }
            _ => {
                request_report(
                    UnixStream::connect(engine.host().trim_start_matches("unix://")).await?,
                )
                .await
            }
        }
    };
    timeout(engine.call_timeout(), report).await?
}

async fn request_report(mut connection: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<Value> {
    connection
        .write_all(b"GET /system/df?type=volume&verbose=true HTTP/1.0\r\nhost: engine\r\n\r\n")
        .await?;
    let mut answer = String::new();
    connection
        .take(ANSWER_BYTES_MAX)
        .read_to_string(&mut answer)
        .await?;
    let (_, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    Ok(serde_json::from_str(body)?)
}
