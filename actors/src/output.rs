//! Reads a function's output from every node.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use catalog::Reader;
use cluster::PeerClient;
use futures_util::stream::{BoxStream, SelectAll, StreamExt};
use log_store::LogStore;
use protocol::{FunctionId, Space};
use providers::Outputs;

use crate::router::RouteTable;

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

    /// Reads the output from all nodes that respond, as JSON lines. With `follow`, the stream continues until it is
    /// dropped.
    pub async fn read(&self, space: &Space, id: &FunctionId, follow: bool) -> Output {
        self.restore(space, id).await;
        let mut outputs = SelectAll::new();
        outputs.push(self.read_here(space, id, follow));
        let routes = self.routes.get();
        let mut missing_nodes = routes.dead_names();
        let unusable = routes.peers.values().filter(|route| !route.is_usable());
        let unusable: Vec<String> = unusable.map(|route| route.peer.name.clone()).collect();
        missing_nodes.extend(unusable);
        // All peers are asked at once, so that a slow one does not delay the others.
        let calls =
            routes
                .peers
                .values()
                .filter(|route| route.is_usable())
                .map(|route| async move {
                    (
                        route,
                        self.client.logs(&route.peer, space, id, follow).await,
                    )
                });
        for (route, output) in futures_util::future::join_all(calls).await {
            match output {
                // Losing one peer must not close the streams of the others.
                Ok(output) => outputs.push(
                    lines(output)
                        .take_while(|line| std::future::ready(line.is_ok()))
                        .boxed(),
                ),
                Err(error) => {
                    tracing::info!(peer = %route.peer.name, %error, "reading function output from a peer failed");
                    missing_nodes.push(route.peer.name.clone());
                }
            }
        }
        missing_nodes.sort();
        Output {
            lines: outputs.boxed(),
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
fn lines(
    output: BoxStream<'static, std::io::Result<Bytes>>,
) -> BoxStream<'static, std::io::Result<Bytes>> {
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
