//! Parks deliveries in the config store, outside any queue.
//!
//! A delivery is split into parts that fit an etcd request, stored at
//! `parked/<area>/<class>/<space>/<function>/<name>/<number>`. A part of size class `n` is at most 2^n bytes, so
//! counting keys yields the usage without reading values or maintaining a counter that could drift.
//!
//! The owning job or group member records the delivery's size, and has a key through which nodes find it. To queue the
//! delivery safely, a node claims it in the owner's record, loads it, queues it, and only then deletes it. After a
//! crash, another node repeats these steps.

use std::collections::HashMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Space};
use queue::Delivery;
use store::{Error as StoreError, GroupRead, Store, Write};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

const PREFIX: &str = "parked/";

/// The area that holds the deliveries of delayed executions.
pub(crate) const DELAYED_AREA: &str = "delayed";

/// The maximum overhead that releasing and queueing add to an encoded delivery.
const QUEUE_OVERHEAD_BYTES: usize = 1024;

/// The classes of parts, from 512 bytes to [`PART_BYTES`].
const CLASSES: RangeInclusive<u32> = 9..=19;
const PART_BYTES: usize = 512 << 10;

/// The maximum size of a delivery, chosen so that one transaction can delete all its parts.
const BYTES_MAX: usize = 64 * PART_BYTES;

/// The size of the largest delivery that is read together with others.
const SHARED_READ_BYTES_MAX: usize = 16 << 10;

/// The overhead charged per part, for its key and its owner's records.
const OVERHEAD_BYTES: u64 = 512;

/// How long counts are cached. Other nodes' writes during this time can exceed the limit.
const COUNTS_AGE_MAX: Duration = Duration::from_secs(1);

/// How long counts are cached while usage is below 50% and this node has added little. Counting is expensive, because
/// etcd visits every key.
const LOW_COUNTS_AGE_MAX: Duration = Duration::from_secs(10);

/// The delay before a request that is over the limit counts again. Concurrent requests share the new count.
const RECOUNT_PAUSE: Duration = Duration::from_millis(200);

/// The timeout for a reservation, including the wait for other requests' counts.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// The location of a parked delivery.
#[derive(Debug)]
pub(crate) struct Parked {
    area: &'static str,
    path: String,
    bytes: usize,
}

/// Tracks the storage used by the deliveries in one area.
#[derive(Debug)]
pub(crate) struct ParkedUsage {
    store: Arc<dyn Store>,
    area: &'static str,
    /// Locked while the store counts, so that concurrent requests share the result.
    counts: Mutex<Option<Counts>>,
}

/// A request for storage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reservation<'a> {
    pub(crate) space: &'a Space,
    /// Set if the function's own share applies, besides that of its space.
    pub(crate) function_id: Option<&'a FunctionId>,
    /// The sum of [`charge`] over the deliveries.
    pub(crate) bytes: u64,
    /// The capacity of the area.
    pub(crate) bytes_max: u64,
}

/// The share of an area that a reservation would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Share {
    /// 80% of the capacity that other spaces leave unused.
    Space,
    /// 75% of what the other functions of the space leave of its share.
    Function,
}

/// The usage in bytes at one time, with what this node has reserved since.
#[derive(Debug)]
struct Counts {
    read_at: Instant,
    /// The classes that had parts.
    classes: Vec<u32>,
    total: u64,
    /// The part of the total that this node has reserved.
    added: u64,
    spaces: HashMap<Space, u64>,
    /// Counted only in spaces that have used most of their share.
    functions: HashMap<(Space, FunctionId), u64>,
}

impl Parked {
    /// Locates a delivery whose [`Delivery::encode`] output is `bytes` long. Deliveries in the same `area` share a
    /// limit.
    pub(crate) fn new(
        area: &'static str,
        (space, function_id): (&Space, &FunctionId),
        name: impl Display,
        bytes: usize,
    ) -> Self {
        let path = format!("{space}/{function_id}/{name}");
        Self { area, path, bytes }
    }

    /// The writes that store the encoded delivery. Each needs its own transaction.
    pub(crate) fn writes(&self, encoded: &Bytes) -> Vec<Write> {
        let parts = self.keys().into_iter().zip(encoded.chunks(PART_BYTES));
        parts
            .map(|(key, part)| Write::Put(key, Bytes::copy_from_slice(part)))
            .collect()
    }

