//! The processes of one round of the main job.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use super::cluster::Cluster;
use super::references::{Program, Proxies};
use crate::cores::Cores;
use crate::domain;
use crate::load::{self, Shape, Subject};
use crate::turns::{Side, start_pair};

/// How long each server is under load before a round.
const WARM_UP: Duration = Duration::from_millis(300);

/// The servers, which stop when this is dropped.
#[derive(Debug)]
pub(super) struct Servers {
    /// Ours, and that of the other build if there is one.
    clusters: Vec<Cluster>,
    proxies: Vec<Proxies>,
}

impl Servers {
    /// Starts a cluster whose container has `slots`, and the references. The build `against` replaces the programs.
    pub(super) async fn start(
        programs: &[Program],
        against: Option<&Path>,
        slots: u32,
        round: usize,
        cores: &Cores,
    ) -> anyhow::Result<Self> {
        let start =
            async |side: usize| Box::pin(Cluster::start([None, against][side], slots, cores)).await;
        if against.is_some() {
            return Ok(Self {
                clusters: start_pair(round, start).await?.into(),
                proxies: Vec::new(),
            });
        }
        let cluster = start(0).await?;
        let mut proxies = Vec::new();
        for &program in programs {
            proxies.push(Proxies::start(program, &cluster).await?);
        }
        Ok(Self {
            clusters: vec![cluster],
            proxies,
        })
    }

    pub(super) fn ours(&self) -> &Cluster {
        &self.clusters[0]
    }

    /// Ours, and then the references.
    pub(super) fn sides(&self) -> Vec<Side> {
        let ours = self.ours();
        let proxies = self.proxies.iter().map(|proxies| proxies.side(ours));
        let clusters = self.clusters.iter().map(Cluster::side);
        clusters.chain(proxies).collect()
    }

    /// Sends all callers to each server in turn, so that it opens as many connections to its next hop as it can ever need.
    /// Otherwise a short round would mostly measure TLS handshakes between the hops.
    pub(super) async fn warm_up(
        sides: &[Side],
        callers: usize,
        cores: &Cores,
    ) -> anyhow::Result<()> {
        for Side { subject, .. } in sides {
            for &address in std::iter::once(&subject.address).chain(&subject.other_addresses) {
                let alone = Subject {
                    address,
                    other_addresses: Vec::new(),
                    ..subject.clone()
                };
                let run = load::run(cores, &alone, Shape::Closed(callers), WARM_UP);
                run.await.context("warm up")?;
            }
        }
        Ok(())
    }

    /// Checks that each cluster still runs only its first container, and returns the number of call records that it dropped.
    pub(super) async fn finish(self) -> anyhow::Result<f64> {
        let mut dropped = 0.0;
        for cluster in &self.clusters {
            cluster.check_container().await?;
            for node in cluster.nodes() {
                dropped += domain::dropped_records(&node).await;
            }
        }
        Ok(dropped)
    }
}
