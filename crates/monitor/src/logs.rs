//! Searches the log stores of all nodes.

use log_store::{Filter, FoundCall, FoundLine, SearchResults};

use crate::Monitor;
use crate::api::{CallList, MissingNode};
use crate::requests::{NodeResponses, SearchCalls, SearchLines};

/// One node's result, or why it has none.
type Part<T> = Result<SearchResults<T>, String>;

/// The merged search results of all nodes.
#[derive(Debug)]
pub struct Merged<T> {
    /// The newest records that pass the filter, oldest first.
    pub records: Vec<T>,
    /// Whether older records also match.
    pub is_truncated: bool,
    /// The number of records that were never stored, in the period that was read.
    pub dropped: u64,
    /// The nodes whose records are missing, in whole or in part.
    pub missing_nodes: Vec<String>,
}

impl Monitor {
    /// Finds lines of output.
    pub async fn search_lines(&self, filter: Filter) -> Merged<FoundLine> {
        let request = SearchLines(filter.clone());
        let limit = filter.limit;
        let parts = self.gather(request, self.lines_here(filter)).await;
        merge(parts, limit, |line| line.at_ms)
    }

    /// Lists calls.
    pub async fn list_calls(&self, filter: Filter) -> CallList {
        let request = SearchCalls(filter.clone());
        let limit = filter.limit;
        let parts = self.gather(request, self.calls_here(filter)).await;
        let merged = merge(parts, limit, |call| call.started_at_ms);
        CallList {
            calls: merged.records.into_iter().rev().collect(),
            truncated: merged.is_truncated,
            dropped: merged.dropped,
            missing_nodes: merged.missing_nodes,
        }
    }

    pub(crate) async fn lines_here(&self, filter: Filter) -> Part<FoundLine> {
        let found = self.control.output.disk().lines(filter).await;
        found.map_err(|error| error.to_string())
    }

    pub(crate) async fn calls_here(&self, filter: Filter) -> Part<FoundCall> {
        let found = self.control.output.disk().calls(filter).await;
        found.map_err(|error| error.to_string())
    }
}

fn merge<T>(parts: NodeResponses<Part<T>>, limit: usize, time: impl Fn(&T) -> u64) -> Merged<T> {
    let mut merged = Merged {
        records: Vec::new(),
        is_truncated: false,
        dropped: 0,
        missing_nodes: parts.down.into_iter().map(|down| down.node).collect(),
    };
    let mut failed = parts.unheard;
    // Results before this time are incomplete, because a node truncated its list.
    let mut whole_since_ms = 0;
    for (node, part) in parts.answers {
        match part {
            Ok(found) => {
                if found.is_truncated {
                    merged.is_truncated = true;
                    whole_since_ms = found.records.first().map_or(0, &time).max(whole_since_ms);
                }
                if found.is_partial {
                    let error =
                        "the search timed out, or the node could not read its disk".to_owned();
                    failed.push(MissingNode { node, error });
                }
                merged.dropped += found.dropped;
                merged.records.extend(found.records);
            }
            Err(error) => failed.push(MissingNode { node, error }),
        }
    }
    for MissingNode { node, error } in failed {
        tracing::info!(%node, %error, "search of a node's logs or calls failed");
        merged.missing_nodes.push(node);
    }
    merged.missing_nodes.sort();
    let records = &mut merged.records;
    records.retain(|record| time(record) >= whole_since_ms);
    records.sort_by_key(time);
    let excess = records.len().saturating_sub(limit);
    records.drain(..excess);
    merged.is_truncated |= excess > 0;
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(records: &[u64], is_truncated: bool, is_partial: bool) -> SearchResults<u64> {
        SearchResults {
            records: records.to_vec(),
            is_truncated,
            is_partial,
            dropped: 1,
        }
    }

    #[test]
    fn merged_result_has_no_gap_and_names_incomplete_nodes() {
        let missing = |node: &str| MissingNode {
            node: node.to_owned(),
            error: String::new(),
        };
        let parts = NodeResponses {
            answers: vec![
                ("n1".to_owned(), Ok(found(&[5, 7], true, false))),
                ("n2".to_owned(), Ok(found(&[1, 6], false, true))),
                ("n3".to_owned(), Err("busy".to_owned())),
            ],
            unheard: vec![missing("n4")],
            down: vec![missing("n5")],
        };
        let merged = merge(parts, 9, |time| *time);
        assert_eq!(merged.records, [5, 6, 7]);
        assert_eq!((merged.is_truncated, merged.dropped), (true, 2));
        assert_eq!(merged.missing_nodes, ["n2", "n3", "n4", "n5"]);
    }
}
