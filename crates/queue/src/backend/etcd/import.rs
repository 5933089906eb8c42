//! Imports an embedded queue into etcd. The deliveries are assigned to an owner without a session, so the first queue
//! to open takes them over as after a graceful shutdown.

use std::sync::Arc;

use config::settings::EtcdSettings;
use etcd_client::Txn;
use protocol::NodeId;
use store::etcd::{Member, Members};

use super::BATCH_BYTES_MAX;
use super::cluster_view::Owner;
use super::held::TransactionRoom;
use super::keys::{DeadKey, Keys, SessionId};
use super::shared::why;
use super::transaction::Op;
use crate::backend::transfer::{Error, Export};

/// The owner of imported deliveries. A fixed ID makes the import idempotent.
const OWNER: SessionId = SessionId(0);

/// Checks that etcd accepts each record of an export.
///
/// # Errors
/// [`Error::TooLarge`].
pub fn check_import(export: &Export) -> Result<(), Error> {
    export.check_sizes(BATCH_BYTES_MAX)
}

/// Writes an export of `node` to the queue of a cluster. Until a queue of that cluster opens, a repetition adds no duplicates.
///
/// # Errors
/// [`Error::TooLarge`]: nothing was written. [`Error::Unavailable`]: a part may have been written.
pub async fn import(
    members: &Members,
    settings: &EtcdSettings,
    cluster_id: &str,
    node: &NodeId,
    export: &Export,
) -> Result<(), Error> {
    check_import(export)?;
    let keys = Keys::new(settings, cluster_id);
    let mut writer = Writer {
        members,
        ops: Vec::new(),
        room: TransactionRoom::new(),
    };
    for (number, delivery) in (1..).zip(&export.waiting) {
        let batch = Op::Put(keys.batch(OWNER, number), delivery.record.to_vec());
        writer.add(vec![batch]).await?;
    }
    for letter in &export.dead {
        let id = letter.delivery.id;
        let key = keys.dead(DeadKey {
            position: letter.position,
            id,
            bytes: letter.bytes,
        });
        let name = Op::Put(keys.dead_name(id), key.clone().into_bytes());
        let dead = Op::Put(key, letter.delivery.record.to_vec());
        writer.add(vec![dead, name]).await?;
    }
    let owner = Owner {
        node: node.clone(),
        has_left: true,
        is_handed: false,
        stores_starts: true,
    };
    // Write the owner last, because a queue removes owners without deliveries.
    let owner = Op::Put(keys.owner(OWNER), owner.write());
    writer.add(vec![owner]).await?;
    writer.flush().await
}

/// Collects operations into transactions within etcd's limits.
struct Writer<'a> {
    members: &'a Members,
    ops: Vec<Op>,
    room: TransactionRoom,
}

impl Writer<'_> {
    /// Adds operations that belong into one transaction.
    async fn add(&mut self, ops: Vec<Op>) -> Result<(), Error> {
        if !self.room.take(&ops) {
            self.flush().await?;
            self.room.take(&ops);
        }
        self.ops.extend(ops);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        // None of these operations uses a lease.
        let ops: Vec<_> = self.ops.drain(..).map(|op| op.request(0)).collect();
        self.room = TransactionRoom::new();
        let request = Txn::new().and_then(ops);
        let write = async |member: Arc<Member>| member.kv().await?.txn(request.clone()).await;
        let written = self.members.read(write).await;
        written
            .map(|_| ())
            .map_err(|error| Error::Unavailable(why(error)))
    }
}
