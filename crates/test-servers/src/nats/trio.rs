//! A NATS cluster of three servers, which all have a replica of each stream.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;

use super::Nats;
use crate::http;
use crate::ports::Ports;
use crate::wait::{eventually, until};

const SERVERS: usize = 3;

/// How long the servers may take to elect a leader and to replicate missed data on a busy machine. NATS 2.9 waits up to 9 s
/// before it elects another leader.
const AGREED: Duration = Duration::from_mins(1);

/// A NATS cluster of three servers.
#[derive(Debug)]
pub struct NatsCluster {
    servers: Vec<Nats>,
    /// The addresses of the servers' monitoring endpoints.
    monitors: Vec<String>,
}

impl NatsCluster {
    /// Starts three servers that listen on `host`, and waits until they have a leader.
    ///
    /// # Panics
    /// When nats-server is not installed, or no leader is elected.
    pub async fn start(dir: &Path, host: &str, ports: &Ports) -> Self {
        let program = program();
        let routes: Vec<u16> = (0..SERVERS).map(|_| ports.take()).collect();
        let url = |port: &u16| format!("nats://{host}:{port}");
        let all: Vec<String> = routes.iter().map(url).collect();
        let mut servers = Vec::new();
        let mut monitors = Vec::new();
        for (place, route) in all.iter().enumerate() {
            let name = name(place);
            let monitor = ports.take();
            monitors.push(format!("{host}:{monitor}"));
            let flags = [
                ("--name", name.clone()),
                ("--cluster_name", "trio".to_owned()),
                ("--cluster", route.clone()),
                ("--routes", all.join(",")),
                ("--http_port", monitor.to_string()),
            ];
            let flags = flags
                .into_iter()
                .flat_map(|(flag, value)| [flag.to_owned(), value]);
            let mut server = Nats {
                program: program.clone(),
                flags: flags.collect(),
                ..Nats::new(dir, &name, host, ports.take())
            };
            server.spawn();
            servers.push(server);
        }
        let trio = Self { servers, monitors };
        join_all(trio.servers.iter().map(Nats::wait_ready)).await;
        until("three NATS servers have a leader", AGREED, || async {
            let status = trio.fetch_json(0, "/jsz").await;
            status.is_some_and(|status| status["meta_cluster"]["leader"].is_string())
        })
        .await;
        trio
    }

    /// Their URLs, in the format of the setting.
    pub fn urls(&self) -> String {
        let urls: Vec<String> = self.servers.iter().map(Nats::url).collect();
        urls.join(",")
    }

    /// All servers.
    pub fn servers(&self) -> &[Nats] {
        &self.servers
    }

    /// All servers, to restart one.
    pub fn servers_mut(&mut self) -> &mut [Nats] {
        &mut self.servers
    }

    /// The index of the server that leads the stream whose name ends with `stream`.
    ///
    /// # Panics
    /// When no server does.
    pub async fn leader(&self, stream: &str) -> usize {
        let what = format!("a server leads stream {stream}");
        eventually(&what, AGREED, || async {
            for place in 0..SERVERS {
                let streams = self.streams(place).await;
                let leader = streams
                    .iter()
                    .filter(|info| {
                        info["name"]
                            .as_str()
                            .is_some_and(|name| name.ends_with(stream))
                    })
                    .find_map(|info| info["cluster"]["leader"].as_str());
                // Only the leader itself is asked: others may still name a dead one.
                if leader == Some(&name(place)) {
                    return Ok(place);
                }
            }
            Err("no server reports itself as the leader")
        })
        .await
    }

    /// Waits until each of the streams has a leader, and its replicas on both other servers are current.
    ///
    /// # Panics
    /// When that takes too long.
    pub async fn wait_current(&self, streams: usize) {
        eventually("all replicas are current", AGREED, || async {
            let mut led = 0;
            for place in 0..SERVERS {
                let stream_details = self.streams(place).await;
                let led_here = stream_details
                    .iter()
                    .map(|details| &details["cluster"])
                    .filter(|cluster| cluster["leader"] == name(place));
                for cluster in led_here {
                    led += 1;
                    let replicas = cluster["replicas"].as_array();
                    let current = replicas.into_iter().flatten();
                    if current.filter(|replica| replica["current"] == true).count() != SERVERS - 1 {
                        return Err(cluster.to_string());
                    }
                }
            }
            if led == streams {
                Ok(())
            } else {
                Err(format!("{led} of {streams} have a leader"))
            }
        })
        .await;
    }

    /// The details of the streams on a server.
    async fn streams(&self, place: usize) -> Vec<Value> {
        let report = self.fetch_json(place, "/jsz?streams=true").await;
        let accounts = report.and_then(|report| report["account_details"].as_array().cloned());
        let accounts = accounts.into_iter().flatten();
        let streams = accounts.filter_map(|account| account["stream_detail"].as_array().cloned());
        streams.flatten().collect()
    }

    async fn fetch_json(&self, place: usize, path: &str) -> Option<Value> {
        let body = http::get(&self.monitors[place], path).await?;
        serde_json::from_str(&body).ok()
    }
}

/// The server that `scripts/deps.sh` installs: Debian's version can lose messages that several replicas have acknowledged.
fn program() -> PathBuf {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/nats/bin/nats-server");
    assert!(
        path.is_file(),
        "{} is missing: make deps installs it",
        path.display()
    );
    path
}

/// The name of a server.
fn name(place: usize) -> String {
    format!("nats{}", place + 1)
}
