//! Drops dead letters that are too old or beyond the limits.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use etcd_client::{Txn, TxnOp};
use protocol::Space;
use store::etcd::Member;

use super::dead::PAGE_LEN;
use super::keys::DeadKey;
use super::shared::{Shared, of_etcd};
use super::transaction::OPS_MAX;
use crate::backend::Error;
use crate::backend::lease_table::micros;
use crate::backend::retention::{self, Class};

/// Caches the space of each dead letter, or `None` if it is unreadable. The space cannot be part of the key, because
/// earlier versions could then not delete the entry.
pub(super) type DeadSpaces = HashMap<DeadKey, Class<Option<Space>>>;

impl Shared {
    /// Drops expired dead letters. While a limit is exceeded, also drops the oldest entries of the space with the most.
    pub(super) async fn trim_dead(&self, dead: i64, spaces: &mut DeadSpaces) -> Result<(), Error> {
        if dead == 0 {
            return Ok(());
        }
        let all = self.all_dead().await?;
        let age_max = micros(self.options.dead_age_max)
            .saturating_add(crate::backend::clock::retention_lag());
        let oldest = self.clock.now().saturating_sub(age_max);
        let (old, young) = all.split_at(all.partition_point(|dead| dead.position < oldest));
        let dropped = [old, &self.excess(young, spaces).await?].concat();
        for dropped in dropped.chunks(OPS_MAX / 2) {
            self.drop_dead(dropped).await?;
        }
        if !dropped.is_empty() {
            self.meters.dropped.increment(dropped.len() as u64);
            tracing::warn!(
                dropped = dropped.len(),
                "the oldest dead letters were dropped: there are too many, or they are too old"
            );
        }
        Ok(())
    }

    /// Selects the letters that do not fit the limits. Reads no letter while all fit.
    async fn excess(
        &self,
        all: &[DeadKey],
        spaces: &mut DeadSpaces,
    ) -> Result<Vec<DeadKey>, Error> {
        let len_max = self.options.dead_len_max;
        let bytes_max = self.options.dead_bytes_max;
        if all.len() <= len_max && all.iter().map(|dead| dead.bytes).sum::<u64>() <= bytes_max {
            return Ok(Vec::new());
        }
        for dead in all {
            if !spaces.contains_key(dead) {
                self.read_spaces(*dead, spaces).await?;
            }
        }
        // A letter that is still unknown was redriven or purged meanwhile.
        let known = all.iter().filter_map(|dead| spaces.remove_entry(dead));
        let known: Vec<_> = known.collect();
        let letters = known.iter().map(|(dead, space)| (space, *dead, dead.bytes));
        let excess = retention::excess(letters, len_max, bytes_max);
        *spaces = known.into_iter().collect();
        Ok(excess)
    }

    /// Reads the spaces of a page of letters.
    async fn read_spaces(&self, first: DeadKey, spaces: &mut DeadSpaces) -> Result<(), Error> {
        let from = self.keys.dead(first).into_bytes();
        let end = self.keys.all_dead().end;
        let time = self.members.operation_timeout();
        let listed = self.members.list(&from, &end, PAGE_LEN, time).await;
        for record in &listed.map_err(of_etcd)?.records {
            let letter = self.read(record).map(|stored| stored.letter);
            let class =
                letter.map(|letter| Class::new(Some(letter.delivery.space), &letter.reason));
            let space = class.unwrap_or_default();
            spaces.extend(self.keys.dead_of(record.key()).map(|dead| (dead, space)));
        }
        Ok(())
    }

    /// All dead letters, oldest first.
    async fn all_dead(&self) -> Result<Vec<DeadKey>, Error> {
        let mut all = Vec::new();
        self.each_key(self.keys.all_dead(), |key| {
            all.extend(self.keys.dead_of(key));
            ControlFlow::Continue(())
        })
        .await?;
        Ok(all)
    }

    async fn drop_dead(&self, dead: &[DeadKey]) -> Result<(), Error> {
        let ends = dead.iter().flat_map(|dead| {
            let keys = [self.keys.dead(*dead), self.keys.dead_name(dead.id)];
            keys.map(|key| TxnOp::delete(key, None))
        });
        let request = Txn::new().and_then(ends.collect::<Vec<_>>());
        let end = async |member: Arc<Member>| member.kv().await?.txn(request.clone()).await;
        let ended = self.members.read(end).await;
        ended.map(|_| ()).map_err(of_etcd)
    }
}
