//! Adds events with a `partitionkey` to their groups. An event whose order cannot be kept is rejected. See ADR 0080.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use catalog::Registry;
use protocol::{Effect, Event, Failure, FunctionId, Space};
use queue::{Delivery, Location, Priority};
use store::{Transaction, Write};

use super::{Error, GroupId, Groups, Member, Wakeup};
use crate::parked::{self, charge};
use crate::quota_queue::QuotaQueue;

/// The maximum size of a commit, unless a single delivery is larger. etcd accepts 1.5 MiB by default.
const COMMIT_BYTES_MAX: usize = 512 << 10;

/// The largest commit that is merged with the queue's own writes, in bytes and in writes.
const SHARED_COMMIT_MAX: (usize, usize) = (64 << 10, 64);

/// Counts the deliveries that could not join their groups.
const UNGROUPED_TOTAL: &str = "hearth_deliveries_ungrouped_total";

/// A delivery that must wait in a group.
#[derive(Debug)]
pub(crate) struct GroupedDelivery {
    group: GroupId,
    delivery: Delivery,
    encoded: Bytes,
    /// The index of its event in the request.
    event: usize,
    /// Where the ungrouped deliveries of its event begin among those of the request.
    ungrouped_at: usize,
    has_ungrouped: bool,
}

/// One commit that adds members to their groups.
#[derive(Debug, Default)]
struct Joining {
    transaction: Transaction,
    wakeups: Vec<Wakeup>,
}

/// Removes and returns the grouped deliveries among `deliveries[first..]`, which all belong to the event with this
/// index. They get the event's first ordinals, from which the queue learns that the event has other subscribers.
pub(crate) fn take_grouped(
    registry: &Registry,
    (index, event): (usize, &Event),
    deliveries: &mut Vec<Delivery>,
    first: usize,
) -> Vec<GroupedDelivery> {
    let Some(name) = event.partition_key() else {
        return Vec::new();
    };
    let has_limit = |delivery: &Delivery| {
        let registered = registry.function(&delivery.space, &delivery.function_id);
        registered.is_some_and(|registered| registered.function.concurrent_per_group().is_some())
    };
    let (mut grouped, mut ungrouped): (Vec<_>, Vec<_>) =
        deliveries.drain(first..).partition(has_limit);
    for (ordinal, delivery) in (0..).zip(grouped.iter_mut().chain(&mut ungrouped)) {
        delivery.ordinal = ordinal;
    }
    let has_ungrouped = !ungrouped.is_empty();
    deliveries.append(&mut ungrouped);
    let grouped = grouped.into_iter().map(|delivery| GroupedDelivery {
        group: GroupId::new(&delivery.space, &delivery.function_id, name),
        encoded: delivery.encode(),
        delivery,
        event: index,
        ungrouped_at: first,
        has_ungrouped,
    });
    grouped.collect()
}

impl Groups {
    /// Queues the ungrouped deliveries of a request, and adds the others to their groups. `receipt` is committed together
    /// with the last member, so that a retry can tell whether an unconfirmed request took effect.
    ///
    /// # Errors
    /// Fails if the store or the queue is full or unavailable. Every limit is checked before anything is stored, so only
    /// an outage between two writes accepts a request in part. The failure's effect says whether that may have happened.
    pub(crate) async fn enqueue_events(
        &self,
        queue: &QuotaQueue,
        mut ungrouped: Vec<Delivery>,
        grouped: Vec<GroupedDelivery>,
        receipt: Transaction,
    ) -> Result<(), Failure> {
        let grouped_len = grouped.len();
        let ungrouped_len = ungrouped.len();
        let prepared = self.prepare_joins(queue, &mut ungrouped, grouped, receipt);
        let commits = prepared
            .await
            .inspect_err(|_| count_ungrouped(grouped_len))?;
        let overflowed = ungrouped.len() - ungrouped_len;
        let accepted = self.commit_joins(queue, ungrouped, commits).await;
        count_ungrouped(if accepted.is_ok() {
            overflowed
        } else {
            grouped_len
        });
        accepted
    }

    /// Reserves storage, and builds the commits. Overflowing deliveries move to `ungrouped`.
    async fn prepare_joins(
        &self,
        queue: &QuotaQueue,
        ungrouped: &mut Vec<Delivery>,
        grouped: Vec<GroupedDelivery>,
        receipt: Transaction,
    ) -> Result<Vec<Joining>, Error> {
        let backend = queue.inner();
        backend
            .check_storage()
            .map_err(|error| Failure::from(&error))?;
        for waiting in &grouped {
            parked::check_size(waiting.encoded.len(), backend.batch_bytes_max())?;
            backend
                .check_dead_letters(&waiting.group.space, &waiting.group.function_id)
                .map_err(|error| Failure::from(&error))?;
        }
        let position = self.next_position().await?;
        let full = self.reserve_for_events(&grouped).await?;
        let (overflowing, joining): (Vec<_>, Vec<_>) = grouped
            .into_iter()
            .partition(|waiting| full.contains(&waiting.function()));
        for waiting in overflowing.into_iter().rev() {
            let delivery = Delivery {
                priority: Priority::Overflow,
                ..waiting.delivery
            };
            ungrouped.insert(waiting.ungrouped_at, delivery);
        }
        let writes_max = self.store.operations_max() - receipt.writes.len();
        let mut commits = Vec::new();
        let mut last = Joining::default();
        for (index, waiting) in joining.into_iter().enumerate() {
            let member = Member {
                group: waiting.group,
                name: position.name(index, waiting.delivery.id),
                bytes: waiting.encoded.len(),
                delayed: None,
            };
            let mut own = self.upload(&member, &waiting.encoded).await?;
            let wakeup = member.join(None, 1, &mut own.writes);
            if !last.has_room_for(&own, writes_max) {
                commits.push(std::mem::take(&mut last));
            }
            last.transaction.preconditions.extend(own.preconditions);
            last.transaction.writes.extend(own.writes);
            last.wakeups.push(wakeup);
        }
        last.transaction.writes.extend(receipt.writes);
        commits.push(last);
        commits.retain(|commit| !commit.transaction.writes.is_empty());
        for commit in &mut commits {
            let preconditions = receipt.preconditions.iter().cloned();
            commit.transaction.preconditions.extend(preconditions);
        }
        Ok(commits)
    }

