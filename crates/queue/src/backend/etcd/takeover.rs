//! Distributes the deliveries of an expired or closed session among the remaining nodes.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{GetOptions, GetResponse, KeyValue, Txn, TxnOp, TxnOpResponse};
use store::etcd::Member;
use tokio::time::Instant;

use super::answered;
use super::cluster_view::{Owner, Since, View, decode};
use super::held::{Batch, Progress, remaining_rows};
use super::keys::{Range, SessionId};
use super::shared::{Job, Shared, of_etcd};
use super::transaction::{BYTES_MAX, Changes, Guard, OPS_MAX, Op};
use crate::backend::Error;
use crate::backend::record::Record;

/// How long the chosen node may take before any node may take over a batch.
const PATIENCE: Duration = Duration::from_secs(3);
/// The maximum batches per read and per takeover transaction. A batch can be 1 MiB, and a response is limited to 64
/// MiB.
const READ_MAX: usize = 60;
/// Keys that are listed at once. For each page, etcd counts all keys up to the end of the range.
const KEYS_MAX: i64 = 10_000;
/// Batches that are listed at once.
const LISTED_MAX: usize = 200_000;
/// The maximum duration of a takeover round, so that the task's other work is not starved.
const ROUND_MAX: Duration = Duration::from_secs(1);

/// The progress of this session's takeovers.
#[derive(Debug)]
pub(super) struct Takeover {
    session: SessionId,
    /// When sessions were first seen to be gone.
    gone: Since,
    /// The batches of these sessions that this node is about to take over, the next one last.
    listed: HashMap<SessionId, Vec<u64>>,
    /// The batches that cannot be read, so that each is logged once.
    unreadable: HashSet<(SessionId, u64)>,
}

/// A batch of another session, as it is in etcd.
#[derive(Debug)]
struct StoredBatch {
    number: u64,
    revision: i64,
    value: Vec<u8>,
    progress: HashMap<u32, Progress>,
}

impl Takeover {
    pub(super) fn new(session: SessionId) -> Self {
        Self {
            session,
            gone: Since::new(),
            listed: HashMap::new(),
            unreadable: HashSet::new(),
        }
    }

    /// Takes over part of this node's share of the orphaned deliveries.
    pub(super) async fn run_once(&mut self, shared: &Shared, view: &View) {
        self.gone
            .retain(|id, _| view.owners.contains_key(id) && !view.has(*id));
        self.listed.retain(|id, _| self.gone.contains_key(id));
        for (owner, record) in view.orphans() {
            if let Err(error) = self.take_from(shared, view, owner, record).await {
                tracing::debug!(%error, node = %record.node, "taking over deliveries of a dead node failed");
            }
        }
    }

    async fn take_from(
        &mut self,
        shared: &Shared,
        view: &View,
        owner: SessionId,
        record: &Owner,
    ) -> Result<(), Error> {
        let gone_since = *self.gone.entry(owner).or_insert_with(Instant::now);
        let is_overdue = gone_since.elapsed() >= PATIENCE;
        if record.is_handed && !is_overdue && !shared.state.lock().has_permits {
            return Ok(());
        }
        if !shared.has_room() {
            return Ok(());
        }
        let mut numbers = match self.listed.remove(&owner) {
            Some(numbers) => numbers,
            None => match self.list(shared, owner).await? {
                Some(all) => self.choose(
                    all,
                    |number| pick_owner(view, owner, record, number),
                    is_overdue,
                ),
                None => return shared.forget_owner(owner).await,
            },
        };
        let until = Instant::now() + ROUND_MAX;
        let mut taken = 0;
        while !numbers.is_empty() && shared.has_room() && Instant::now() < until {
            let mut next = numbers.split_off(numbers.len().saturating_sub(READ_MAX));
            next.reverse();
            let batches = shared.read_batches(owner, &next).await?;
            taken += self.take(shared, owner, batches, record).await?;
        }
        if !numbers.is_empty() {
            self.listed.insert(owner, numbers);
            shared.refresh.notify_one();
        }
        if taken > 0 {
            shared.meters.taken_over.increment(taken as u64);
            if record.is_handed {
                tracing::debug!(deliveries = taken, node = %record.node, "took over deliveries of a node without permits");
            } else {
                tracing::info!(deliveries = taken, node = %record.node, "took over deliveries of a node that died or left");
            }
            shared.refresh.notify_one();
        }
        Ok(())
    }