    /// The writes that delete the delivery, which fit in one transaction.
    pub(crate) fn deletions(&self) -> Vec<Write> {
        self.keys().into_iter().map(Write::Delete).collect()
    }

    /// Reads the delivery; `None` if it was removed or is damaged.
    pub(crate) async fn load(&self, store: &dyn Store) -> Result<Option<Delivery>, StoreError> {
        let mut encoded = Vec::new();
        for key in self.keys() {
            let Some(part) = store.get(&key).await? else {
                return Ok(None);
            };
            encoded.extend_from_slice(&part.value);
        }
        Ok(self.decode(&encoded))
    }

    /// Like [`Parked::load`]. A small delivery shares a request with other reads.
    pub(crate) async fn load_shared(
        &self,
        store: &dyn Store,
        reads: &GroupRead,
    ) -> Result<Option<Delivery>, StoreError> {
        match &self.keys()[..] {
            [key] if self.bytes <= SHARED_READ_BYTES_MAX => {
                let part = reads.get(key).await?;
                Ok(part.and_then(|part| self.decode(&part.value)))
            }
            _ => self.load(store).await,
        }
    }

    fn decode(&self, encoded: &[u8]) -> Option<Delivery> {
        let delivery = Delivery::decode(encoded);
        if delivery.is_none() {
            store::report_damage(&self.keys().join(" "), "it is not a delivery");
        }
        delivery
    }

    fn keys(&self) -> Vec<String> {
        let Self { area, path, .. } = self;
        let classes = classes(self.bytes).enumerate();
        classes
            .map(|(number, class)| format!("{PREFIX}{area}/{class}/{path}/{number}"))
            .collect()
    }
}

impl ParkedUsage {
    pub(crate) fn new(store: Arc<dyn Store>, area: &'static str) -> Self {
        let counts = Mutex::default();
        Self {
            store,
            area,
            counts,
        }
    }

    /// Reserves storage, or returns the share that is used up. Counts again before it gives up, because storage may
    /// have been freed since the last count.
    pub(crate) async fn reserve(
        &self,
        reservation: Reservation<'_>,
    ) -> Result<Option<Share>, StoreError> {
        within_timeout(async {
            if self.try_reserve(reservation, None).await?.is_none() {
                return Ok(None);
            }
            let refused_at = Some(Instant::now());
            sleep(RECOUNT_PAUSE).await;
            self.try_reserve(reservation, refused_at).await
        })
        .await
    }

    /// Like [`ParkedUsage::reserve`], but relies on the cached counts.
    pub(crate) async fn reserve_without_recount(
        &self,
        reservation: Reservation<'_>,
    ) -> Result<Option<Share>, StoreError> {
        within_timeout(self.try_reserve(reservation, None)).await
    }

    /// The bytes that all spaces use.
    pub(crate) async fn total(&self) -> Result<u64, StoreError> {
        Ok(self.count(CLASSES.collect(), "").await?.0)
    }

    /// Whether a function has a delivery in the area.
    pub(crate) async fn has_any(
        &self,
        space: &Space,
        function_id: &FunctionId,
    ) -> Result<bool, StoreError> {
        let path = format!("{space}/{function_id}/");
        Ok(self.count(CLASSES.collect(), &path).await?.0 > 0)
    }

