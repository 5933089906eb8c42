//! Converts changes to deliveries into etcd operations.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::BatchEntry;
use crate::backend::etcd::keys::{DeadKey, Keys, SessionId};
use crate::backend::etcd::transaction::{BYTES_MAX, OPS_MAX, Op};
use crate::backend::lease_table::Entry;
use crate::backend::record::{Death, Put, Record, Row};

/// The state of one delivery of a batch, in etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in super::super) struct Progress {
    #[serde(rename = "a")]
    pub(in super::super) attempts: u32,
    /// The earliest time of its next lease.
    #[serde(rename = "u")]
    pub(in super::super) due: u64,
    #[serde(rename = "e", default)]
    pub(in super::super) is_ended: bool,
}

#[derive(Debug)]
pub(super) enum Change {
    Progress {
        progress: Progress,
        awaited: Option<u64>,
    },
    Ended {
        awaited: Option<u64>,
    },
    Died {
        letter: DlqRecord,
        awaited: u64,
    },
}

/// A dead letter that is to be written.
#[derive(Debug)]
pub(super) struct DlqRecord {
    key: DeadKey,
    value: Vec<u8>,
}

/// The changes of one transaction.
#[derive(Debug, Default)]
pub(in super::super) struct UnwrittenChanges {
    pub(in super::super) ops: Vec<Op>,
    /// The number of dead letters among them.
    pub(in super::super) dead: usize,
    pub(super) awaited: Vec<u64>,
    /// The last batch continues in the next transaction: etcd refuses to put and delete the same key in one.
    pub(super) is_split: bool,
}

/// The remaining capacity of a transaction.
#[derive(Debug)]
pub(in super::super) struct TransactionRoom {
    ops: usize,
    bytes: usize,
    pub(super) is_empty: bool,
}

/// The keys of a batch, and whether it is removed.
#[derive(Debug)]
pub(super) struct BatchKeys<'a> {
    pub(super) keys: &'a Keys,
    pub(super) session: SessionId,
    pub(super) number: u64,
    pub(super) is_over: bool,
}

impl DlqRecord {
    pub(super) fn write(entry: &Entry<BatchEntry>, death: Death) -> Self {
        let delivery = &entry.kept.delivery;
        let text = death.answer.len() + death.reason.message.len();
        let key = DeadKey {
            position: death.position,
            id: delivery.id,
            bytes: u64::from(entry.room) + text as u64,
        };
        let mut put = Put::accepted(std::slice::from_ref(&**delivery), entry.since);
        if let Some(row) = put.deliveries.first_mut() {
            row.attempts = entry.attempts;
            row.death = Some(death);
        }
        let value = Record::Put(put).write();
        Self { key, value }
    }
}

impl TransactionRoom {
    pub(in super::super) fn new() -> Self {
        Self {
            ops: OPS_MAX,
            bytes: BYTES_MAX,
            is_empty: true,
        }
    }

    /// Reserves up to `ops` operations, and returns the number to pass to [`TransactionRoom::give_back`].
    pub(in super::super) fn leave(&mut self, ops: usize) -> usize {
        let left = ops.min(self.ops);
        self.ops -= left;
        left
    }

    pub(in super::super) fn give_back(&mut self, ops: usize) {
        self.ops += ops;
    }

    /// Uses capacity for these operations, or returns `false` if they do not fit. An empty transaction accepts any
    /// number of bytes, so oversized operations run alone.
    pub(in super::super) fn take(&mut self, ops: &[Op]) -> bool {
        let bytes: usize = ops.iter().map(Op::bytes).sum();
        if ops.len() > self.ops || (bytes > self.bytes && !self.is_empty) {
            return false;
        }
        self.ops -= ops.len();
        self.bytes = self.bytes.saturating_sub(bytes);
        self.is_empty &= ops.is_empty();
        true
    }
}

impl UnwrittenChanges {
    pub(super) fn add(&mut self, ops: Vec<Op>, changes: impl IntoIterator<Item = (u32, Change)>) {
        self.ops.extend(ops);
        for (_, change) in changes {
            self.dead += usize::from(matches!(change, Change::Died { .. }));
            self.awaited.extend(change.awaited());
        }
    }
}

impl Change {
    pub(super) fn ops(&self, place: &BatchKeys<'_>, at: u32) -> Vec<Op> {
        let put = |progress: Progress| {
            let key = || place.keys.progress(place.session, place.number, at);
            // The removal of the batch removes all of its keys.
            (!place.is_over).then(|| Op::Put(key(), progress.write()))
        };
        match self {
            Self::Progress { progress, .. } => put(*progress).into_iter().collect(),
            Self::Ended { .. } => put(Progress::ENDED).into_iter().collect(),
            Self::Died { letter, .. } => {
                let key = place.keys.dead(letter.key);
                let name = place.keys.dead_name(letter.key.id);
                let name = Op::Put(name, key.clone().into_bytes());
                let dead = Op::Put(key, letter.value.clone());
                put(Progress::ENDED)
                    .into_iter()
                    .chain([dead, name])
                    .collect()
            }
        }
    }

    pub(super) fn awaited(&self) -> Option<u64> {
        match self {
            Self::Progress { awaited, .. } | Self::Ended { awaited } => *awaited,
            Self::Died { awaited, .. } => Some(*awaited),
        }
    }
}

impl Progress {
    pub(in super::super) const ENDED: Self = Self {
        attempts: 0,
        due: 0,
        is_ended: true,
    };

    pub(in super::super) fn write(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("numbers can be encoded")
    }
}

/// Returns the unfinished deliveries of a batch that is being taken over, or `None` if there are none. Deliveries due
/// by `unstored_until` are charged an attempt, because their node may have started them without storing it.
pub(in super::super) fn remaining_rows<'a>(
    put: &Put<'a>,
    progress: &HashMap<u32, Progress>,
    unstored_until: Option<u64>,
) -> Option<Put<'a>> {
    let rows = (0..).zip(&put.deliveries).filter_map(|(place, row)| {
        let last = progress.get(&place);
        let is_ended = last.is_some_and(|last| last.is_ended);
        let (attempts, due) =
            last.map_or((row.attempts, row.due), |last| (last.attempts, last.due));
        (!is_ended).then(|| Row {
            attempts: attempts + u32::from(unstored_until.is_some_and(|until| due <= until)),
            due,
            ..row.clone()
        })
    });
    let rows: Vec<_> = rows.collect();
    (!rows.is_empty()).then(|| put.only(rows))
}
