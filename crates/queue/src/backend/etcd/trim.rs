//! Deletes dead letters after their retention period.

use std::ops::ControlFlow;
use std::sync::Arc;

use etcd_client::{Txn, TxnOp};
use store::etcd::Member;

use super::keys::DeadKey;
use super::shared::{Shared, of_etcd};
use super::transaction::OPS_MAX;
use crate::backend::Error;
use crate::backend::clock::retention_lag;
use crate::backend::lease_table::micros;

impl Shared {
    /// Deletes the expired ones among `dead` dead letters.
    pub(super) async fn trim_dead(&self, dead: i64) -> Result<(), Error> {
        if dead == 0 {
            return Ok(());
        }
        let age_max = micros(self.options.dead_age_max).saturating_add(retention_lag());
        let expired_until = self.clock.now().saturating_sub(age_max);
        let mut expired = Vec::new();
        self.each_key(self.keys.dead_until(expired_until), |key| {
            expired.extend(self.keys.dead_of(key));
            ControlFlow::Continue(())
        })
        .await?;
        for expired in expired.chunks(OPS_MAX / 2) {
            self.drop_dead(expired).await?;
        }
        if !expired.is_empty() {
            self.meters.dropped.increment(expired.len() as u64);
            tracing::warn!(
                dropped = expired.len(),
                "dead letters expired (queue.dead_age_max)"
            );
        }
        Ok(())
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
