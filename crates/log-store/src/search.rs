//! Searches each series from its newest batch backwards, until older batches cannot affect the result.

use std::collections::BTreeMap;

use protocol::redaction::redact_text;
use protocol::{FunctionId, Space, Version};
use redb::{Database, ReadableDatabase, ReadableTable};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::file::{BATCH_SPAN_MS_MAX, BATCHES, SIZES, read_sizes};
use crate::position::Position;
use crate::record::{Call, FunctionKey, Kind, Line};
use crate::store::Shared;

mod oldest;

/// The size limit of one result. JSON encoding grows it at most sixfold, which peers still accept.
const RESULT_BYTES_MAX: usize = 4 << 20;
/// The size charged per record on top of its text, and per invocation ID.
const RECORD_BYTES: usize = 64;

/// Selects records. A node rejects filter fields that its version does not know.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Filter {
    /// The space.
    pub space: Space,
    /// One function, or `None` for the whole space.
    pub function: Option<FunctionId>,
    /// The earliest time, in milliseconds since 1970.
    pub since_ms: u64,
    /// The latest time.
    pub until_ms: u64,
    /// A part of a line, or of a call's path, error or id. The case of ASCII letters is ignored.
    pub text: Option<String>,
    /// Whether `text` is matched only against what a viewer may see. The records themselves are not redacted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub matches_redacted: bool,
    /// Only the lines of this invocation.
    pub invocation: Option<String>,
    /// Only calls with this outcome.
    pub status: Option<StatusFilter>,
    /// Only calls of this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// Only records before this one, which ended the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Position>,
    /// Only calls that took longer than this many microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slower_than_us: Option<u64>,
    /// The maximum number of records.
    pub limit: usize,
}

/// How a call ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatusFilter {
    /// The call failed with an error or a status of 500 or above, or its caller left.
    Failed,
    /// The call returned this status.
    Is(u16),
}

/// The result of a search.
#[derive(Debug, Serialize, Deserialize)]
pub struct SearchResults<T> {
    /// The newest records that pass the filter, oldest first.
    pub records: Vec<T>,
    /// The position of each record. Empty from a node of version 0.2, and in a search for the oldest lines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub positions: Vec<Position>,
    /// Whether older records also match.
    pub is_truncated: bool,
    /// Whether records of any age may be missing: the time ran out, or the disk fails.
    pub is_partial: bool,
    /// The number of records that were never stored, in the period that was read.
    pub dropped: u64,
}

/// A line of output, as the API shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FoundLine {
    /// When the line was read, in milliseconds since 1970.
    pub at_ms: u64,
    /// The node's name.
    pub node: String,
    /// The output stream, such as `stdout`.
    pub stream: String,
    /// The instance that wrote it.
    pub instance: String,
    /// The invocations that ran on the instance then.
    pub invocations: Vec<String>,
    /// The text.
    pub text: String,
    /// The function.
    pub function_id: String,
}

/// A finished call.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FoundCall {
    /// The invocation ID, which can be used to find the call's logs.
    pub invocation_id: String,
    /// The function.
    pub function_id: String,
    /// The published version that was called.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The release of the function's application.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// `http`, `invoke`, `execution`, `event`, `schedule` or `sqs`.
    pub trigger: String,
    /// The event's type, if the trigger is `event`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_type: Option<String>,
    /// The method of an HTTP request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// The request path without the query, truncated if it is long.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The function's response status, or 499 if the caller disconnected first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The code and message of its error. The middle of a long message is omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// When the call started, in milliseconds since 1970.
    pub started_at_ms: u64,
    /// Microseconds until the response, or until the headers of a streamed response.
    pub duration_us: u64,
    /// The part of the duration that was neither starting nor running, which is mostly the wait for a free slot. The
    /// three parts are absent if they are unknown, for example because the caller disconnected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waited_us: Option<u64>,
    /// The part of the duration in which a new instance started for the call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_us: Option<u64>,
    /// The part of the duration in which the function ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_us: Option<u64>,
    /// The node where it ran or failed.
    pub node: String,
}

