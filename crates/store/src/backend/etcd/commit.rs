//! Exactly-once transactions, despite retries.
//!
//! A write whose response is lost may have happened, and a retry would then fail its own precondition. So every
//! transaction also writes a random number to one of a fixed set of marker records, and does nothing if the marker
//! already holds that number. A retry thus sees that an earlier attempt succeeded, and at which revision, and a delayed
//! attempt has no effect.
//!
//! Two concurrent transactions with the same marker can overwrite each other's number. The marker's revision reveals
//! this, and the outcome is then reported as unknown.
//!
//! A transaction that exceeds etcd's limit on operations is sent as several nested ones, which etcd applies atomically.

use std::sync::Arc;

use etcd_client::{
    Compare, CompareOp, GetOptions, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse, TxnResponse,
};
use protocol::Effect;

use super::Cluster;
use crate::etcd::{FaultKind, Member, is_key_missing, refused};
use crate::{Error, OPERATIONS_MAX, Precondition, Revision, Transaction, Write};

/// The number of marker records of one cluster; more of them make collisions rarer.
const MARKERS: u32 = 1024;

/// The most bytes that a deletion may write to other records, such as guards, and still work while etcd is out of space.
const DELETION_PUT_BYTES_MAX: usize = 4096;

/// The writes, and the preconditions, in each part of a large transaction. etcd's default limit of 128 applies to the number of
/// parts plus the length of one part, so this allows almost 4,000.
const PART_LEN: usize = 60;

/// The result of an attempt.
enum CommitOutcome {
    /// This attempt or an earlier one committed.
    Written(Revision),
    /// The precondition of this key does not hold, and the marker, if any, was last written at this revision.
    Refused { key: String, marked_at: i64 },
}