    /// Returns the batches to take over, as a stack. This node's share comes first, oldest first. If the other nodes
    /// are overdue, their shares follow newest first, to avoid conflicts with a node that is merely slow.
    fn choose(
        &self,
        all: Vec<u64>,
        pick: impl Fn(u64) -> Option<SessionId>,
        is_overdue: bool,
    ) -> Vec<u64> {
        let is_ours = |number: &u64| pick(*number) == Some(self.session);
        let ours: Vec<_> = all.iter().rev().copied().filter(is_ours).collect();
        if ours.is_empty() && is_overdue {
            all
        } else {
            ours
        }
    }

    /// Lists up to [`LISTED_MAX`] readable batches of a session, oldest first. Returns `None` if the session holds
    /// nothing.
    async fn list(&self, shared: &Shared, owner: SessionId) -> Result<Option<Vec<u64>>, Error> {
        let mut numbers = Vec::new();
        let mut is_empty = true;
        let visit = |key: &[u8]| {
            let Some((number, place)) = shared.keys.held_by(key) else {
                return ControlFlow::Continue(());
            };
            is_empty = false;
            if place.is_none() && !self.unreadable.contains(&(owner, number)) {
                numbers.push(number);
            }
            if numbers.len() < LISTED_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        shared.each_key(shared.keys.held(owner), visit).await?;
        Ok((!is_empty).then_some(numbers))
    }

    /// Takes over batches of another session, and returns the number of their deliveries.
    async fn take(
        &mut self,
        shared: &Shared,
        owner: SessionId,
        stored: Vec<StoredBatch>,
        record: &Owner,
    ) -> Result<usize, Error> {
        let has_died = !record.has_left;
        let unstored_until = (has_died && !record.stores_starts).then(|| shared.clock.now());
        let mut jobs: Vec<Job> = Vec::new();
        for batch in stored {
            let Ok(Record::Put(put)) = Record::read(&batch.value) else {
                self.unreadable.insert((owner, batch.number));
                let key = shared.keys.batch(owner, batch.number);
                store::report_damage(&key, "it is not a batch of deliveries");
                continue;
            };
            let mut state = shared.state.lock();
            let number = state.held.number();
            drop(state);
            let mut ops = vec![Op::DeleteAll(shared.keys.batch_range(owner, batch.number))];
            let mut batches = Vec::new();
            if let Some(left) = remaining_rows(&put, &batch.progress, unstored_until) {
                batches.push(Batch::read(number, &left, has_died));
                let key = shared.keys.batch(self.session, number);
                ops.push(Op::Put(key, Record::Put(left).write()));
            }
            let guard = Guard {
                key: shared.keys.batch(owner, batch.number),
                revision: batch.revision,
            };
            match jobs.last_mut().filter(|job| job.has_room_for(&ops)) {
                Some(job) => {
                    job.changes.guards.push(guard);
                    job.changes.ops.extend(ops);
                    job.batches.extend(batches);
                }
                None => jobs.push(Job {
                    changes: Changes {
                        guards: vec![guard],
                        ops,
                    },
                    batches,
                    handovers: Vec::new(),
                    has_room: false,
                    dead: 0,
                    reply: None,
                }),
            }
        }
        let mut taken = 0;
        for job in jobs {
            let len: usize = job.batches.iter().map(|batch| batch.entries.len()).sum();
            let written = shared.push(&mut shared.state.lock(), job);
            fault_point!("etcd.takeover.before_commit");
            // If another node took some of them, the next round finds out what is left.
            taken += if answered(written).await? { len } else { 0 };
            fault_point!("etcd.takeover.committed");
        }
        Ok(taken)
    }
}

impl Job {
    fn has_room_for(&self, ops: &[Op]) -> bool {
        let bytes = |ops: &[Op]| ops.iter().map(Op::bytes).sum::<usize>();
        self.changes.ops.len() + ops.len() <= OPS_MAX
            && bytes(&self.changes.ops) + bytes(ops) <= BYTES_MAX
    }
}

impl Shared {
    /// Whether this node has capacity for more deliveries.
    fn has_room(&self) -> bool {
        let stats = self.state.lock().held.lease_table.stats();
        let limits = self.options.limits;
        stats.waiting < limits.len_max && stats.waiting_bytes < limits.bytes_max
    }