    async fn try_reserve(
        &self,
        reservation: Reservation<'_>,
        counted_after: Option<Instant>,
    ) -> Result<Option<Share>, StoreError> {
        let Reservation {
            space,
            function_id,
            bytes,
            bytes_max,
        } = reservation;
        let mut known = self.counts.lock().await;
        let current = known.take().filter(|counts| {
            let age_max = if counts.total < bytes_max / 2 && counts.added < bytes_max / 100 {
                LOW_COUNTS_AGE_MAX
            } else {
                COUNTS_AGE_MAX
            };
            counts.read_at.elapsed() < age_max && Some(counts.read_at) > counted_after
        });
        let counts = match current {
            Some(counts) => counts,
            None => self.count_all().await?,
        };
        let counts = known.insert(counts);
        if !counts.spaces.contains_key(space) {
            let path = format!("{space}/");
            let (own, _) = self.count(counts.classes.clone(), &path).await?;
            counts.spaces.insert(space.clone(), own);
        }
        let of_space = counts.spaces.entry(space.clone()).or_default();
        let left = bytes_max.saturating_sub(counts.total.saturating_sub(*of_space));
        let space_share = left - left / 5;
        if *of_space + bytes > space_share {
            return Ok(Some(Share::Space));
        }
        if let Some(function_id) = function_id {
            let key = (space.clone(), function_id.clone());
            // Below this, no function of the space can exceed its share.
            let is_tight = *of_space + bytes > function_share(space_share);
            if is_tight && !counts.functions.contains_key(&key) {
                let path = format!("{space}/{function_id}/");
                let (own, _) = self.count(CLASSES.collect(), &path).await?;
                counts.functions.insert(key.clone(), own);
            }
            if let Some(own) = counts.functions.get_mut(&key) {
                let of_others = of_space.saturating_sub(*own);
                if *own + bytes > function_share(space_share.saturating_sub(of_others)) {
                    return Ok(Some(Share::Function));
                }
                *own += bytes;
            }
        }
        *of_space += bytes;
        counts.total += bytes;
        counts.added += bytes;
        Ok(None)
    }

    async fn count_all(&self) -> Result<Counts, StoreError> {
        let read_at = Instant::now();
        let (total, classes) = self.count(CLASSES.collect(), "").await?;
        Ok(Counts {
            read_at,
            classes,
            total,
            added: 0,
            spaces: HashMap::new(),
            functions: HashMap::new(),
        })
    }

    /// The bytes of the parts of these classes under a path, and the classes that have any.
    async fn count(&self, classes: Vec<u32>, path: &str) -> Result<(u64, Vec<u32>), StoreError> {
        let mut counting = Vec::new();
        for &class in &classes {
            let prefix = format!("{PREFIX}{}/{class}/{path}", self.area);
            counting.push(async move { self.store.count(&prefix).await });
        }
        let lens = try_join_all(counting).await?;
        let mut bytes = 0;
        let mut used = Vec::new();
        for (class, len) in classes.into_iter().zip(lens) {
            bytes += len as u64 * room(class);
            used.extend((len > 0).then_some(class));
        }
        Ok((bytes, used))
    }
}

/// Counts a function's deliveries in an area. One that is larger than [`PART_BYTES`] counts once per part.
pub(crate) async fn count_of_function(
    store: &dyn Store,
    area: &str,
    space: &Space,
    function_id: &FunctionId,
) -> Result<usize, StoreError> {
    let counting = CLASSES.map(|class| async move {
        let prefix = format!("{PREFIX}{area}/{class}/{space}/{function_id}/");
        store.count(&prefix).await
    });
    Ok(try_join_all(counting).await?.into_iter().sum())
}

/// Checks that a delivery fits both the store and a queue that accepts batches of up to `batch_max` bytes.
pub(crate) fn check_size(bytes: usize, batch_max: usize) -> Result<(), Failure> {
    let size_max = BYTES_MAX.min(batch_max.saturating_sub(QUEUE_OVERHEAD_BYTES));
    if bytes <= size_max {
        return Ok(());
    }
    let why = format!(
        "the invocation has {bytes} bytes, expected at most {size_max}, which the store and the queue accept"
    );
    let code = ErrorCode::PayloadTooLarge;
    let queue = Component::Queue;
    Err(Failure::new(code, queue, Effect::Refused, why))
}

/// The bytes that a delivery with this encoded size counts towards the limits.
pub(crate) fn charge(bytes: usize) -> u64 {
    classes(bytes).map(room).sum()
}

/// The class of each part of a delivery with this encoded size.
fn classes(bytes: usize) -> impl Iterator<Item = u32> {
    (0..bytes).step_by(PART_BYTES).map(move |start| {
        let size = (bytes - start).min(PART_BYTES);
        size.next_power_of_two().ilog2().max(*CLASSES.start())
    })
}

fn function_share(available: u64) -> u64 {
    available - available / 4
}

async fn within_timeout<T>(
    counting: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    timeout(COUNT_TIMEOUT, counting).await.unwrap_or_else(|_| {
        Err(StoreError::Unavailable {
            why: "timed out measuring the storage used by delayed or grouped work".to_owned(),
            effect: Effect::Refused,
        })
    })
}

/// The bytes charged for a part of this size class.
fn room(class: u32) -> u64 {
    (1_u64 << class) + OVERHEAD_BYTES
}
