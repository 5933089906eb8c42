//! The disk reports that nodes exchange.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use catalog::VolumeNode;
use futures_util::future::join_all;
use protocol::{Deadline, NodeId};
use providers::DiskStatus;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::LocalVolumes;

const QUERY: &str = "disks";
const TIMEOUT: Duration = Duration::from_secs(5);

/// The disks of one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DiskReport {
    pub node_id: NodeId,
    pub node_name: String,
    pub labels: BTreeMap<String, String>,
    /// The disk space available for new volumes and for restores, or why the node accepts none, for example because it is drained.
    pub available_bytes: Result<u64, String>,
    pub disks: Vec<DiskStatus>,
}

impl LocalVolumes {
    /// Collects the reports of all nodes that respond in time, including this one.
    pub async fn reports(&self) -> Vec<DiskReport> {
        let routes = self.parts.routes.get();
        let until = Instant::now() + TIMEOUT;
        let deadline = Deadline::at(until.into_std());
        let calls = routes
            .peers
            .values()
            .map(|route| self.parts.client.query(&route.peer, QUERY.into(), deadline));
        let (own, answers) = tokio::join!(timeout_at(until, self.report()), join_all(calls));
        let of_peers = answers
            .into_iter()
            .filter_map(|answer| serde_json::from_slice(&answer.ok()?).ok());
        own.into_iter().chain(of_peers).collect()
    }

    /// Handles a peer's query; `None` if it is not about disks.
    pub(crate) async fn answer(&self, query: &[u8]) -> Option<Bytes> {
        if query != QUERY.as_bytes() {
            return None;
        }
        serde_json::to_vec(&self.report().await)
            .ok()
            .map(Bytes::from)
    }

    async fn report(&self) -> DiskReport {
        let mut report = DiskReport {
            node_id: self.parts.node_id.clone(),
            node_name: self.parts.node_name.to_string(),
            labels: self.parts.labels.clone(),
            available_bytes: Err("it runs no containers".to_owned()),
            disks: Vec::new(),
        };
        if let Some(disks) = self.disks() {
            let listed = disks.list().await.map(|all| report.disks = all);
            let available = disks.available_bytes().await;
            report.available_bytes = listed.and(available).map_err(|error| match error {
                providers::Error::StartFailed { why } => why,
                error => error.to_string(),
            });
        }
        if self.parts.condition.is_leaving() {
            report.available_bytes = Err("it is drained or shutting down".to_owned());
        }
        report
    }
}

impl From<DiskReport> for VolumeNode {
    fn from(report: DiskReport) -> Self {
        Self {
            id: report.node_id,
            name: report.node_name,
            labels: report.labels,
            available_bytes: report.available_bytes,
            disks: report
                .disks
                .into_iter()
                .map(|disk| (disk.volume, disk.used_bytes))
                .collect(),
        }
    }
}
