//! Lists the dead letters of one space. Keys do not include the space, so this relies on the node's index.

use std::sync::Arc;

use etcd_client::{GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse};
use protocol::Space;
use store::etcd::Member;

use super::dead::PAGE_LEN;
use super::keys::{DeadKey, Range};
use super::shared::{Shared, of_etcd};
use crate::backend::dead_usage::DeadCharge;
use crate::backend::{DlqEntry, Error};

/// How many keys are listed at once.
const KEYS_LEN: i64 = 1_000;
/// The maximum bytes per read, unless a single entry is larger.
const PAGE_BYTES: u64 = 4 << 20;

impl Shared {
    /// Lists the dead letters of a space. As with [`Shared::list_dlq`], a page contains all letters of its last position.
    pub(super) async fn list_dlq_of(
        &self,
        space: &Space,
        after: u64,
        max: usize,
    ) -> Result<Vec<DlqEntry>, Error> {
        self.wait_until_dlq_written().await?;
        let Range { from, end } = self.keys.dead_after(after);
        let mut from = from.into_bytes();
        let mut letters = Vec::new();
        loop {
            let options = GetOptions::new()
                .with_range(end.clone())
                .with_limit(KEYS_LEN)
                .with_keys_only();
            let page = self.get(from, options).await?;
            let candidates = self.candidates(space, page.kvs());
            for keys in pages(&candidates) {
                if is_full(&letters, max, keys[0].position) {
                    return Ok(letters);
                }
                for letter in self.read_letters(keys).await? {
                    if letter.delivery.space == *space && !is_full(&letters, max, letter.position) {
                        letters.push(letter);
                    }
                }
            }
            match page.kvs().last() {
                Some(last) if page.more() => from = [last.key(), b"\0"].concat(),
                _ => return Ok(letters),
            }
        }
    }

    /// Filters out the keys that are known to belong to other spaces.
    fn candidates(&self, space: &Space, records: &[KeyValue]) -> Vec<DeadKey> {
        let known = self.dead_index.lock();
        let keys = records
            .iter()
            .filter_map(|record| self.keys.dead_of(record.key()));
        keys.filter(|key| {
            known
                .get(key)
                .is_none_or(|letter| letter.as_ref().is_some_and(|letter| letter.space == *space))
        })
        .collect()
    }

    /// Reads letters, and adds them to the index.
    pub(super) async fn read_letters(&self, keys: &[DeadKey]) -> Result<Vec<DlqEntry>, Error> {
        let mut gets = Vec::new();
        for key in keys {
            gets.push(TxnOp::get(self.keys.dead(*key), None));
        }
        let request = Txn::new().and_then(gets);
        let read = async |member: Arc<Member>| member.kv().await?.txn(request.clone()).await;
        let response = self.members.read(read).await;
        let answers = response.map_err(of_etcd)?.op_responses();
        Ok(self.note_letters(keys, answers))
    }

    fn note_letters(&self, keys: &[DeadKey], answers: Vec<TxnOpResponse>) -> Vec<DlqEntry> {
        let mut letters = Vec::new();
        for (key, answer) in keys.iter().zip(answers) {
            let TxnOpResponse::Get(range) = answer else {
                continue;
            };
            // The entry was redriven or purged concurrently.
            let Some(record) = range.kvs().first() else {
                continue;
            };
            let letter = self.read_or_log(record).map(|stored| stored.letter);
            let charge = letter.as_ref().map(DeadCharge::of);
            self.dead_index.lock().insert(*key, charge);
            letters.extend(letter);
        }
        letters
    }
}

/// Whether an entry at this position belongs on the next page.
fn is_full(page: &[DlqEntry], max: usize, position: u64) -> bool {
    page.len() >= max && page.last().is_none_or(|last| last.position != position)
}

/// Splits keys into the pages whose letters are read at once.
pub(super) fn pages(mut keys: &[DeadKey]) -> Vec<&[DeadKey]> {
    let mut pages = Vec::new();
    while !keys.is_empty() {
        let mut bytes = 0;
        let fitting = keys.iter().take(PAGE_LEN).take_while(|key| {
            bytes += key.bytes;
            bytes <= PAGE_BYTES
        });
        let (page, rest) = keys.split_at(fitting.count().max(1));
        pages.push(page);
        keys = rest;
    }
    pages
}
