//! Reads one function's log lines from all nodes, oldest first.

use log_store::{Filter, FoundLine, SearchResults};

use crate::Monitor;
use crate::api::MissingNode;
use crate::requests::{NodeResponses, SearchOldestLines};

/// The oldest lines that match a filter, without gaps.
#[derive(Debug)]
pub struct OldestLines {
    /// Sorted by time, then by node, then as they were written.
    pub lines: Vec<FoundLine>,
    /// Whether newer lines also match.
    pub is_truncated: bool,
}

impl Monitor {
    /// Finds the oldest matching lines on all live nodes.
    ///
    /// # Errors
    /// Fails if a node's results are incomplete, because a reader that continued from the last line would skip the
    /// missing lines.
    pub async fn oldest_lines(&self, filter: Filter) -> Result<OldestLines, MissingNode> {
        let request = SearchOldestLines(filter.clone());
        let limit = filter.limit;
        merge(
            self.gather(request, self.oldest_lines_here(filter)).await,
            limit,
        )
    }

    pub(crate) async fn oldest_lines_here(
        &self,
        filter: Filter,
    ) -> Result<SearchResults<FoundLine>, String> {
        let found = self.control.output.disk().oldest_lines(filter).await;
        found.map_err(|error| error.to_string())
    }
}

fn merge(
    parts: NodeResponses<Result<SearchResults<FoundLine>, String>>,
    limit: usize,
) -> Result<OldestLines, MissingNode> {
    // A dead node may never return, so it must not block the reader.
    if let Some(missing) = parts.unheard.into_iter().next() {
        return Err(missing);
    }
    // Each line, and whether its node truncated the results after it.
    let mut all: Vec<(FoundLine, bool)> = Vec::new();
    for (node, part) in parts.answers {
        let found = match part {
            Ok(found) if found.is_partial => {
                let error = "the search timed out, or the node could not read its disk".to_owned();
                return Err(MissingNode { node, error });
            }
            Ok(found) => found,
            Err(error) => return Err(MissingNode { node, error }),
        };
        let cut = found.is_truncated.then_some(found.records.len());
        let lines = found.records.into_iter().enumerate();
        all.extend(lines.map(|(index, line)| (line, cut == Some(index + 1))));
    }
    all.sort_by(|(a, _), (b, _)| (a.at_ms, &a.node).cmp(&(b.at_ms, &b.node)));
    let gap = all.iter().position(|(_, is_cut)| *is_cut);
    let is_truncated = gap.is_some() || all.len() > limit;
    all.truncate(gap.map_or(limit, |index| limit.min(index + 1)));
    Ok(OldestLines {
        lines: all.into_iter().map(|(line, _)| line).collect(),
        is_truncated,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(
        node: &str,
        times: &[u64],
        is_truncated: bool,
    ) -> (String, Result<SearchResults<FoundLine>, String>) {
        let line = |at_ms: &u64| FoundLine {
            at_ms: *at_ms,
            node: node.to_owned(),
            stream: "stdout".to_owned(),
            instance: "i".to_owned(),
            invocations: Vec::new(),
            text: format!("{node}@{at_ms}"),
            function_id: "f".to_owned(),
        };
        let found = SearchResults {
            records: times.iter().map(line).collect(),
            positions: Vec::new(),
            is_truncated,
            is_partial: false,
            dropped: 0,
        };
        (node.to_owned(), Ok(found))
    }

    #[test]
    fn oldest_lines_end_where_a_node_has_left_out_some() {
        let answers = vec![part("b", &[1, 5, 6], false), part("a", &[1, 5], true)];
        let merged = merge(answers.into(), 9).unwrap();
        let texts: Vec<_> = merged.lines.iter().map(|line| line.text.as_str()).collect();
        assert_eq!(texts, ["a@1", "b@1", "a@5"]);
        assert!(merged.is_truncated);
        let answers = vec![
            part("a", &[1], false),
            ("b".to_owned(), Err("busy".to_owned())),
        ];
        assert_eq!(merge(answers.into(), 9).unwrap_err().node, "b");
    }
}
