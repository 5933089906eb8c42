//! Carries queries between the nodes' monitors and between their blob stores. Queries and responses are opaque bytes
//! here.

use std::sync::{Arc, Weak};
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::Reader;
use cluster::{Peer, PeerClient, peer};
use parking_lot::Mutex;
use protocol::Deadline;
use tokio::time::Instant;

use crate::replacement::Replacements;
use crate::router::RouteTable;
use crate::volumes::LocalVolumes;

/// Asks whether a peer offers sign-up on a non-loopback address. The response is `true` or `false`.
const SIGN_UP_QUERY: &str = "exposes-sign-up";
/// The timeout for [`SIGN_UP_QUERY`].
const SIGN_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Handles queries from peers.
#[boxed_async]
pub trait QueryHandler: Send + Sync {
    /// Responds to a query; `None` if this handler does not recognize it.
    async fn answer(&self, query: Bytes) -> Option<Bytes>;
}

/// Sends queries to all peers, and passes theirs to handlers; cheap to clone.
#[derive(Debug, Clone)]
pub struct PeerQueries {
    pub(crate) routes: Reader<RouteTable>,
    pub(crate) client: Arc<dyn PeerClient>,
    pub(crate) packages: Option<blob_store::Packages>,
    pub(crate) volumes: LocalVolumes,
    pub(crate) replacements: Replacements,
    /// Whether this node offers sign-up on a non-loopback address.
    pub(crate) exposes_sign_up: bool,
    /// Weak, since handlers send queries as well.
    pub(crate) handlers: Arc<Mutex<Vec<Weak<dyn QueryHandler>>>>,
}

impl PeerQueries {
    /// Adds a handler. Queries without a handler are rejected.
    pub fn add_handler(&self, handler: Weak<dyn QueryHandler>) {
        self.handlers.lock().push(handler);
    }

    /// Sends a query to one peer.
    ///
    /// # Errors
    /// Fails if the peer does not respond in time or does not support the query.
    pub async fn ask(
        &self,
        peer: &Peer,
        query: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, peer::Error> {
        let deadline = Deadline::at((Instant::now() + timeout).into_std());
        self.client.query(peer, query, deadline).await
    }

    /// Queries all peers concurrently. Returns each peer's name with its response or error.
    pub async fn ask_all(
        &self,
        query: &Bytes,
        timeout: Duration,
    ) -> Vec<(String, Result<Bytes, String>)> {
        let routes = self.routes.get();
        let deadline = Deadline::at((Instant::now() + timeout).into_std());
        let calls = routes.peers.values().map(|route| async move {
            let answer = self
                .client
                .query(&route.peer, query.clone(), deadline)
                .await;
            (
                route.peer.name.clone(),
                answer.map_err(|error| error.to_string()),
            )
        });
        futures_util::future::join_all(calls).await
    }

    /// The names of the nodes that are down, which [`Self::ask_all`] does not ask.
    pub fn dead_nodes(&self) -> Vec<String> {
        self.routes.load().dead_names()
    }

    /// The names of the responding nodes that offer sign-up on a non-loopback address.
    pub async fn nodes_exposing_sign_up(&self, own_name: &str) -> Vec<String> {
        let answers = self.ask_all(&SIGN_UP_QUERY.into(), SIGN_UP_TIMEOUT).await;
        let peers = answers
            .into_iter()
            .filter(|(_, answer)| answer.as_ref().is_ok_and(|answer| answer == "true"));
        let own = self.exposes_sign_up.then(|| own_name.to_owned());
        let mut names: Vec<_> = peers.map(|(name, _)| name).chain(own).collect();
        names.sort();
        names
    }

    pub(crate) async fn answer(&self, query: Bytes) -> Option<Bytes> {
        if query == SIGN_UP_QUERY {
            return Some(self.exposes_sign_up.to_string().into());
        }
        if let Some(answer) = self.replacements.answer(&query).await {
            return Some(answer);
        }
        if let Some(answer) = self.volumes.answer(&query).await {
            return Some(answer);
        }
        if let Some(packages) = &self.packages
            && let Some(answer) = packages.answer(&query).await
        {
            return Some(answer);
        }
        let handlers = self.handlers.lock().clone();
        for handler in handlers {
            if let Some(handler) = handler.upgrade()
                && let Some(answer) = handler.answer(query.clone()).await
            {
                return Some(answer);
            }
        }
        None
    }
}