    /// Reserves storage for each function. Returns the full functions whose deliveries become dead letters instead: as in
    /// the queue, those that are failing, allow it, and share each of their events with another subscriber.
    async fn reserve_for_events(
        &self,
        grouped: &[GroupedDelivery],
    ) -> Result<HashSet<(Space, FunctionId)>, Error> {
        let mut by_function = HashMap::<_, Vec<_>>::new();
        for waiting in grouped {
            by_function
                .entry(waiting.function())
                .or_default()
                .push(waiting);
        }
        let mut full = HashSet::new();
        for (function, own) in by_function {
            let first = own[0];
            let bytes = own
                .iter()
                .map(|waiting| charge(waiting.encoded.len()))
                .sum();
            let reservation = self.reservation(&first.group, bytes);
            if self
                .usage
                .reserve_without_recount(reservation)
                .await?
                .is_none()
            {
                continue;
            }
            full.insert(function.clone());
            if may_overflow(grouped, &full) && self.failing.contains(&first.delivery).await? {
                continue;
            }
            full.remove(&function);
            self.reserve(&first.group, bytes).await?;
        }
        Ok(full)
    }

    /// Writes to the queue first, because it can still reject the request. The commits follow one by one, so that no
    /// member becomes visible before an earlier one.
    async fn commit_joins(
        &self,
        queue: &QuotaQueue,
        ungrouped: Vec<Delivery>,
        mut commits: Vec<Joining>,
    ) -> Result<(), Failure> {
        let mut is_any_accepted = !ungrouped.is_empty();
        if is_any_accepted {
            if commit_with_queue(queue, &ungrouped, &commits).await? {
                for wakeup in commits.drain(..).flat_map(|commit| commit.wakeups) {
                    self.wake(wakeup);
                }
            } else {
                queue.enqueue(ungrouped).await?;
            }
        }
        for commit in commits {
            if let Err(error) = self.commits.commit(commit.transaction).await {
                let mut failure = Failure::from(Error::from(error));
                if is_any_accepted || failure.effect != Effect::Refused {
                    failure.effect = Effect::Interrupted;
                    failure.message += "; some subscribers may still get the event";
                }
                return Err(failure);
            }
            is_any_accepted = true;
            for wakeup in commit.wakeups {
                self.wake(wakeup);
            }
        }
        Ok(())
    }
}

impl GroupedDelivery {
    fn function(&self) -> (Space, FunctionId) {
        (self.group.space.clone(), self.group.function_id.clone())
    }
}

impl Joining {
    fn has_room_for(&self, more: &Transaction, writes_max: usize) -> bool {
        let own = &self.transaction;
        own.writes.len() + more.writes.len() <= writes_max
            && bytes_of(own) + bytes_of(more) <= COMMIT_BYTES_MAX
    }
}

/// Whether every delivery to these functions may become a dead letter, and its event still reaches a subscriber.
fn may_overflow(grouped: &[GroupedDelivery], full: &HashSet<(Space, FunctionId)>) -> bool {
    let is_full = |waiting: &GroupedDelivery| full.contains(&waiting.function());
    let mut events = grouped.chunk_by(|first, next| first.event == next.event);
    events.all(|event| {
        let is_taken = event
            .iter()
            .any(|waiting| waiting.has_ungrouped || !is_full(waiting));
        is_taken
            && event
                .iter()
                .all(|waiting| waiting.delivery.may_overflow || !is_full(waiting))
    })
}

/// Stores a small request in one transaction, if the queue is in the same etcd. Returns `false` if nothing was written.
async fn commit_with_queue(
    queue: &QuotaQueue,
    ungrouped: &[Delivery],
    commits: &[Joining],
) -> Result<bool, Failure> {
    let [Joining { transaction, .. }] = commits else {
        return Ok(false);
    };
    let (bytes_max, writes_max) = SHARED_COMMIT_MAX;
    if queue.inner().location() != Location::Store
        || bytes_of(transaction) > bytes_max
        || transaction.writes.len() > writes_max
    {
        return Ok(false);
    }
    let _permits = queue.admit_queued(ungrouped).await?;
    let written = queue
        .inner()
        .enqueue_with(ungrouped.to_vec(), transaction.clone());
    Ok(written
        .await
        .map_err(|error| Failure::from(&error))?
        .is_some())
}

fn bytes_of(transaction: &Transaction) -> usize {
    let bytes = transaction.writes.iter().map(|write| match write {
        Write::Put(key, value) => key.len() + value.len(),
        Write::Delete(key) => key.len(),
    });
    bytes.sum()
}

fn count_ungrouped(len: usize) {
    if len > 0 {
        metrics::counter!(UNGROUPED_TOTAL).increment(len as u64);
    }
}
