//! The requests that monitors send each other, and the collection of their responses.

use std::sync::Arc;

use actors::Control;
use log_store::{Filter, FoundCall, FoundLine, SEARCH_TIME_MAX, SearchResults};
use peer_requests::{Error, Kind, Node, PeerRequest};
use protocol::Space;

use crate::activity::NodeReport;
use crate::api::{DeadLetterSearch, DeadLettersChanged, EventStep, HistoryRange, MissingNode};
use crate::dead_letters::{self, Change, Selection};
use crate::history::HistoryPart;
use crate::{Monitor, QueuedCounts, Scope, count_queued_in};

peer_requests::requests! {
    ReadActivity -> NodeReport;
    ReadHistory { scope: Scope, range: HistoryRange } -> HistoryPart;
    ReadEventSteps { space: Space, id: Option<String> } -> Vec<EventStep>;
    CountQueued(Space) -> QueuedCounts;
    SearchLines(Filter) -> Result<SearchResults<FoundLine>, String>;
    SearchOldestLines(Filter) -> Result<SearchResults<FoundLine>, String>;
    SearchCalls(Filter) -> Result<SearchResults<FoundCall>, String>;
    SearchDeadLetters { selection: Selection, limit: usize } -> DeadLetterSearch;
    ChangeDeadLetters { selection: Selection, change: Change } -> DeadLettersChanged;
}

// A peer must have the time to report that it gave up.
const _: () = assert!(SEARCH_TIME_MAX.as_secs() < Kind::SearchLines.timeout().as_secs());
const _: () =
    assert!(2 * dead_letters::TIME_MAX.as_secs() < Kind::ChangeDeadLetters.timeout().as_secs());

/// The responses of all nodes to a request.
#[derive(Debug)]
pub struct NodeResponses<T> {
    /// The name and response of each node that responded, beginning with this one.
    pub answers: Vec<(String, T)>,
    /// The live nodes that did not respond.
    pub unheard: Vec<MissingNode>,
    /// The nodes that gossip reports as dead.
    pub down: Vec<MissingNode>,
}

impl<T> NodeResponses<T> {
    /// Waits for the results of [`Peers::ask_all`](peer_requests::Peers::ask_all) while `own` computes this node's response.
    pub async fn gather(
        control: &Control,
        peers: impl Future<Output = Vec<(Node, Result<T, Error>)>>,
        own: impl Future<Output = T>,
    ) -> Self {
        let (peers, own) = tokio::join!(peers, own);
        let mut parts = Self::from(vec![(control.node_name.to_string(), own)]);
        for (Node { name: node, .. }, answer) in peers {
            match answer {
                Ok(answer) => parts.answers.push((node, answer)),
                // This node has replaced it.
                Err(Error::Down { .. }) if *node == *control.node_name => {}
                Err(Error::Down { .. }) => {
                    let error = "the node is dead".to_owned();
                    parts.down.push(MissingNode { node, error });
                }
                Err(error) => {
                    let error = error.to_string();
                    parts.unheard.push(MissingNode { node, error });
                }
            }
        }
        parts
    }

    /// All nodes whose data is missing.
    pub fn missing(&self) -> Vec<MissingNode> {
        [&self.unheard[..], &self.down[..]].concat()
    }
}

impl<T> From<Vec<(String, T)>> for NodeResponses<T> {
    fn from(answers: Vec<(String, T)>) -> Self {
        Self {
            answers,
            unheard: Vec::new(),
            down: Vec::new(),
        }
    }
}

impl Monitor {
    /// Asks all peers while `own` computes this node's response.
    pub async fn gather<R: PeerRequest>(
        &self,
        request: R,
        own: impl Future<Output = R::Response>,
    ) -> NodeResponses<R::Response> {
        let peers = self.control.peers.ask_all(&request);
        NodeResponses::gather(&self.control, peers, own).await
    }

    pub(crate) fn add_handlers(self: &Arc<Self>) {
        let handlers = self.control.handlers.of(self);
        handlers.on(|this, ReadActivity| async move { this.node_report() });
        handlers.on(|this, ReadHistory { scope, range }| async move {
            this.history_here(&scope, range).await
        });
        handlers.on(|this, ReadEventSteps { space, id }| async move {
            this.event_steps_here(&space, id.as_deref())
        });
        handlers.on(|this, CountQueued(space)| async move {
            count_queued_in(this.emitter.queue(), &space)
        });
        handlers.on(|this, SearchLines(filter)| async move { this.lines_here(filter).await });
        handlers.on(|this, SearchOldestLines(filter)| async move {
            this.oldest_lines_here(filter).await
        });
        handlers.on(|this, SearchCalls(filter)| async move { this.calls_here(filter).await });
        handlers.on(|this, SearchDeadLetters { selection, limit }| async move {
            this.search_here(&selection, limit).await
        });
        handlers.on(|this, ChangeDeadLetters { selection, change }| async move {
            this.change_here(&selection, change).await
        });
    }
}
