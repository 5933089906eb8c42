//! Carries typed requests to the members, in the operation `query`.

use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use peer_requests::{Error, Node, Peers, Rejection, Transport};
use protocol::{Deadline, NodeId};
use tokio::sync::watch;
use tokio::time::Instant;

use super::PeerClient;
use crate::Members;

/// Returns the sender of requests to the members.
pub fn peers(members: watch::Receiver<Arc<Members>>, client: Arc<dyn PeerClient>) -> Peers {
    Peers::new(Arc::new(MemberTransport { members, client }))
}

#[derive(Debug)]
struct MemberTransport {
    members: watch::Receiver<Arc<Members>>,
    client: Arc<dyn PeerClient>,
}

#[boxed_async]
impl Transport for MemberTransport {
    fn nodes(&self) -> Vec<Node> {
        let members = self.members.borrow();
        let nodes = members.values().map(|member| Node {
            id: member.id.clone(),
            name: member.state.name.clone(),
            is_alive: member.is_alive,
        });
        nodes.collect()
    }

    async fn send(&self, node: &NodeId, message: Bytes, timeout: Duration) -> Result<Bytes, Error> {
        let member = self.members.borrow().get(node).cloned();
        let member = member.ok_or_else(|| Error::Down {
            node: node.to_string(),
        })?;
        let deadline = Deadline::at((Instant::now() + timeout).into_std());
        let response = self.client.query(&member.peer, message, deadline).await;
        response.map_err(|error| {
            let rejection = match error {
                super::Error::Rejected {
                    status: 400, why, ..
                } => Rejection::Malformed(why),
                super::Error::Rejected { status: 404, .. } => Rejection::Unknown,
                super::Error::Rejected { status: 413, .. } => Rejection::TooLarge,
                super::Error::Failed { why, .. } => Rejection::Failed(why),
                error => return Error::Unheard(error.to_string()),
            };
            let node = member.peer.name.clone();
            Error::Rejected { node, rejection }
        })
    }
}