/// One search of the open file.
pub(crate) struct Search<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) database: &'a Database,
    pub(crate) deadline: Instant,
}

/// A batch in the file.
struct Stored<'a> {
    function: &'a str,
    last_ms: u64,
    number: u64,
    release: Option<u64>,
    dropped: u64,
    records: &'a [u8],
}

/// The newest records so far, each with its size.
struct Newest<'a, T> {
    filter: &'a Filter,
    since_ms: u64,
    until_ms: u64,
    records: BTreeMap<Position, (T, usize)>,
    bytes: usize,
    /// The newest record that did not fit.
    cut_at: Option<Position>,
    dropped: u64,
    has_unreadable: bool,
}

/// An ASCII case-insensitive substring matcher.
struct TextMatcher {
    wanted: Option<String>,
    matches_redacted: bool,
    lowercase: String,
}

impl Filter {
    /// Selects the newest records of a space.
    pub fn new(space: Space, limit: usize) -> Self {
        Self {
            space,
            function: None,
            since_ms: 0,
            until_ms: u64::MAX,
            text: None,
            matches_redacted: false,
            invocation: None,
            status: None,
            version: None,
            slower_than_us: None,
            before: None,
            limit,
        }
    }

    fn names(&self) -> (&str, Option<&str>) {
        let function = self.function.as_ref().map(FunctionId::as_str);
        (self.space.as_str(), function)
    }
}

