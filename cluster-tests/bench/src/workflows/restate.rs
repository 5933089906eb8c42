//! Restate's server, with the service of `workflows/restate-service.js`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use cluster_tests::api::{client, send};
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::wait::eventually;
use serde_json::{Value, json};

use super::{command, installed, node_js, source};
use crate::function::Upstream;
use crate::load::Subject;

/// How long the server may take to accept a request after its start.
const READY_WITHIN: Duration = Duration::from_mins(1);

/// The path of the workflow's handler.
const HANDLER: &str = "/bench/run";

/// The server and the service, which are killed when this is dropped.
#[derive(Debug)]
pub(super) struct Restate {
    server: Process,
    ingress: SocketAddr,
    _service: Upstream,
}

impl Restate {
    /// Starts both, registers the service, and waits until a workflow succeeds.
    pub(super) async fn start(directory: &Path, ports: &Ports) -> anyhow::Result<Self> {
        ensure!(
            std::env::var_os("HEARTH_TEST_NETNS").is_some(),
            "Restate asks GitHub for its latest release at each start, so it runs only in the network namespace of scripts/with-engine.sh"
        );
        let mut service = command(&node_js())?;
        service
            .env("NODE_PATH", installed("restate/node_modules"))
            // The SDK would log two lines for each invocation.
            .env("RESTATE_LOGGING", "ERROR")
            .arg(source("restate-service.js"));
        let service = Upstream::start_command(service, directory, ports).await;

        // Not the package's command, which runs the server as a child that a kill would leave behind.
        let architecture = if cfg!(target_arch = "aarch64") {
            "arm64"
        } else {
            "x64"
        };
        let package =
            format!("restate/node_modules/@restatedev/restate-server-linux-{architecture}");
        let mut server = command(&installed(&package).join("bin/restate-server"))?;
        let admin_port = ports.take();
        let ingress_port = ports.take();
        server
            // Variables would override the file.
            .env_clear()
            .env("RESTATE_BIND_PORT", ports.take().to_string())
            .env("RESTATE_ADMIN__BIND_PORT", admin_port.to_string())
            .env("RESTATE_INGRESS__BIND_PORT", ingress_port.to_string())
            .args(["--no-logo", "--config-file"])
            .arg(source("restate.toml"))
            .arg("--base-dir")
            .arg(directory.join("restate"));
        let deployment = json!({ "uri": format!("http://{}", service.address()) });
        let restate = Self {
            server: Process::spawn("restate-server", server, &directory.join("restate.log")),
            ingress: SocketAddr::from((Ipv4Addr::LOCALHOST, ingress_port)),
            _service: service,
        };
        for (port, path, body) in [
            (admin_port, "/deployments", deployment),
            (ingress_port, HANDLER, json!({})),
        ] {
            let url = format!("http://127.0.0.1:{port}{path}");
            eventually(&url, READY_WITHIN, || restate.post(&url, &body)).await;
        }
        Ok(restate)
    }

    /// The request that runs the workflow to its end.
    pub(super) fn subject(&self) -> Subject {
        Subject::new(self.ingress, HANDLER, Bytes::from_static(b"{}"))
    }

    /// The process id of the server.
    pub(super) fn process_id(&self) -> i32 {
        self.server.id()
    }

    /// Sends a request. The error has the response and the server's log.
    async fn post(&self, url: &str, body: &Value) -> Result<(), String> {
        match send(client().post(url).json(body)).await {
            Ok(answer) if matches!(answer.status, 200 | 201) => Ok(()),
            other => Err(format!("{other:?}\n{}", self.server.log())),
        }
    }
}
