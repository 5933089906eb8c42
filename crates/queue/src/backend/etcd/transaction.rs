//! Applies a node's changes to etcd as a sequence of exactly-once transactions.
//!
//! Each transaction writes the session key, and requires the version that the previous one left. This fences off late
//! transactions and nodes that have lost their session. The key's value includes the number of the last transaction, so
//! a node can recover the result after a lost response.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{
    Compare, CompareOp, DeleteOptions, PutOptions, Txn, TxnOp, TxnOpResponse, TxnResponse,
};
use protocol::{Effect, Generation, NodeId};
use serde::{Deserialize, Serialize};
use store::etcd::{FaultKind, Member, Members};

use super::keys::{Keys, Range, SessionId};
use super::shared::why;

/// The operations of one transaction, besides those of the session: etcd accepts 128 by default.
pub(super) const OPS_MAX: usize = store::ETCD_OPERATIONS_MAX - 2;
/// The bytes that one transaction writes, approximately: etcd accepts 1.5 MiB by default.
pub(super) const BYTES_MAX: usize = 1 << 20;

/// The right of a node to hold deliveries.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) lease: i64,
    /// The session expires after this time unless it is renewed.
    pub(super) ttl: Duration,
    /// The number of committed transactions.
    version: i64,
    /// Whether an earlier attempt of the current transaction may have been written.
    is_in_doubt: bool,
}

/// The status that a session publishes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SessionStatus {
    #[serde(rename = "n")]
    pub(super) node: NodeId,
    #[serde(rename = "g")]
    pub(super) generation: Generation,
    /// The number of deliveries held.
    #[serde(rename = "l")]
    pub(super) len: u64,
    /// The size of the waiting deliveries.
    #[serde(rename = "b")]
    pub(super) bytes: u64,
    /// Whether the node had free permits after it last leased deliveries.
    #[serde(rename = "p", default)]
    pub(super) has_permits: bool,
    /// Identifies the session's last transaction.
    #[serde(rename = "t")]
    pub(super) number: u64,
}

/// A change of one key, or of several.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Op {
    Put(String, Vec<u8>),
    /// The key is removed with the session.
    PutLeased(String, Vec<u8>),
    Delete(String),
    DeleteAll(Range),
}

/// The changes of a transaction, and their conditions.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) guards: Vec<Guard>,
    pub(super) ops: Vec<Op>,
}

/// A key that must not have been changed since this revision; with revision 0, one that must not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Guard {
    pub(super) key: String,
    pub(super) revision: i64,
}

/// How a transaction ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommitOutcome {
    /// Committed at this revision.
    Written(i64),
    /// A guarded key had changed, and nothing was written.
    Refused,
    /// The session is gone. Whether an earlier attempt had been written is not known.
    Lost,
}

/// A transaction failed, or its result is unknown.
#[derive(Debug, Clone)]
pub(super) struct CommitError {
    pub(super) why: String,
    pub(super) may_have_happened: bool,
    /// Etcd accepts nothing but deletions until it has space again.
    pub(super) is_out_of_space: bool,
}

impl Op {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Put(key, value) | Self::PutLeased(key, value) => key.len() + value.len(),
            Self::Delete(key) => key.len(),
            Self::DeleteAll(range) => range.from.len() + range.end.len(),
        }
    }

    pub(super) fn request(&self, lease: i64) -> TxnOp {
        match self {
            Self::Put(key, value) => TxnOp::put(key.as_str(), value.as_slice(), None),
            Self::PutLeased(key, value) => {
                let options = PutOptions::new().with_lease(lease);
                TxnOp::put(key.as_str(), value.as_slice(), Some(options))
            }
            Self::Delete(key) => TxnOp::delete(key.as_str(), None),
            Self::DeleteAll(range) => {
                let options = DeleteOptions::new().with_range(range.end.clone());
                TxnOp::delete(range.from.as_str(), Some(options))
            }
        }
    }
}

impl SessionStatus {
    pub(super) fn write(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("numbers and strings can be encoded")
    }

