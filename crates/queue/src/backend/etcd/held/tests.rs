//! Whatever happens to deliveries, the changes that are written to etcd match what is left.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::backend::conformance;
use crate::backend::etcd::keys::Range;
use crate::backend::etcd::transaction::OPS_MAX;
use crate::backend::record::Record;
use crate::backend::{NoSlots, Permits};
use config::settings::EtcdSettings;
use protocol::{Component, Effect, ErrorCode};

const SESSION: SessionId = SessionId(7);
const MANY: Permits = Permits {
    free: 10_000,
    total: 10_000,
};

/// A node, and an etcd that accepts its transactions.
struct Run {
    random: StdRng,
    keys: Keys,
    held: HeldDeliveries,
    etcd: BTreeMap<String, Vec<u8>>,
    /// How many dead letters there should be.
    dead: usize,
    now: u64,
}

impl Run {
    fn new(seed: u64) -> Self {
        let limits = Limits {
            function_share: 1.0,
            len_max: 100_000,
            ..conformance::limits()
        };
        let limits = Limits {
            bytes_max: 1 << 30,
            ..limits
        };
        Self {
            random: StdRng::seed_from_u64(seed),
            keys: Keys::new(&EtcdSettings::default(), "one"),
            held: HeldDeliveries::new(limits, 1),
            etcd: BTreeMap::new(),
            dead: 0,
            now: 1,
        }
    }

    fn accept(&mut self, deliveries: Vec<Delivery>) {
        let body = Record::Put(Put::accepted(&deliveries, self.now)).write();
        let lanes = self.held.lease_table.admit(&deliveries, None).unwrap();
        let number = self.held.number();
        let since = std::iter::repeat(self.now);
        let batch = Batch::accepted(number, deliveries, lanes, since);
        self.etcd.insert(self.keys.batch(SESSION, number), body);
        self.held.insert(batch, true, self.now);
    }

    fn step(&mut self) {
        self.now += 1;
        if self.random.random_ratio(1, 3) {
            let count = [1, 1, 2, 200][self.random.random_range(0..4)];
            self.accept(conformance::deliveries("f", count));
        }
        let permits = Permits {
            free: self.random.random_range(0..300),
            ..MANY
        };
        for taken in self.held.lease_table.take(permits, &NoSlots, self.now) {
            let lease = taken.lease;
            let failure = || {
                let code = ErrorCode::FunctionFailed;
                let component = Component::Function;
                Failure::new(code, component, Effect::Finished, "status 500")
            };
            match self.random.random_range(0..5) {
                0 => assert!(self.held.end(&lease)),
                1 => {
                    self.dead += 1;
                    assert!(
                        self.held
                            .move_to_dlq(&lease, self.now, failure(), Bytes::new())
                            .is_some()
                    );
                }
                2 => assert!(self.held.cancel(lease.id).is_some()),
                3 => {
                    self.held.lease_table.start(&lease).unwrap();
                    self.held.store_start(lease.id);
                    assert!(self.held.again(&lease, self.now, self.now));
                }
                _ => assert!(self.held.put_back(&lease, false)),
            }
        }
        if self.random.random_ratio(1, 4) {
            self.hand_over();
        }
        if self.random.random_ratio(1, 2) {
            self.write_changes();
        }
    }

    /// Hands over some waiting deliveries. Half of the handovers succeed.
    fn hand_over(&mut self) {
        for batch in self.held.begin_handover(self.now, 20) {
            let is_written = self.random.random_ratio(1, 2);
            for handover in batch {
                assert!(self.held.is_in_handover(handover.id));
                assert_eq!(self.held.cancel(handover.id), None, "it is not here");
                if !is_written {
                    self.held.cancel_handover(handover);
                    continue;
                }
                let Range { from, end } = self.keys.batch_range(SESSION, handover.entry.kept.batch);
                self.etcd
                    .retain(|key, _| *key < from || key.as_bytes() >= end.as_slice());
                self.held.complete_handover(&handover);
            }
        }
    }