impl Cluster {
    /// Executes a transaction. Tries other members until the operation's timeout.
    pub(super) async fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        let marker = self.marker(rand::random_range(0..MARKERS));
        let number = format!("{:032x}", rand::random::<u128>()).into_bytes();
        let request = self.request(&transaction, &marker, &number)?;
        let newest_at_start = self.newest();
        let mut may_have_happened = false;
        let mut attempts = self.members.attempts();
        while let Some(attempt) = attempts.next().await {
            let call = self.send(
                Arc::clone(&attempt.member),
                request.clone(),
                &transaction,
                &marker,
            );
            match attempt.run(call).await {
                Ok(CommitOutcome::Written(revision)) => {
                    attempts.answered();
                    return Ok(revision);
                }
                Ok(CommitOutcome::Refused { key, marked_at }) => {
                    attempts.answered();
                    if may_have_happened && marked_at > newest_at_start {
                        let why = "the outcome of the write is unknown: an earlier attempt got no response, and other writes have happened since".to_owned();
                        return Err(Error::Unavailable {
                            why,
                            effect: Effect::Interrupted,
                        });
                    }
                    return Err(Error::Precondition { key });
                }
                Err(fault) if fault.kind == FaultKind::TooLarge => {
                    return Err(too_large(&transaction, fault.why));
                }
                Err(fault) => {
                    may_have_happened |= fault.kind == FaultKind::Unknown;
                    let failed = attempts.failed(&attempt, fault).await;
                    failed.map_err(|error| {
                        if may_have_happened {
                            interrupted(error)
                        } else {
                            error
                        }
                    })?;
                }
            }
        }
        Err(attempts.exhausted(if may_have_happened {
            Effect::Interrupted
        } else {
            Effect::Refused
        }))
    }

    /// Builds the etcd transaction. Unless the marker already holds `number`, it applies the writes and sets the
    /// marker. If a precondition fails, it reads the marker and the precondition keys instead.
    fn request(
        &self,
        transaction: &Transaction,
        marker: &str,
        number: &[u8],
    ) -> Result<Txn, Error> {
        let mut compares = Vec::with_capacity(transaction.preconditions.len());
        for (key, precondition) in &transaction.preconditions {
            let key = self.full_key(key);
            compares.push(match precondition {
                Precondition::Absent => Compare::create_revision(key, CompareOp::Equal, 0),
                Precondition::Present => Compare::create_revision(key, CompareOp::Greater, 0),
                Precondition::At(revision) => {
                    Compare::mod_revision(key, CompareOp::Equal, signed(*revision)?)
                }
                Precondition::NoneAfter(revision) => {
                    let next = signed(*revision)?.saturating_add(1);
                    Compare::mod_revision(key, CompareOp::Less, next).with_prefix()
                }
                Precondition::FewerThan(max) => {
                    return Err(refused(format!(
                        "etcd cannot require fewer than {max} records in a transaction"
                    )));
                }
            });
        }
        let mut writes = vec![TxnOp::put(marker, number, None)];
        writes.extend(transaction.writes.iter().map(|write| match write {
            Write::Put(key, value) => TxnOp::put(self.full_key(key), &value[..], None),
            Write::Delete(key) => TxnOp::delete(self.full_key(key), None),
        }));
        let guarded = if is_large(transaction) {
            Txn::new().and_then(split(&compares, &writes, marker))
        } else {
            // Keep these three lists on the innermost level, because etcd's operation limit counts only the longest list
            // of each level.
            let reads = self.conflict_reads(transaction, marker);
            Txn::new().when(compares).and_then(writes).or_else(reads)
        };
        let once = Txn::new()
            .when([Compare::value(marker, CompareOp::Equal, number)])
            .and_then([TxnOp::get(marker, None)])
            .or_else([TxnOp::txn(guarded)]);
        // etcd applies its quota only to transactions with a top-level put. This put never runs, because there is no
        // comparison that could fail.
        let counted = (!is_deletion(transaction)).then(|| TxnOp::put(marker, "", None));
        Ok(Txn::new()
            .and_then([TxnOp::txn(once)])
            .or_else(Vec::from_iter(counted)))
    }

    /// The reads that explain a conflict: first the marker, and then the key of each precondition.
    fn conflict_reads(&self, transaction: &Transaction, marker: &str) -> Vec<TxnOp> {
        let mut reads = vec![TxnOp::get(marker, None)];
        for (key, precondition) in &transaction.preconditions {
            let mut read = GetOptions::new().with_keys_only();
            if let Precondition::NoneAfter(revision) = precondition {
                let next = revision.0.cast_signed().saturating_add(1);
                read = read.with_prefix().with_min_mod_revision(next).with_limit(1);
            }
            reads.push(TxnOp::get(self.full_key(key), Some(read)));
        }
        reads
    }

    async fn send(
        &self,
        member: Arc<Member>,
        request: Txn,
        transaction: &Transaction,
        marker: &str,
    ) -> Result<CommitOutcome, etcd_client::Error> {
        let mut client = member.kv().await?;
        let response = match client.txn(request).await {
            Err(error) if is_key_missing(&error) => {
                // A part of a large transaction has aborted it, and an error carries no results.
                let mut answers = Vec::new();
                let reads = self.conflict_reads(transaction, marker);
                for reads in reads.chunks(OPERATIONS_MAX) {
                    let response = client.txn(Txn::new().and_then(reads)).await?;
                    answers.extend(response.op_responses());
                }
                return Ok(conflict(transaction, &answers));
            }
            response => response?,
        };
        let revision = self.record_header(response.header());
        let once = nested(response.op_responses())?;
        if once.succeeded() {
            // An earlier attempt committed, so use the marker's revision instead of the response's.
            let marker = once.op_responses().first().and_then(first_record);
            return Ok(CommitOutcome::Written(
                marker.map_or(revision, |marker| revision_of(&marker)),
            ));
        }
        let guarded = nested(once.op_responses())?;
        if guarded.succeeded() {
            return Ok(CommitOutcome::Written(revision));
        }
        Ok(conflict(transaction, &guarded.op_responses()))
    }
}

fn is_large(transaction: &Transaction) -> bool {
    transaction
        .writes
        .len()
        .max(transaction.preconditions.len())
        > OPERATIONS_MAX
}

