//! The JSON queries that monitors exchange. A node rejects queries that its version does not support.

use std::time::Duration;

use actors::Control;
use actors::queries::QueryHandler;
use boxed_async::boxed_async;
use bytes::Bytes;
use log_store::{Filter, SEARCH_TIME_MAX};
use protocol::Space;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::api::{HistoryRange, MissingNode};
use crate::dead_letters::{self, Change, Selection};
use crate::{Monitor, Scope, count_queued_in};

/// The timeout for queries that a peer serves from memory.
pub const TIMEOUT: Duration = Duration::from_millis(1_500);

/// A query for one node's data.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Activity,
    History {
        scope: Scope,
        range: HistoryRange,
    },
    EventSteps {
        space: Space,
        id: Option<String>,
    },
    SearchDeadLetters {
        selection: Selection,
        limit: usize,
    },
    ChangeDeadLetters {
        selection: Selection,
        change: Change,
    },
    Lines(Filter),
    Calls(Filter),
    OldestLines(Filter),
    Queued(Space),
}

/// The responses of all nodes to a query.
#[derive(Debug)]
pub struct NodeResponses<T> {
    /// The name and response of each node that responded.
    pub answers: Vec<(String, T)>,
    pub missing: Vec<MissingNode>,
}

impl Monitor {
    /// Queries the peers while `own` computes this node's response.
    pub(crate) async fn gather<T: DeserializeOwned>(
        &self,
        query: Query,
        own: impl Future<Output = T>,
    ) -> NodeResponses<T> {
        let timeout = match query {
            Query::SearchDeadLetters { .. } | Query::ChangeDeadLetters { .. } => {
                dead_letters::TIME_MAX * 2 + TIMEOUT
            }
            Query::Lines(_) | Query::Calls(_) | Query::OldestLines(_) => SEARCH_TIME_MAX + TIMEOUT,
            Query::History { range, .. } if range.is_saved() => SEARCH_TIME_MAX + TIMEOUT,
            _ => TIMEOUT,
        };
        ask_nodes(&self.control, encode(&query), timeout, own).await
    }
}

#[boxed_async]
impl QueryHandler for Monitor {
    async fn answer(&self, query: Bytes) -> Option<Bytes> {
        Some(match serde_json::from_slice(&query).ok()? {
            Query::Activity => encode(&self.node_report()),
            Query::History { scope, range } => encode(&self.history_here(&scope, range).await),
            Query::EventSteps { space, id } => {
                encode(&self.event_steps_here(&space, id.as_deref()))
            }
            Query::SearchDeadLetters { selection, limit } => {
                encode(&self.search_here(&selection, limit).await)
            }
            Query::ChangeDeadLetters { selection, change } => {
                encode(&self.change_here(&selection, change).await)
            }
            Query::Lines(filter) => encode(&self.lines_here(filter).await),
            Query::OldestLines(filter) => encode(&self.oldest_lines_here(filter).await),
            Query::Queued(space) => encode(&count_queued_in(self.emitter.queue(), &space)),
            Query::Calls(filter) => encode(&self.calls_here(filter).await),
        })
    }
}

/// Sends a query to the peers while `own` computes this node's response.
pub async fn ask_nodes<T: DeserializeOwned>(
    control: &Control,
    query: Bytes,
    timeout: Duration,
    own: impl Future<Output = T>,
) -> NodeResponses<T> {
    let (peers, own) = tokio::join!(control.queries.ask_all(&query, timeout), own);
    let mut parts = NodeResponses {
        answers: vec![(control.node_name.to_string(), own)],
        missing: Vec::new(),
    };
    let decode = |bytes: Bytes| serde_json::from_slice(&bytes).map_err(|error| error.to_string());
    for (node, answer) in peers {
        match answer.and_then(decode) {
            Ok(answer) => parts.answers.push((node, answer)),
            Err(error) => parts.missing.push(MissingNode { node, error }),
        }
    }
    parts
}

/// Encodes a query or a response.
///
/// # Panics
/// Panics if a map has keys that JSON cannot represent.
pub fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value)
        .expect("the keys of all maps are text or numbers")
        .into()
}
