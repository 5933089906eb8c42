//! Turns lines into a page of log events.

use std::collections::HashMap;

use gateway_core::Error;
use monitor::OldestLines;
use serde_json::{Value, json};

use crate::name::invalid;

/// A page ends once its messages have this size.
const PAGE_BYTES: usize = 4 << 20;
/// The maximum number of lines within one millisecond that pagination can reach.
const SKIP_MAX: usize = 100_000;

/// Where a page begins: after `skip` lines of this millisecond.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cursor {
    pub(super) at_ms: u64,
    pub(super) skip: usize,
}

impl Cursor {
    pub(super) fn at(at_ms: u64) -> Self {
        Self { at_ms, skip: 0 }
    }

    pub(super) fn parse(token: &str) -> Result<Self, Error> {
        let cursor = token.split_once('-').and_then(|(at_ms, skip)| {
            Some(Self {
                at_ms: at_ms.parse().ok()?,
                skip: skip.parse().ok()?,
            })
        });
        let cursor = cursor.filter(|cursor| cursor.skip <= SKIP_MAX);
        cursor.ok_or_else(|| invalid("nextToken", token, "the nextToken of the previous page"))
    }
}

/// Builds a page from the lines since the cursor's millisecond. `is_wanted` receives each line's stream name and text.
pub(super) fn page(
    found: &OldestLines,
    from: Cursor,
    is_wanted: impl Fn(&str, &str) -> bool,
) -> Value {
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut has_more = found.is_truncated;
    let mut next = Cursor::at(from.at_ms);
    // Numbers the equal lines of a millisecond, so that their ids differ, and depend on neither the page nor the pattern.
    let mut repeats: HashMap<String, usize> = HashMap::new();
    for line in &found.lines {
        if bytes >= PAGE_BYTES {
            has_more = true;
            break;
        }
        if line.at_ms != next.at_ms {
            next = Cursor::at(line.at_ms);
            repeats.clear();
        }
        next.skip += 1;
        let stream = format!("{}/{}", line.node, line.instance);
        let checksum = crc32fast::hash(line.text.as_bytes());
        let id = format!("{}/{stream}/{checksum:08x}", line.at_ms);
        let repeat = repeats.entry(id.clone()).or_default();
        *repeat += 1;
        let is_new = next.at_ms != from.at_ms || next.skip > from.skip;
        if is_new && is_wanted(&stream, &line.text) {
            bytes += line.text.len();
            events.push(json!({
                "eventId": format!("{id}/{repeat}"),
                "logStreamName": stream,
                "timestamp": line.at_ms,
                "ingestionTime": line.at_ms,
                "message": format!("{}\n", line.text),
            }));
        }
    }
    // One millisecond may have more lines than a node returns at once. Skip the rest, or pagination would never
    // advance.
    if (next.at_ms == from.at_ms && next.skip <= from.skip) || next.skip > SKIP_MAX {
        next = Cursor::at(next.at_ms.saturating_add(1));
    }
    let mut page = json!({"searchedLogStreams": []});
    page["events"] = Value::Array(events);
    if has_more {
        page["nextToken"] = Value::String(format!("{}-{}", next.at_ms, next.skip));
    }
    page
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use monitor::FoundLine;

    use super::*;

    const LINES: [(u64, &str); 6] = [(1, "a"), (2, "b"), (2, "c"), (2, "b"), (2, "b"), (3, "d")];

    /// Reads all pages from a node that returns at most `node_max` lines at once.
    fn read_all(since_ms: u64, limit: usize, node_max: usize, unwanted: &str) -> Vec<Value> {
        let mut cursor = Cursor::at(since_ms);
        let mut events = Vec::new();
        for _ in 0..20 {
            let later = LINES.iter().filter(|(at_ms, _)| *at_ms >= cursor.at_ms);
            let mut lines: Vec<_> = later
                .map(|(at_ms, text)| FoundLine {
                    at_ms: *at_ms,
                    node: "n1".to_owned(),
                    stream: "stdout".to_owned(),
                    instance: "i1".to_owned(),
                    invocations: Vec::new(),
                    text: (*text).to_owned(),
                    function_id: "f".to_owned(),
                })
                .collect();
            let len = node_max.min(cursor.skip + limit);
            let is_truncated = lines.len() > len;
            lines.truncate(len);
            let found = OldestLines {
                lines,
                is_truncated,
            };
            let answer = page(&found, cursor, |_, text| text != unwanted);
            events.extend_from_slice(answer["events"].as_array().unwrap());
            let Some(token) = answer["nextToken"].as_str() else {
                return events;
            };
            cursor = Cursor::parse(token).unwrap();
        }
        panic!("the pages do not end");
    }

    fn text(events: &[Value]) -> String {
        let messages = events
            .iter()
            .map(|event| event["message"].as_str().unwrap());
        messages.map(str::trim_end).collect()
    }

    #[test]
    fn pages_have_each_line_once_with_a_stable_id() {
        let all = read_all(0, 100, 100, "");
        assert_eq!(text(&all), "abcbbd");
        let ids: BTreeSet<_> = all.iter().map(|event| event["eventId"].as_str()).collect();
        assert_eq!(ids.len(), all.len());
        for limit in 1..=4 {
            assert_eq!(read_all(0, limit, 100, ""), all, "{limit}");
        }
        assert_eq!(read_all(2, 2, 100, ""), all[1..]);
        assert_eq!(read_all(2, 1, 100, "c")[1..], all[3..]);
    }

    #[test]
    fn pages_go_on_after_a_millisecond_that_is_too_large() {
        assert_eq!(text(&read_all(0, 100, 2, "")), "abcd");
    }
}