/// Divides a transaction into parts that all take effect, or none.
///
/// A part's comparisons select only its own branch. If they fail, the part therefore tries to keep the value of a key that
/// never exists. etcd evaluates all comparisons and validates the selected operations before it writes, so it rejects the
/// entire request.
fn split(compares: &[Compare], writes: &[TxnOp], marker: &str) -> Vec<TxnOp> {
    let part = |index| {
        let keep_value = PutOptions::new().with_ignore_value();
        let abort = TxnOp::put(format!("{marker}.abort-{index}"), "", Some(keep_value));
        let part = Txn::new()
            .when(compares.chunks(PART_LEN).nth(index).unwrap_or_default())
            .and_then(writes.chunks(PART_LEN).nth(index).unwrap_or_default())
            .or_else([abort]);
        TxnOp::txn(part)
    };
    let len = compares.len().max(writes.len());
    (0..len.div_ceil(PART_LEN)).map(part).collect()
}

/// Interprets the results of [`Cluster::conflict_reads`].
fn conflict(transaction: &Transaction, answers: &[TxnOpResponse]) -> CommitOutcome {
    let marker = answers.first().and_then(first_record);
    CommitOutcome::Refused {
        key: refused_key(transaction, answers.get(1..).unwrap_or_default()),
        marked_at: marker.map_or(0, |marker| marker.mod_revision()),
    }
}

/// The result of the transaction that is the only operation of another.
fn nested(mut answers: Vec<TxnOpResponse>) -> Result<TxnResponse, etcd_client::Error> {
    match answers.pop() {
        Some(TxnOpResponse::Txn(response)) => Ok(response),
        _ => Err(etcd_client::Error::InvalidArgs(
            "etcd answered a transaction without its result".to_owned(),
        )),
    }
}

/// The first key whose precondition does not hold, by the records that were read.
fn refused_key(transaction: &Transaction, found: &[TxnOpResponse]) -> String {
    let refused = transaction
        .preconditions
        .iter()
        .zip(found)
        .find(|((_, precondition), found)| {
            let found = first_record(found).map(|record| revision_of(&record));
            match precondition {
                Precondition::Absent | Precondition::NoneAfter(_) => found.is_some(),
                Precondition::Present => found.is_none(),
                Precondition::At(revision) => found != Some(*revision),
                Precondition::FewerThan(_) => false,
            }
        });
    refused.map_or_default(|((key, _), _)| key.clone())
}

/// Whether a transaction removes records, and writes little else.
fn is_deletion(transaction: &Transaction) -> bool {
    let mut deletes = false;
    let mut put_bytes = 0;
    for write in &transaction.writes {
        match write {
            Write::Put(_, value) => put_bytes += value.len(),
            Write::Delete(_) => deletes = true,
        }
    }
    deletes && put_bytes <= DELETION_PUT_BYTES_MAX
}

fn too_large(transaction: &Transaction, why: String) -> Error {
    let size = |write: &Write| match write {
        Write::Put(key, value) => key.len() + value.len(),
        Write::Delete(key) => key.len(),
    };
    let largest = transaction.writes.iter().max_by_key(|write| size(write));
    Error::TooLarge {
        key: largest.map_or_default(|write| write.key().to_owned()),
        bytes: transaction.writes.iter().map(size).sum(),
        why,
    }
}

pub(super) fn first_record(answer: &TxnOpResponse) -> Option<KeyValue> {
    match answer {
        TxnOpResponse::Get(found) => found.kvs().first().cloned(),
        _ => None,
    }
}

fn signed(revision: Revision) -> Result<i64, Error> {
    i64::try_from(revision.0).map_err(|_| refused(format!("no revision {}", revision.0)))
}

fn revision_of(record: &KeyValue) -> Revision {
    Revision(u64::try_from(record.mod_revision()).unwrap_or_default())
}

/// Marks an error as interrupted, because an earlier attempt may have committed.
fn interrupted(error: Error) -> Error {
    match error {
        Error::Unavailable { why, .. } => Error::Unavailable {
            why,
            effect: Effect::Interrupted,
        },
        error => error,
    }
}
