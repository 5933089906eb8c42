//! Reads the lines of one function forwards in time, for clients that page from the beginning.

use std::collections::BTreeMap;

use redb::{ReadableDatabase, ReadableTable};
use tokio::time::Instant;

use super::{
    Filter, FoundLine, RECORD_BYTES, RESULT_BYTES_MAX, Search, SearchResults, Stored, TextMatcher,
};
use crate::file::{BATCH_SPAN_MS_MAX, BATCHES};
use crate::position::Position;
use crate::record::{Kind, Line};

impl Search<'_> {
    /// The oldest matching lines of the filter's function. `is_truncated` is set if newer lines also match.
    pub(crate) fn oldest_lines(
        &self,
        filter: &Filter,
    ) -> Result<SearchResults<FoundLine>, redb::Error> {
        let mut found = SearchResults {
            records: Vec::new(),
            positions: Vec::new(),
            is_truncated: false,
            is_partial: false,
            dropped: 0,
        };
        let (space, function) = filter.names();
        let period = filter.since_ms.max(self.shared.expired_ms())..=filter.until_ms;
        let Some(id) = function.filter(|id| !period.is_empty() && self.shared.exists(space, id))
        else {
            return Ok(found);
        };
        let transaction = self.database.begin_read()?;
        let batches = transaction.open_table(BATCHES)?;
        let mut matcher = TextMatcher::new(filter);
        let invocation = filter.invocation.as_deref();
        let mut oldest: BTreeMap<Position, (FoundLine, usize)> = BTreeMap::new();
        let mut bytes = 0;
        // The oldest line that did not fit.
        let mut cut_at: Option<Position> = None;
        let kind = Kind::Lines as u8;
        let range =
            (space, id, kind, *period.start(), 0_u64)..=(space, id, kind, u64::MAX, u64::MAX);
        for row in batches.range(range)? {
            let (key, value) = row?;
            let (_, _, _, last_ms, number) = key.value();
            let end_ms = cut_at.map_or(filter.until_ms, |cut| cut.at_ms);
            if last_ms.saturating_sub(BATCH_SPAN_MS_MAX) > end_ms {
                break;
            }
            if Instant::now() >= self.deadline {
                found.is_partial = true;
                break;
            }
            let (_, dropped, records) = value.value();
            let batch = Stored {
                function: id,
                last_ms,
                number,
                release: None,
                dropped,
                records,
            };
            if last_ms <= end_ms {
                found.dropped += dropped;
            }
            let Ok(lines) = rmp_serde::from_slice::<Vec<Line<'_>>>(records) else {
                found.is_partial = true;
                continue;
            };
            for (index, line) in lines.iter().enumerate() {
                let position = batch.position(line.at_ms, index);
                let is_wanted = period.contains(&line.at_ms)
                    && cut_at.is_none_or(|cut| position < cut)
                    && invocation.is_none_or(|wanted| line.invocations.contains(&wanted))
                    && matcher.is_in(line.text);
                if !is_wanted {
                    continue;
                }
                let size = line.text.len() + (line.invocations.len() + 1) * RECORD_BYTES;
                oldest.insert(position, (self.found_line(&batch, line), size));
                bytes += size;
                // One line always stays, so that a reader makes progress.
                while oldest.len() > 1
                    && (oldest.len() > filter.limit || bytes > RESULT_BYTES_MAX)
                    && let Some((newest, (_, size))) = oldest.pop_last()
                {
                    bytes -= size;
                    cut_at = Some(newest);
                }
            }
        }
        found.records = oldest.into_values().map(|(line, _)| line).collect();
        found.is_truncated = cut_at.is_some();
        Ok(found)
    }
}
