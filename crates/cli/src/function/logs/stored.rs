//! Reads stored lines into memory, and implements `--tail`.

use super::{LineReader, LogsArgs, OLDER_LINES, at_ms};
use crate::api::Api;
use crate::failure::Failure;
use crate::options::Options;

/// The API's limit on the lines of one response.
const PAGE_LEN_MAX: usize = 10_000;

/// Stored lines, oldest first.
#[derive(Default)]
pub(super) struct StoredLines {
    pub(super) lines: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl StoredLines {
    /// Reads a response to its end.
    pub(super) async fn read(mut reader: LineReader<'_>) -> Result<Self, Failure> {
        let mut lines = Vec::new();
        while let Some(line) = reader.next().await? {
            lines.push(line);
        }
        lines.sort_by_cached_key(|line| at_ms(line));
        Ok(Self {
            lines,
            warnings: reader.warnings,
        })
    }

    /// Requests the last `len` lines, in several pages if one cannot hold them. It requests at least one line, whose time
    /// tells a follower where to begin.
    pub(super) async fn tail(
        api: &Api,
        options: &Options,
        mut args: LogsArgs,
        len: usize,
    ) -> Result<Self, Failure> {
        let mut all = Self::default();
        loop {
            let limit = (len - all.lines.len()).clamp(1, PAGE_LEN_MAX);
            let mut reader =
                LineReader::open(api, options, &args, &args.query(Some(limit))).await?;
            let cursor = reader.cursor.take();
            // The next page has the older lines, or the user did not ask for them.
            reader
                .warnings
                .retain(|warning| !warning.starts_with(OLDER_LINES));
            let page = Self::read(reader).await?;
            all.lines.splice(..0, page.lines);
            all.warnings.extend(page.warnings);
            if cursor.is_none() || all.lines.len() >= len {
                return Ok(all);
            }
            args.cursor = cursor;
        }
    }
}
