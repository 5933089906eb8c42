//! The disk reports that nodes exchange.

use catalog::VolumeNode;
use peer_requests::{Error, Kind};
use tokio::time::timeout;

use super::LocalVolumes;
use crate::requests::{DiskReport, ReadDisks};

impl LocalVolumes {
    /// Collects the reports of all live nodes, including this one. A node without a report yields its name.
    pub(crate) async fn reports(&self) -> Vec<Result<VolumeNode, String>> {
        let own = timeout(Kind::ReadDisks.timeout(), self.report());
        let (own, peers) = tokio::join!(own, self.parts.peers.ask_all(&ReadDisks));
        let mut reports = vec![
            own.map(Into::into)
                .map_err(|_| self.parts.node_name.to_string()),
        ];
        for (node, report) in peers {
            match report {
                Ok(report) => reports.push(Ok(report.into())),
                // A lost machine must not prevent new volumes.
                Err(Error::Down { .. }) => {}
                Err(_) => reports.push(Err(node.name)),
            }
        }
        reports
    }

    pub(crate) async fn report(&self) -> DiskReport {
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
