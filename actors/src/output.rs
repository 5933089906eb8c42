//! Reads a function's output from every node.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use catalog::Reader;
use cluster::PeerClient;
use futures_util::stream::{BoxStream, StreamExt, select_all};
use log_store::LogStore;
use protocol::{FunctionId, Space};
use providers::Outputs;

use self::follow::{Follower, Source};
use crate::router::RouteTable;

mod follow;

type Lines = BoxStream<'static, std::io::Result<Bytes>>;

/// Reads the output of functions on every node; cheap to clone.
#[derive(Debug, Clone)]
pub struct ClusterOutput {
    outputs: Outputs,
    routes: Reader<RouteTable>,
    client: Arc<dyn PeerClient>,
}

/// A function's output from all nodes that respond.
pub struct Output {
    /// One JSON object per line.
    pub lines: BoxStream<'static, std::io::Result<Bytes>>,
    /// The names of the nodes that did not respond.
    pub missing_nodes: Vec<String>,
}

impl ClusterOutput {
    pub fn new(outputs: Outputs, routes: Reader<RouteTable>, client: Arc<dyn PeerClient>) -> Self {
        Self {
            outputs,
            routes,
            client,
        }
    }

    /// This node's log store.
    pub fn disk(&self) -> &LogStore {
        self.outputs.disk()
    }

    /// Loads a function's last lines from before this node's start, for [`Self::read_here`].
    pub(crate) async fn restore(&self, space: &Space, id: &FunctionId) {
        self.outputs.restore(space, id).await;
    }

    /// Reads a function's output on this node only.
    pub fn read_here(
        &self,
        space: &Space,
        id: &FunctionId,
        follow: bool,
    ) -> BoxStream<'static, std::io::Result<Bytes>> {
        self.outputs.read(space, id, follow)
    }

    /// Reads the output from all nodes that respond, as JSON lines. With `follow`, the stream continues until the
    /// function is deleted, and reconnects to peers.
    pub async fn read(&self, space: &Space, id: &FunctionId, follow: bool) -> Output {
        self.restore(space, id).await;
        let own = self.read_here(space, id, follow);
        let source = Arc::new(Source {
            routes: self.routes.clone(),
            client: Arc::clone(&self.client),
            space: space.clone(),
            function_id: id.clone(),
            follow,
        });
        let routes = self.routes.get();
        // All peers are asked at once, so that a slow one does not delay the others.
        let mut calls = Vec::new();
        for route in routes.peers.values() {
            let source = &source;
            calls.push(async move {
                if route.is_usable() {
                    source.connect(route).await
                } else {
                    None
                }
            });
        }
        let connections = futures_util::future::join_all(calls).await;
        let mut missing_nodes = routes.dead_names();
        for (route, connection) in routes.peers.values().zip(&connections) {
            if connection.is_none() {
                missing_nodes.push(route.peer.name.clone());
            }
        }
        missing_nodes.sort();
        let lines = if follow {
            let mut follower = Follower::new(source, own);
            for (route, connection) in routes.peers.values().zip(connections) {
                follower.add_peer(route, connection);
            }
            follower.into_lines()
        } else {
            let mut all = vec![own];
            all.extend(connections.into_iter().flatten().map(|peer| peer.lines));
            select_all(all).boxed()
        };
        Output {
            lines,
            missing_nodes,
        }
    }
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Output")
    }
}

/// Splits a stream of bytes at line ends, so that the output of several nodes is merged by whole lines.
fn whole_lines(output: Lines) -> Lines {
    let state = (output, Vec::new());
    futures_util::stream::unfold(state, |(mut output, mut rest): (_, Vec<u8>)| async move {
        loop {
            match output.next().await {
                Some(Ok(chunk)) => {
                    rest.extend_from_slice(&chunk);
                    if let Some(end) = rest.iter().rposition(|byte| *byte == b'\n') {
                        let partial = rest.split_off(end + 1);
                        return Some((Ok(Bytes::from(rest)), (output, partial)));
                    }
                }
                Some(Err(error)) => return Some((Err(error), (output, rest))),
                None if rest.is_empty() => return None,
                None => return Some((Ok(Bytes::from(std::mem::take(&mut rest))), (output, rest))),
            }
        }
    })
    .boxed()
}
