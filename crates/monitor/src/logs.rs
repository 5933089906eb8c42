//! Searches the log stores of all nodes.

use log_store::{Filter, FoundCall, FoundLine, Position, SearchResults};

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
    /// Where the next page begins, if older records also match.
    pub next: Option<Position>,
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
            truncated: merged.next.is_some(),
            next: merged.next.map(|next| next.to_string()),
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
        next: None,
        dropped: 0,
        missing_nodes: parts.down.into_iter().map(|down| down.node).collect(),
    };
    let mut failed = parts.unheard;
    let mut records = Vec::new();
    for (number, (node, part)) in (0..).zip(parts.answers) {
        match part {
            Ok(found) => {
                let first = records.len();
                for (index, record) in found.records.into_iter().enumerate() {
                    // A node of version 0.2 sends no positions.
                    let estimated = Position {
                        at_ms: time(&record),
                        batch: number,
                        index,
                    };
                    let position = found.positions.get(index).copied().unwrap_or(estimated);
                    records.push((position, record));
                }
                if found.is_truncated {
                    // The page ends here, because this node's older records are unknown.
                    let oldest = records.get(first).map(|(position, _)| *position);
                    merged.next = merged.next.max(oldest);
                }
                if found.is_partial {
                    let error =
                        "the search timed out, or the node could not read its disk".to_owned();
                    failed.push(MissingNode { node, error });
                }
                merged.dropped += found.dropped;
            }
            Err(error) => failed.push(MissingNode { node, error }),
        }
    }
    for MissingNode { node, error } in failed {
        tracing::info!(%node, %error, "search of a node's logs or calls failed");
        merged.missing_nodes.push(node);
    }
    merged.missing_nodes.sort();
    records.sort_by_key(|(position, _)| *position);
    if records.len() > limit {
        merged.next = merged.next.max(Some(records[records.len() - limit].0));
    }
    records.retain(|(position, _)| Some(*position) >= merged.next);
    merged.records = records.into_iter().map(|(_, record)| record).collect();
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(records: &[u64], is_truncated: bool, is_partial: bool) -> SearchResults<u64> {
        SearchResults {
            records: records.to_vec(),
            positions: Vec::new(),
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
        assert_eq!((merged.next.unwrap().at_ms, merged.dropped), (5, 2));
        assert_eq!(merged.missing_nodes, ["n2", "n3", "n4", "n5"]);
    }

    /// The page of a node that has twelve records in three milliseconds.
    fn node_page(batch: u64, before: Option<Position>, limit: usize) -> Part<Position> {
        let all = (0..12).map(|index: usize| Position {
            at_ms: index as u64 / 4,
            batch,
            index,
        });
        let older = all.filter(|position| before.is_none_or(|before| *position < before));
        let mut older: Vec<_> = older.collect();
        let records = older.split_off(older.len().saturating_sub(limit));
        Ok(SearchResults {
            positions: records.clone(),
            records,
            is_truncated: !older.is_empty(),
            is_partial: false,
            dropped: 0,
        })
    }

    #[test]
    fn pages_have_each_record_of_all_nodes_once() {
        for limit in 1..=25 {
            let mut read = Vec::new();
            let mut before = None;
            loop {
                // The second node ends its pages early, as it does at the size limit.
                let parts = vec![
                    ("n1".to_owned(), node_page(1, before, limit)),
                    ("n2".to_owned(), node_page(2, before, limit.min(5))),
                ];
                let page = merge(parts.into(), limit, |record: &Position| record.at_ms);
                assert!((1..=limit).contains(&page.records.len()), "limit {limit}");
                read.extend(page.records.into_iter().rev());
                before = page.next;
                if before.is_none() {
                    break;
                }
            }
            assert_eq!(read.len(), 24, "limit {limit}");
            assert!(
                read.is_sorted_by(|newer, older| newer > older),
                "limit {limit}"
            );
        }
    }
}