    /// Writes one transaction, and checks that etcd would accept it.
    fn write_changes(&mut self) {
        let mut changes = UnwrittenChanges::default();
        let mut room = TransactionRoom::new();
        let before = room.leave(self.random.random_range(0..OPS_MAX));
        self.held
            .take_unwritten(&self.keys, SESSION, &mut changes, &mut room);
        room.give_back(before);
        self.held
            .take_unwritten(&self.keys, SESSION, &mut changes, &mut room);
        assert!(changes.ops.len() <= OPS_MAX, "{}", changes.ops.len());
        let mut puts = BTreeSet::new();
        for op in &changes.ops {
            if let Op::Put(key, value) = op {
                assert!(puts.insert(key.clone()), "{key} twice");
                self.etcd.insert(key.clone(), value.clone());
            }
        }
        for op in &changes.ops {
            if let Op::DeleteAll(range) = op {
                let is_in =
                    |key: &str| key >= range.from.as_str() && key.as_bytes() < range.end.as_slice();
                assert!(
                    !puts.iter().any(|key| is_in(key)),
                    "etcd refuses both at once"
                );
                self.etcd.retain(|key, _| !is_in(key));
            }
        }
        self.held.mark_written(&changes);
    }

    /// The deliveries that another node would take over, with their attempts so far.
    fn left(&self) -> BTreeMap<DeliveryId, u32> {
        let mut batches: BTreeMap<u64, (&[u8], HashMap<u32, Progress>)> = BTreeMap::new();
        for (key, value) in &self.etcd {
            match self.keys.held_by(key.as_bytes()) {
                Some((number, None)) => {
                    batches.insert(number, (value, HashMap::new()));
                }
                Some((number, Some(place))) => {
                    let (_, progress) = batches.get_mut(&number).unwrap();
                    progress.insert(place, rmp_serde::from_slice(value).unwrap());
                }
                None => {}
            }
        }
        let mut left = BTreeMap::new();
        for (value, progress) in batches.values() {
            let Ok(Record::Put(put)) = Record::read(value) else {
                panic!("that is a batch");
            };
            let put = remaining_rows(&put, progress, None).unwrap();
            left.extend(put.deliveries.iter().map(|row| (row.id.0, row.attempts)));
        }
        left
    }
}

#[test]
fn written_changes_match_the_remaining_deliveries() {
    for seed in 0..60 {
        let mut run = Run::new(seed);
        for _ in 0..30 {
            run.step();
        }
        let next_change_number = run.held.next_change_number();
        while run.held.has_unwritten() {
            run.write_changes();
        }
        assert!(
            run.held.is_written_before(next_change_number),
            "seed {seed}"
        );
        assert_eq!(run.held.dying(), 0);
        let entries = run.held.lease_table.entries.iter();
        let left: BTreeMap<_, _> = entries.map(|(id, entry)| (*id, entry.attempts)).collect();
        assert_eq!(run.left(), left, "seed {seed}");
        let dead = |key: &&String| run.keys.dead_of(key.as_bytes()).is_some();
        assert_eq!(
            run.etcd.keys().filter(dead).count(),
            run.dead,
            "seed {seed}"
        );
        assert!(
            run.held.batches.len() <= left.len(),
            "ended batches are removed"
        );
    }
}

/// More dead letters of one event than a transaction has room for.
#[test]
fn an_event_of_many_dead_letters_ends_in_several_transactions() {
    let mut run = Run::new(0);
    run.accept(conformance::deliveries("f", 1_000));
    for taken in run.held.lease_table.take(MANY, &NoSlots, 2) {
        let reason = Failure::new(
            ErrorCode::FunctionFailed,
            Component::Function,
            Effect::Finished,
            "no",
        );
        assert!(
            run.held
                .move_to_dlq(&taken.lease, 2, reason, Bytes::new())
                .is_some()
        );
    }
    let mut transactions = 0;
    while run.held.has_unwritten() {
        run.write_changes();
        transactions += 1;
        let dead = run.etcd.keys().filter(|key| key.contains("/dead/")).count();
        assert_eq!(
            run.left_or_none(),
            1_000 - dead,
            "no dead letter waits as well"
        );
    }
    assert!((20..100).contains(&transactions), "{transactions}");
    assert!(run.etcd.keys().all(|key| key.contains("/dead")));
}

impl Run {
    fn left_or_none(&self) -> usize {
        let has_batch = self.etcd.keys().any(|key| key.contains("/held/"));
        if has_batch { self.left_len() } else { 0 }
    }

    fn left_len(&self) -> usize {
        let batch = self.etcd.get(&self.keys.batch(SESSION, 1)).unwrap();
        let Ok(Record::Put(put)) = Record::read(batch) else {
            panic!("that is a batch");
        };
        let progress = self.etcd.iter().filter_map(|(key, value)| {
            let (_, place) = self.keys.held_by(key.as_bytes())?;
            Some((place?, rmp_serde::from_slice(value).ok()?))
        });
        remaining_rows(&put, &progress.collect(), None).map_or(0, |put| put.deliveries.len())
    }
}
