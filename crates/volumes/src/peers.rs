//! Sends requests about volumes. A node sends them to itself in the same way.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use peer_requests::{Body, PeerRequest};
use protocol::{NodeId, Volume};
use tokio::time::timeout;

use crate::requests::{NodeReport, Outcome, ReportVolumes};
use crate::{Error, Volumes};

impl Volumes {
    /// Fails with [`Error::Unreachable`] only if the node does not respond at all, because it may then be declared off.
    pub(crate) fn ask<R, T>(
        &self,
        node: &NodeId,
        request: &R,
    ) -> BoxFuture<'static, Result<T, Error>>
    where
        R: PeerRequest<Response = Outcome<T>>,
        T: Body,
    {
        let control = &self.args.control;
        if *node != self.args.node_id {
            let response = control.peers.ask(node, request);
            return Box::pin(async move {
                match response.await {
                    Ok(Outcome(result)) => result,
                    Err(error @ peer_requests::Error::Rejected { .. }) => {
                        Err(Error::Storage(error.to_string()))
                    }
                    Err(error) => Err(Error::Unreachable(error.to_string())),
                }
            });
        }
        let handlers = control.handlers.clone();
        let message = request.to_message();
        let limit = R::KIND.timeout();
        let expired = format!(
            "the request to node {} timed out after {limit:?}",
            self.node_name()
        );
        Box::pin(async move {
            let response = timeout(limit, handlers.dispatch(message)).await;
            let response = response.map_err(|_| Error::Storage(expired))?;
            let response = response.map_err(|rejection| Error::Storage(rejection.to_string()))?;
            Outcome::<T>::decode(response).map_err(Error::Storage)?.0
        })
    }

    /// Sends a request to all `nodes` concurrently, and returns a result for each, in the same order.
    pub(crate) fn ask_each<R, T>(
        &self,
        nodes: &[NodeId],
        request: &R,
    ) -> BoxFuture<'static, Vec<Result<T, Error>>>
    where
        R: PeerRequest<Response = Outcome<T>>,
        T: Body,
    {
        let calls = Vec::from_iter(nodes.iter().map(|node| self.ask(node, request)));
        join_all(calls).boxed()
    }

    pub(crate) fn live_peers(&self) -> Vec<NodeId> {
        self.args.control.peers.live()
    }

    pub(crate) fn live_nodes(&self) -> Vec<NodeId> {
        [self.live_peers(), vec![self.args.node_id.clone()]].concat()
    }

    /// Returns the report of a volume's node, or `None` if the node is unreachable.
    pub(crate) async fn report_of(&self, volume: &Volume) -> Result<Option<NodeReport>, Error> {
        match self.ask(&volume.node_id, &ReportVolumes).await {
            Err(Error::Unreachable(_)) => Ok(None),
            answer => answer.map(Some),
        }
    }
}
