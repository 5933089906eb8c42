//! A worker that writes random data to its volume before the upgrade. Its next instance must read the same data.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::WAIT_MAX;
use super::waiting::expect;
use crate::api::function_path;
use crate::node::Node;
use crate::sandbox::Sandbox;
use crate::wait::outage;

const FUNCTION: &str = "database";

/// The worker's script. It logs the checksum of its file, after the value of `STAGE`.
const SCRIPT: &str = r#"
    if [ "$STAGE" = before ] && [ ! -e /data/file ]; then
        /busybox head -c 4000000 /dev/urandom >/data/file
    fi
    echo "checksum $STAGE: $(/busybox sha256sum /data/file 2>&1)"
    trap exit TERM
    while /busybox sleep 1; do :; done"#;

/// The worker's image, and the checksum that it logged before the upgrade.
#[derive(Debug)]
pub(super) struct Volume {
    image: &'static str,
    checksum: String,
}

/// Whether this `hearth` has volumes.
pub(super) fn is_supported(binary: &Path) -> anyhow::Result<bool> {
    let output = Command::new(binary).args(["volume", "--help"]).output();
    let output = output.with_context(|| format!("run {}", binary.display()))?;
    Ok(output.status.success())
}

impl Volume {
    /// Starts the worker, and waits until it has written its file.
    pub(super) async fn start(sandbox: &Sandbox) -> anyhow::Result<Self> {
        let image = sandbox.engine().shell_image(sandbox.dir()).await;
        let node = sandbox.node(0);
        let url = node.config_url("/v1/spaces/default/functions");
        let request = node.request(Method::POST, &url);
        expect(request.json(&record(image, "before")), 201).await?;
        let checksum = wait_for_checksum(&node, "before").await?;
        let is_written = checksum.ends_with("  /data/file");
        ensure!(is_written, "the worker wrote no file: {checksum}");
        Ok(Self { image, checksum })
    }

    /// Replaces the worker's instance, so that the new version mounts the volume, and compares the checksums.
    pub(super) async fn check(self, sandbox: &Sandbox) -> anyhow::Result<()> {
        let node = sandbox.node(0);
        let request = node.request(Method::PUT, &node.config_url(&function_path(FUNCTION)));
        expect(request.json(&record(self.image, "after")), 200).await?;
        let found = wait_for_checksum(&node, "after").await?;
        let expected = self.checksum;
        ensure!(found == expected, "got {found}, expected {expected}");
        Ok(())
    }
}

fn record(image: &str, stage: &str) -> Value {
    json!({
        "functionId": FUNCTION,
        "type": "container",
        "worker": true,
        "provider": { "image": image, "command": ["/busybox", "sh", "-c", SCRIPT], "env": { "STAGE": stage } },
        "volumes": { "data": { "path": "/data", "sizeMb": 32 } },
    })
}

async fn wait_for_checksum(node: &Node, stage: &str) -> anyhow::Result<String> {
    let url = node.config_url(&format!("{}/logs", function_path(FUNCTION)));
    let prefix = format!("checksum {stage}: ");
    let give_up = Instant::now() + WAIT_MAX;
    loop {
        let logs = expect(node.request(Method::GET, &url), 200).await?.body;
        let checksum = logs.lines().find_map(|line| {
            let line: Value = serde_json::from_str(line).ok()?;
            Some(line["text"].as_str()?.strip_prefix(&prefix)?.to_owned())
        });
        if let Some(checksum) = checksum {
            return Ok(checksum);
        }
        let has_time = Instant::now() < give_up;
        ensure!(
            has_time,
            "the worker logged no checksum {stage} the upgrade: {logs}"
        );
        outage(Duration::from_millis(200)).await;
    }
}