impl Search<'_> {
    pub(crate) fn lines(
        &self,
        filter: &Filter,
        only_earlier: bool,
    ) -> Result<SearchResults<FoundLine>, redb::Error> {
        let mut newest = Newest::new(filter, self.shared);
        let mut matcher = TextMatcher::new(filter);
        let invocation = filter.invocation.as_deref();
        let period = (newest.since_ms, newest.until_ms);
        let is_whole = self.scan(filter.names(), &[Kind::Lines], period, |batch| {
            if only_earlier && batch.number >= self.shared.first_number {
                return true;
            }
            let Some(lines) = newest.decode::<Line<'_>>(batch) else {
                return false;
            };
            for (index, line) in lines.iter().enumerate().rev() {
                let position = batch.position(line.at_ms, index);
                if newest.wants(position)
                    && invocation.is_none_or(|id| line.invocations.contains(&id))
                    && matcher.is_in(line.text)
                {
                    let bytes = line.text.len() + line.invocations.len() * RECORD_BYTES;
                    newest.insert(position, self.found_line(batch, line), bytes);
                }
            }
            true
        })?;
        Ok(newest.finish(is_whole))
    }

    pub(crate) fn calls(&self, filter: &Filter) -> Result<SearchResults<FoundCall>, redb::Error> {
        let mut newest = Newest::new(filter, self.shared);
        let mut matcher = TextMatcher::new(filter);
        let kinds: &[Kind] = match filter.status {
            Some(StatusFilter::Failed | StatusFilter::Is(500..)) => &[Kind::FailedCalls],
            _ => &[Kind::Calls, Kind::FailedCalls],
        };
        let status = match filter.status {
            Some(StatusFilter::Is(status)) => Some(status),
            _ => None,
        };
        let period = (newest.since_ms, newest.until_ms);
        let is_whole = self.scan(filter.names(), kinds, period, |batch| {
            let Some(calls) = newest.decode::<Call<'_>>(batch) else {
                return false;
            };
            for (index, call) in calls.iter().enumerate().rev() {
                let position = batch.position(call.started_at_ms, index);
                let texts = [call.path, call.error, Some(call.invocation)];
                if newest.wants(position)
                    && (status.is_none() || call.status == status)
                    && (filter.version.is_none() || call.version == filter.version)
                    && filter.slower_than_us.is_none_or(|us| call.duration_us > us)
                    && texts.into_iter().flatten().any(|text| matcher.is_in(text))
                {
                    let bytes = texts.into_iter().flatten().map(str::len).sum();
                    newest.insert(position, self.found_call(batch, call), bytes);
                }
            }
            true
        })?;
        Ok(newest.finish(is_whole))
    }

    /// Passes each record of counts to `add`. Returns false if the time ran out.
    pub(crate) fn counts<T: DeserializeOwned>(
        &self,
        names: (&str, Option<&str>),
        since_ms: u64,
        mut add: impl FnMut(u64, T),
    ) -> Result<bool, redb::Error> {
        self.scan(names, &[Kind::Counts], (since_ms, u64::MAX), |batch| {
            for (at_ms, counts) in batch.counts() {
                if at_ms >= since_ms {
                    add(at_ms, counts);
                }
            }
            true
        })
    }

    /// Passes the counts of earlier processes to `add`, for all functions and the node. Returns false if the time ran out.
    pub(crate) fn earlier_counts<T: DeserializeOwned>(
        &self,
        kind: Kind,
        since_ms: u64,
        mut add: impl FnMut(Option<FunctionKey>, u64, T),
    ) -> Result<bool, redb::Error> {
        let mut is_whole = true;
        let all = read_sizes(self.database)?.into_keys();
        for (space, id, _) in all.filter(|series| series.2 == kind as u8) {
            let key: Option<FunctionKey> = space.parse().ok().zip(id.parse().ok());
            let names = (space.as_str(), Some(id.as_str()));
            is_whole &= self.scan(names, &[kind], (since_ms, u64::MAX), |batch| {
                if batch.number != self.shared.first_number {
                    for (at_ms, counts) in batch.counts() {
                        add(key.clone(), at_ms, counts);
                    }
                }
                true
            })?;
        }
        Ok(is_whole)
    }

    /// Visits the batches that may have records of a period. When `visit` returns false, the older ones of that series are
    /// skipped. Returns false if the time ran out.
    fn scan(
        &self,
        (space, function): (&str, Option<&str>),
        kinds: &[Kind],
        (since_ms, until_ms): (u64, u64),
        mut visit: impl FnMut(&Stored<'_>) -> bool,
    ) -> Result<bool, redb::Error> {
        if since_ms > until_ms {
            return Ok(true);
        }
        let transaction = self.database.begin_read()?;
        let sizes = transaction.open_table(SIZES)?;
        let batches = transaction.open_table(BATCHES)?;
        let latest_ms = until_ms.saturating_add(BATCH_SPAN_MS_MAX);
        for row in sizes.range((space, function.unwrap_or(""), 0_u8)..)? {
            let (series, _) = row?;
            let (owner, id, kind) = series.value();
            if owner != space || function.is_some_and(|function| function != id) {
                break;
            }
            if !kinds.iter().any(|wanted| *wanted as u8 == kind) || !self.shared.exists(space, id) {
                continue;
            }
            let range = (space, id, kind, since_ms, 0_u64)..=(space, id, kind, latest_ms, u64::MAX);
            for row in batches.range(range)?.rev() {
                if Instant::now() >= self.deadline {
                    return Ok(false);
                }
                let (key, value) = row?;
                let (_, _, _, last_ms, number) = key.value();
                let (release, dropped, records) = value.value();
                let batch = Stored {
                    function: id,
                    last_ms,
                    number,
                    release: (release > 0).then_some(release),
                    dropped,
                    records,
                };
                if !visit(&batch) {
                    break;
                }
            }
        }
        Ok(true)
    }

    fn found_line(&self, batch: &Stored<'_>, line: &Line<'_>) -> FoundLine {
        FoundLine {
            at_ms: line.at_ms,
            node: self.shared.args.node.clone(),
            stream: line.stream.to_owned(),
            instance: line.instance.to_owned(),
            invocations: line.invocations.iter().map(|id| (*id).to_owned()).collect(),
            text: line.text.to_owned(),
            function_id: batch.function.to_owned(),
        }
    }

    fn found_call(&self, batch: &Stored<'_>, call: &Call<'_>) -> FoundCall {
        let is_event = call.trigger == "event";
        let [waited_us, start_us, run_us] = call.phases_us().map_or([None; 3], |us| us.map(Some));
        FoundCall {
            invocation_id: call.invocation.to_owned(),
            function_id: batch.function.to_owned(),
            version: call.version,
            release: batch.release,
            trigger: call.trigger.to_owned(),
            method: call.method.map(str::to_owned),
            path: call.path.filter(|_| !is_event).map(str::to_owned),
            event_type: call.path.filter(|_| is_event).map(str::to_owned),
            status: call.status,
            error: call.error.map(str::to_owned),
            started_at_ms: call.started_at_ms,
            duration_us: call.duration_us,
            waited_us,
            start_us,
            run_us,
            node: match call.node {
                "" => self.shared.args.node.clone(),
                node => node.to_owned(),
            },
        }
    }
}

