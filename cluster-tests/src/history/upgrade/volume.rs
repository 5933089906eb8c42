//! A worker that writes random data to its volume before the upgrade. Its next instances must read the same data.
//!
//! The worker begins without a user namespace if the old version allows that, so a migration replaces its instance.

use std::time::Duration;

use anyhow::ensure;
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

/// The worker's script. It logs the checksum of its file, after the value of `STAGE`. It logs the checksum once more if
/// its root is not the host's.
const SCRIPT: &str = r#"
    if [ "$STAGE" = before ] && [ ! -e /data/file ]; then
        /busybox head -c 4000000 /dev/urandom >/data/file
    fi
    checksum=$(/busybox sha256sum /data/file 2>&1)
    echo "checksum $STAGE: $checksum"
    read -r _ root_on_host _ </proc/self/uid_map
    [ "$root_on_host" = 0 ] || echo "checksum isolated: $checksum"
    trap exit TERM
    while /busybox sleep 1; do :; done"#;

/// The worker's image, and the checksum that it logged before the upgrade.
#[derive(Debug)]
pub(super) struct Volume {
    image: &'static str,
    checksum: String,
}

impl Volume {
    /// Starts the worker, and waits until it has written its file. The cluster must be empty.
    pub(super) async fn start(sandbox: &Sandbox) -> anyhow::Result<Self> {
        let image = sandbox.engine().shell_image(sandbox.dir()).await;
        let node = sandbox.node(0);
        // In version 0.2, an imported function gets no defaults, and its updates keep it that way.
        let provider = json!({ "image": image, "digest": format!("sha256:{:064}", 0) });
        let imported = json!({ "space": "default", "functionId": FUNCTION, "type": "container", "provider": provider });
        let document = json!({ "format": 1, "records": { format!("functions/default/{FUNCTION}"): imported } });
        let request = node.request(Method::POST, &node.config_url("/v1/import"));
        expect(request.json(&document), 200).await?;
        update(&node, &record(image, "before")).await?;
        let checksum = wait_for_checksum(&node, "before").await?;
        let is_written = checksum.ends_with("  /data/file");
        ensure!(is_written, "the worker wrote no file: {checksum}");
        Ok(Self { image, checksum })
    }

    /// Compares the checksums of the instance that has a user namespace, and of the one after an update.
    pub(super) async fn check(self, sandbox: &Sandbox) -> anyhow::Result<()> {
        let node = sandbox.node(0);
        let isolated = wait_for_checksum(&node, "isolated").await?;
        update(&node, &record(self.image, "after")).await?;
        let updated = wait_for_checksum(&node, "after").await?;
        let expected = self.checksum;
        for found in [isolated, updated] {
            ensure!(found == expected, "got {found}, expected {expected}");
        }
        Ok(())
    }
}

async fn update(node: &Node, record: &Value) -> anyhow::Result<()> {
    let request = node.request(Method::PUT, &node.config_url(&function_path(FUNCTION)));
    expect(request.json(record), 200).await?;
    Ok(())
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
        ensure!(has_time, "the worker did not log {prefix:?}: {logs}");
        outage(Duration::from_millis(200)).await;
    }
}
