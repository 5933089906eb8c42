//! The requests that nodes send each other about volumes. A node sends them to itself in the same way.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::queries::QueryHandler;
use bytes::Bytes;
use futures_util::future::join_all;
use protocol::api::{VolumeOperation, VolumeRestore};
use protocol::stored::encode;
use protocol::{DiskId, NodeId, Space, Volume, VolumeName};
use providers::DiskStatus;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::operations::TIME_MAX;
use crate::restic::STALL_MAX;
use crate::{Error, Volumes};

/// Precedes the JSON of every request.
pub(crate) const PREFIX: &[u8] = b"volume-operations:";
/// The first byte of a response, which says whether a result or an [`Error`] follows.
pub(crate) const SUCCEEDED: u8 = b'+';
pub(crate) const FAILED: u8 = b'-';

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Report,
    Start {
        space: Space,
        name: VolumeName,
        task: Task,
    },
    Operation {
        space: Space,
        id: String,
    },
    Backups {
        space: Space,
        name: VolumeName,
        #[serde(default)]
        from: Option<String>,
    },
    /// Whether the node could restore this snapshot.
    FindsBackup {
        space: Space,
        name: VolumeName,
        snapshot: String,
    },
    Password {
        fingerprint: String,
    },
    /// Makes the node save a copy of the cluster's password.
    FetchPassword,
    /// Pulls the images of the functions that will mount this volume.
    FetchImage {
        volume: Volume,
        operation: String,
    },
    /// Creates a disk from the archive that the operation's node serves.
    Import {
        label: Volume,
        operation: String,
    },
    /// Returns the next chunk of an archive, or an empty chunk at the end.
    Read {
        disk: DiskId,
        offset: u64,
    },
    Reconcile,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Task {
    Backup,
    Move {
        node: String,
    },
    Restore {
        wanted: VolumeRestore,
        is_admin: bool,
    },
}

/// A node's disks, free space and pending operations.
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) available_bytes: Result<u64, Error>,
    /// The available disk space when the node last had no operation, whose temporary copies would reduce it.
    #[serde(default)]
    pub(crate) idle_available_bytes: Option<u64>,
    pub(crate) disks: Vec<DiskStatus>,
    pub(crate) operations: Vec<(Space, VolumeName, VolumeOperation)>,
    /// Whether the node supports [`Request::FetchImage`].
    #[serde(default)]
    pub(crate) fetches_images: bool,
    /// Whether the node can import a disk that is copied while its function runs.
    #[serde(default)]
    pub(crate) imports_live_copies: bool,
}

impl Request {
    fn time_limit(&self) -> Duration {
        match self {
            Self::FetchImage { .. } | Self::Import { .. } => TIME_MAX,
            Self::Read { .. } => STALL_MAX,
            Self::Backups { .. } | Self::Reconcile => Duration::from_secs(40),
            _ => Duration::from_secs(6),
        }
    }
}

impl Volumes {
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        node: &NodeId,
        request: &Request,
    ) -> Result<T, Error> {
        parse(&self.ask_bytes(node, request).await?)
    }

    pub(crate) async fn ask_bytes(&self, node: &NodeId, request: &Request) -> Result<Bytes, Error> {
        let query = Bytes::from([PREFIX, &encode(request)].concat());
        let limit = request.time_limit();
        let answer = if *node == self.args.node_id {
            let answer = timeout(limit, self.answer(query)).await.ok().flatten();
            answer.ok_or_else(|| {
                Error::Storage(format!(
                    "the request to node {} timed out after {limit:?}",
                    self.node_name()
                ))
            })?
        } else {
            let member = self.args.members.borrow().get(node).cloned();
            let member = member.ok_or_else(|| {
                Error::Unreachable(format!("the node with the ID {node} is unknown"))
            })?;
            let answer = self
                .args
                .control
                .queries
                .ask(&member.peer, query, limit)
                .await;
            answer.map_err(|error| Error::Unreachable(error.to_string()))?
        };
        if answer.first() == Some(&SUCCEEDED) {
            return Ok(answer.slice(1..));
        }
        Err(parse(answer.get(1..).unwrap_or_default())?)
    }

    /// Sends a request to all `nodes` concurrently, and returns the successful responses.
    pub(crate) async fn ask_each<T: DeserializeOwned>(
        &self,
        nodes: &[NodeId],
        request: &Request,
    ) -> Vec<T> {
        let mut calls = Vec::new();
        for node in nodes {
            calls.push(self.ask(node, request));
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    pub(crate) fn live_peers(&self) -> Vec<NodeId> {
        let members = self.args.members.borrow();
        members
            .values()
            .filter(|member| member.is_alive)
            .map(|member| member.id.clone())
            .collect()
    }

    pub(crate) fn live_nodes(&self) -> Vec<NodeId> {
        [self.live_peers(), vec![self.args.node_id.clone()]].concat()
    }

    /// Returns the report of a volume's node, or `None` if the node is unreachable.
    pub(crate) async fn report_of(&self, volume: &Volume) -> Result<Option<NodeReport>, Error> {
        match self.ask(&volume.node_id, &Request::Report).await {
            Err(Error::Unreachable(_)) => Ok(None),
            answer => answer.map(Some),
        }
    }
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json)
        .map_err(|error| Error::Storage(format!("a peer sent an invalid response: {error}")))
}