impl Stored<'_> {
    fn position(&self, at_ms: u64, index: usize) -> Position {
        Position {
            at_ms,
            batch: self.number,
            index,
        }
    }

    fn counts<T: DeserializeOwned>(&self) -> Vec<(u64, T)> {
        rmp_serde::from_slice(self.records).unwrap_or_default()
    }
}

impl<'a, T> Newest<'a, T> {
    fn new(filter: &'a Filter, shared: &Shared) -> Self {
        let cursor_ms = filter.before.map_or(u64::MAX, |before| before.at_ms);
        Self {
            filter,
            since_ms: filter.since_ms.max(shared.expired_ms()),
            until_ms: filter.until_ms.min(cursor_ms),
            records: BTreeMap::new(),
            bytes: 0,
            cut_at: None,
            dropped: 0,
            has_unreadable: false,
        }
    }

    /// The records of a batch; `None` if it is too old for the result.
    fn decode<'b, R: Deserialize<'b>>(&mut self, batch: &Stored<'b>) -> Option<Vec<R>> {
        if self.cut_at.is_some_and(|cut| batch.last_ms < cut.at_ms) {
            return None;
        }
        if batch.last_ms <= self.until_ms {
            self.dropped += batch.dropped;
        }
        let records = rmp_serde::from_slice::<Vec<R>>(batch.records);
        self.has_unreadable |= records.is_err();
        Some(records.unwrap_or_default())
    }

    fn wants(&self, position: Position) -> bool {
        (self.since_ms..=self.until_ms).contains(&position.at_ms)
            && self.filter.before.is_none_or(|before| position < before)
            && self.cut_at.is_none_or(|cut| position > cut)
    }

    fn insert(&mut self, position: Position, record: T, bytes: usize) {
        self.bytes += bytes + RECORD_BYTES;
        self.records
            .insert(position, (record, bytes + RECORD_BYTES));
        // One record always stays, so that a reader makes progress.
        while self.records.len() > 1
            && (self.records.len() > self.filter.limit || self.bytes > RESULT_BYTES_MAX)
            && let Some((oldest, (_, bytes))) = self.records.pop_first()
        {
            self.bytes -= bytes;
            self.cut_at = Some(oldest);
        }
    }

    fn finish(self, is_whole: bool) -> SearchResults<T> {
        let positions = self.records.keys().copied().collect();
        let records = self.records.into_values().map(|(record, _)| record);
        SearchResults {
            records: records.collect(),
            positions,
            is_truncated: self.cut_at.is_some(),
            is_partial: !is_whole || self.has_unreadable,
            dropped: self.dropped,
        }
    }
}

impl TextMatcher {
    fn new(filter: &Filter) -> Self {
        Self {
            wanted: filter.text.as_deref().map(str::to_ascii_lowercase),
            matches_redacted: filter.matches_redacted,
            lowercase: String::new(),
        }
    }

    fn is_in(&mut self, text: &str) -> bool {
        let Some(wanted) = &self.wanted else {
            return true;
        };
        if self.matches_redacted {
            redact_text(text).as_ref().clone_into(&mut self.lowercase);
        } else {
            text.clone_into(&mut self.lowercase);
        }
        self.lowercase.make_ascii_lowercase();
        self.lowercase.contains(wanted.as_str())
    }
}
