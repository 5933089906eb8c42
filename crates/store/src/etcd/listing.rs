//! Lists a key range in pages, adapting the page length to the response size limit and the timeout.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{GetOptions, GetResponse, KeyValue, ResponseHeader};

use super::fault::{is_answer_too_large, is_revision_gone};
use super::{ANSWER_BYTES_MAX, Member, Members, refused};
use crate::Error;

/// Length of the first page. With the largest records that etcd accepts by default, this is 12 MiB.
const FIRST_LEN: usize = 8;
/// Maximum number of records per page.
const LEN_MAX: usize = 1_000;
/// The factor by which a page may be longer than the one before.
const GROWTH: usize = 8;
/// The target size of a page, in bytes.
const PAGE_BYTES: usize = 4 << 20;
/// Maximum attempts for a listing, whose revision may be compacted between pages.
const TRIES_MAX: usize = 5;

/// Records of a range, in the order of their keys, as they were at one revision.
#[derive(Debug, Default)]
pub struct RangeListing {
    /// The records.
    pub records: Vec<KeyValue>,
    /// The header of the first response; `None` if no page was requested.
    pub header: Option<ResponseHeader>,
    /// The key at which the omitted records begin, if there are any.
    pub next: Option<Vec<u8>>,
}

/// The result of a request for a page.
enum PageResponse {
    Page(GetResponse),
    TooLarge,
    RevisionGone,
}

impl Members {
    /// Lists at most `max` records in the key range `from..end`. `time` is the timeout of each page.
    ///
    /// # Errors
    /// Fails if etcd does not respond in time.
    pub async fn list(
        &self,
        from: &[u8],
        end: &[u8],
        max: usize,
        time: Duration,
    ) -> Result<RangeListing, Error> {
        for _ in 0..TRIES_MAX {
            if let Some(listed) = self.try_list(from, end, max, time).await? {
                return Ok(listed);
            }
        }
        Err(refused(format!(
            "etcd compacted its history {TRIES_MAX} times while records were listed"
        )))
    }

    /// `None` when the revision was compacted meanwhile.
    async fn try_list(
        &self,
        from: &[u8],
        end: &[u8],
        max: usize,
        time: Duration,
    ) -> Result<Option<RangeListing>, Error> {
        let mut listed = RangeListing {
            next: Some(from.to_vec()),
            ..RangeListing::default()
        };
        let mut len = FIRST_LEN;
        while listed.records.len() < max
            && let Some(from) = &listed.next
        {
            let limit = len.min(max - listed.records.len());
            let revision = listed.header.as_ref().map_or(0, ResponseHeader::revision);
            let options = GetOptions::new()
                .with_range(end)
                .with_revision(revision)
                .with_limit(i64::try_from(limit).unwrap_or(i64::MAX));
            match self.page(from, options, time).await {
                Ok(PageResponse::Page(page)) => len = listed.add(page),
                Ok(PageResponse::RevisionGone) => return Ok(None),
                Ok(PageResponse::TooLarge) if limit > 1 => len = (limit / GROWTH).max(1),
                Ok(PageResponse::TooLarge) => {
                    let from = String::from_utf8_lossy(from);
                    return Err(refused(format!(
                        "the record at {from} or after it has more than {ANSWER_BYTES_MAX} bytes"
                    )));
                }
                // etcd returned earlier pages, so this one may have been too long for the timeout.
                Err(_) if limit > 1 && !listed.records.is_empty() => {
                    len = (limit / GROWTH).max(1);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Some(listed))
    }

    async fn page(
        &self,
        from: &[u8],
        options: GetOptions,
        time: Duration,
    ) -> Result<PageResponse, Error> {
        let get = async |member: Arc<Member>| {
            let mut client = member.kv().await?;
            match client.get(from, Some(options.clone())).await {
                Ok(page) => Ok(PageResponse::Page(page)),
                Err(error) if is_answer_too_large(&error) => Ok(PageResponse::TooLarge),
                Err(error) if is_revision_gone(&error) => Ok(PageResponse::RevisionGone),
                Err(error) => Err(error),
            }
        };
        self.read_within(time, get).await
    }
}

impl RangeListing {
    /// Adds a page, and returns how many records the next one should have.
    fn add(&mut self, mut page: GetResponse) -> usize {
        let more = page.more();
        let records = page.take_kvs();
        let size = |record: &KeyValue| record.key().len() + record.value().len();
        let len = next_len(records.len(), records.iter().map(size).sum());
        let last = records.last().filter(|_| more);
        self.next = last.map(|last| [last.key(), b"\0"].concat());
        self.records.extend(records);
        if self.header.is_none() {
            self.header = page.header().cloned();
        }
        len
    }
}

/// How many records the next page should have, after one of `len` records with `bytes` bytes in total.
fn next_len(len: usize, bytes: usize) -> usize {
    let fitting = PAGE_BYTES / (bytes / len.max(1)).max(1);
    fitting.clamp(1, (len * GROWTH).clamp(1, LEN_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_length_adapts_to_record_size() {
        for (len, bytes, expected) in [
            (8, 800, 64),
            (64, 6_400, 512),
            (512, 51_200, 1_000),
            (8, 8 << 20, 4),
            (8, 12 << 20, 2),
            (1, 48 << 20, 1),
            (0, 0, 1),
        ] {
            assert_eq!(
                next_len(len, bytes),
                expected,
                "{len} records, {bytes} bytes"
            );
        }
    }
}