    pub(super) fn read(value: &[u8]) -> Option<Self> {
        rmp_serde::from_slice(value).ok()
    }
}

impl Session {
    /// Creates a session, which exists in etcd after its first transaction.
    pub(super) fn new(lease: i64, ttl: Duration) -> Self {
        Self {
            id: SessionId(rand::random()),
            lease,
            ttl,
            version: 0,
            is_in_doubt: false,
        }
    }

    /// Writes a status and changes, within the time limit of one operation. After a [`CommitError`] the caller must repeat it with the
    /// same changes and the same number, until the result is known.
    pub(super) async fn commit(
        &mut self,
        members: &Members,
        keys: &Keys,
        status: &SessionStatus,
        changes: &Changes,
    ) -> Result<CommitOutcome, CommitError> {
        let request = self.request(keys, status, changes);
        let mut may_have_happened = false;
        let was_in_doubt = self.is_in_doubt;
        let mut attempts = members.attempts();
        while let Some(attempt) = attempts.next().await {
            let call = send(Arc::clone(&attempt.member), request.clone());
            match attempt.run(call).await {
                Ok(response) => {
                    attempts.answered();
                    self.is_in_doubt = false;
                    let outcome = self.read(&response, status.number);
                    if matches!(outcome, CommitOutcome::Written(_)) {
                        self.version += 1;
                    }
                    return Ok(outcome);
                }
                Err(fault) => {
                    may_have_happened |= fault.kind == FaultKind::Unknown;
                    let is_out_of_space = fault.kind == FaultKind::OutOfSpace;
                    // A transaction that etcd will never accept must not block those after it.
                    let stays_in_doubt = was_in_doubt && !fault.kind.is_final();
                    if let Err(error) = attempts.failed(&attempt, fault).await {
                        self.is_in_doubt = may_have_happened || stays_in_doubt;
                        return Err(CommitError {
                            why: why(error),
                            may_have_happened: self.is_in_doubt,
                            is_out_of_space,
                        });
                    }
                }
            }
        }
        self.is_in_doubt = may_have_happened || was_in_doubt;
        Err(CommitError {
            why: why(attempts.exhausted(Effect::Refused)),
            may_have_happened: self.is_in_doubt,
            is_out_of_space: false,
        })
    }

    fn request(&self, keys: &Keys, status: &SessionStatus, changes: &Changes) -> Txn {
        let key = keys.session(self.id);
        let mut guards = vec![Compare::version(
            key.as_str(),
            CompareOp::Equal,
            self.version,
        )];
        let others = changes.guards.iter();
        guards.extend(others.map(|guard| {
            Compare::mod_revision(guard.key.as_str(), CompareOp::Equal, guard.revision)
        }));
        let options = PutOptions::new().with_lease(self.lease);
        let mut ops = vec![TxnOp::put(key.as_str(), status.write(), Some(options))];
        ops.extend(changes.ops.iter().map(|op| op.request(self.lease)));
        Txn::new()
            .when(guards)
            .and_then(ops)
            .or_else([TxnOp::get(key, None)])
    }

    fn read(&self, response: &TxnResponse, number: u64) -> CommitOutcome {
        if response.succeeded() {
            return CommitOutcome::Written(response.header().map_or(0, |header| header.revision()));
        }
        let answer = response.op_responses().into_iter().next();
        let Some(TxnOpResponse::Get(mut range)) = answer else {
            return CommitOutcome::Lost;
        };
        let Some(record) = range.take_kvs().pop() else {
            // Not a failed guard: the first transaction of a session has no others.
            return CommitOutcome::Lost;
        };
        let is_ours = |status: SessionStatus| status.number == number;
        match record.version() - self.version {
            0 => CommitOutcome::Refused,
            1 if SessionStatus::read(record.value()).is_some_and(is_ours) => {
                CommitOutcome::Written(record.mod_revision())
            }
            _ => CommitOutcome::Lost,
        }
    }
}

async fn send(member: Arc<Member>, request: Txn) -> Result<TxnResponse, etcd_client::Error> {
    member.kv().await?.txn(request).await
}