    /// Reads one range of keys.
    pub(super) async fn get(
        &self,
        from: Vec<u8>,
        options: GetOptions,
    ) -> Result<GetResponse, Error> {
        let get = async |member: Arc<Member>| {
            let mut client = member.kv().await?;
            client.get(from.clone(), Some(options.clone())).await
        };
        let got = self.members.read(get).await;
        got.map_err(of_etcd)
    }

    /// Calls `visit` for the keys of a range, in order, until it breaks.
    pub(super) async fn each_key(
        &self,
        Range { from, end }: Range,
        mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let mut from = from.into_bytes();
        loop {
            let options = GetOptions::new()
                .with_range(end.clone())
                .with_limit(KEYS_MAX)
                .with_keys_only();
            let page = self.get(from, options).await?;
            if page.kvs().iter().any(|kv| visit(kv.key()).is_break()) {
                return Ok(());
            }
            match page.kvs().last() {
                Some(last) if page.more() => {
                    from = last.key().to_vec();
                    from.push(0);
                }
                _ => return Ok(()),
            }
        }
    }

    async fn read_batches(
        &self,
        owner: SessionId,
        numbers: &[u64],
    ) -> Result<Vec<StoredBatch>, Error> {
        let gets = numbers.iter().map(|number| {
            let Range { from, end } = self.keys.batch_range(owner, *number);
            TxnOp::get(from, Some(GetOptions::new().with_range(end)))
        });
        let request = Txn::new().and_then(gets.collect::<Vec<_>>());
        let read = async |member: Arc<Member>| member.kv().await?.txn(request.clone()).await;
        let read = self.members.read(read).await;
        let read = read.map_err(of_etcd)?;
        let records = read.op_responses().into_iter().map(|answer| match answer {
            TxnOpResponse::Get(mut range) => range.take_kvs(),
            _ => Vec::new(),
        });
        Ok(records.filter_map(|records| self.parse(records)).collect())
    }

    fn parse(&self, records: Vec<KeyValue>) -> Option<StoredBatch> {
        let mut records = records.into_iter();
        // The batch comes first, as its key is a prefix of the others.
        let batch = records.next()?;
        let (number, None) = self.keys.held_by(batch.key())? else {
            return None;
        };
        let progress = records.filter_map(|record| {
            let (_, place) = self.keys.held_by(record.key())?;
            Some((place?, decode(&record)?))
        });
        Some(StoredBatch {
            number,
            revision: batch.mod_revision(),
            progress: progress.collect(),
            value: batch.into_key_value().1,
        })
    }

    /// Removes the record of an owner that has no deliveries and gets no new ones.
    async fn forget_owner(&self, owner: SessionId) -> Result<(), Error> {
        let key = self.keys.owner(owner);
        let forget =
            async |member: Arc<Member>| member.kv().await?.delete(key.as_str(), None).await;
        let forgotten = self.members.read(forget).await;
        forgotten.map(|_| ()).map_err(of_etcd)
    }
}

/// The session that should take over a batch. All nodes choose the same one, and when a session ends only its own share moves. Batches
/// that were handed over go to nodes with free permits.
fn pick_owner(view: &View, owner: SessionId, record: &Owner, number: u64) -> Option<SessionId> {
    let rank = |session: SessionId| splitmix(session.0 ^ splitmix(owner.0 ^ splitmix(number)));
    let sessions = view.sessions.iter();
    let sessions = sessions.filter(|seen| !record.is_handed || seen.status.has_permits);
    let sessions = sessions.map(|seen| seen.id);
    sessions.max_by_key(|session| rank(*session))
}

/// A pseudo-random number (splitmix64).
fn splitmix(number: u64) -> u64 {
    let mut splitmix = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    splitmix = (splitmix ^ (splitmix >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    splitmix = (splitmix ^ (splitmix >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    splitmix ^ (splitmix >> 31)
}
