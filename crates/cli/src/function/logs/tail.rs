//! Implements `--tail` across all nodes.
//!
//! A `follow` response does not mark where the stored lines end, so a second request counts them. That request is sent
//! after the first response has started streaming, so the stream includes every counted line. Only lines from the
//! stream are printed, so none is lost or duplicated.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use tokio::time::timeout;

use super::{Line, LineReader, at_ms};
use crate::failure::Failure;

/// How long to wait for the stored lines. A node that answered only the second request would otherwise delay the output forever.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The newest lines so far. Nodes send lines independently, so they are ordered by timestamp.
struct NewestLines {
    len_max: usize,
    /// Keyed by timestamp, then by arrival order.
    lines: BTreeMap<(u64, u64), String>,
    received: u64,
}

/// Returns the last `len_max` stored lines, oldest first.
///
/// If `lines` is a `follow` stream, `stored` must be a later request for only the stored lines.
///
/// # Errors
/// When a connection breaks.
pub(super) async fn read(
    lines: &mut LineReader<'_>,
    stored: Option<LineReader<'_>>,
    len_max: usize,
) -> Result<Vec<String>, Failure> {
    let mut newest = NewestLines {
        len_max,
        lines: BTreeMap::new(),
        received: 0,
    };
    if let Some(stored) = stored {
        let unread = count_by_node(stored).await?;
        let catch_up = newest.read_stored(lines, unread);
        if let Ok(result) = timeout(CATCH_UP_TIMEOUT, catch_up).await {
            result?;
        }
    } else {
        while let Some(line) = lines.next().await? {
            newest.add(line);
        }
    }
    Ok(newest.lines.into_values().collect())
}

impl NewestLines {
    fn add(&mut self, line: String) {
        self.received += 1;
        self.lines.insert((at_ms(&line), self.received), line);
        if self.lines.len() > self.len_max {
            self.lines.pop_first();
        }
    }

    /// Adds lines until each node has sent as many as it had stored.
    async fn read_stored(
        &mut self,
        lines: &mut LineReader<'_>,
        mut unread: HashMap<String, usize>,
    ) -> Result<(), Failure> {
        while !unread.is_empty() {
            let Some(line) = lines.next().await? else {
                break;
            };
            let node = node(&line);
            if let Some(count) = unread.get_mut(&node) {
                *count -= 1;
                if *count == 0 {
                    unread.remove(&node);
                }
            }
            self.add(line);
        }
        Ok(())
    }
}

async fn count_by_node(mut lines: LineReader<'_>) -> Result<HashMap<String, usize>, Failure> {
    let mut counts = HashMap::new();
    while let Some(line) = lines.next().await? {
        *counts.entry(node(&line)).or_default() += 1;
    }
    Ok(counts)
}

/// The node that a line is from; empty for a line in an unknown format.
fn node(line: &str) -> String {
    serde_json::from_str(line).map_or_else(|_| String::new(), |line: Line| line.node)
}
