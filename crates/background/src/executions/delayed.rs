//! Parks delayed executions in the store, where they use no queue capacity. `timers.rs` queues them when they are due.
//!
//! Each has a record at `delayed/<space>/<name>` (named as in `executions/`), a parked delivery, and a timer. The timer
//! is at `execution-timers/<time>/<id>`, or at `execution-overdue/<space>/<function>/<due time>/<id>` while the queue
//! is full.

use bytes::Bytes;
use futures_util::future::try_join_all;
use protocol::execution::Status;
use protocol::{ExecutionId, Failure, FunctionId, Space};
use queue::Delivery;
use serde::{Deserialize, Serialize};
use store::{Error as StoreError, Precondition, Transaction, Write};

use super::timers::POLL_INTERVAL_MS;
use super::{EXECUTIONS, Error, Executions, PAGE, Record, count, key_under, now_ms, parse};
use crate::parked::{self, DELAYED_AREA, Parked, Reservation};

pub(super) const RECORDS: &str = "delayed/";
pub(super) const TIMERS: &str = "execution-timers/";
pub(super) const OVERDUE: &str = "execution-overdue/";

/// How long storing the parts of a large delivery may take. After that, they are removed as abandoned.
const UPLOAD_TIMEOUT_MS: u64 = 60_000;

/// The stored value of a timer. It can locate the parked delivery even if the record is missing.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Timer {
    pub(super) space: Space,
    pub(super) function_id: FunctionId,
    pub(super) id: ExecutionId,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_group: bool,
    due_ms: u64,
    bytes: usize,
}

impl Executions {
    /// Stores a new execution with its delivery and its timer, together with the transaction.
    pub(super) async fn store_delayed(
        &self,
        mut record: Record,
        mut transaction: Transaction,
        delivery: Delivery,
    ) -> Result<(), Error> {
        let encoded = delivery.encode();
        let timer = Timer::of(&record, encoded.len());
        self.admit_delayed(&timer).await?;
        let mut parts = timer.parked().writes(&encoded);
        transaction.writes.extend(parts.pop());
        if !parts.is_empty() {
            let guard = self.store_parts(&timer, parts).await?;
            transaction.writes.push(Write::Delete(guard.clone()));
            transaction
                .preconditions
                .push((guard, Precondition::Present));
        }
        record.execution.status = Status::Queued;
        // The timer issues the first fencing token when it fires.
        record.fencing_token = 0;
        record.parked_bytes = Some(timer.bytes);
        transaction.writes.extend([
            Write::Put(record_key(&timer.space, timer.id), record.write()),
            Write::Put(timer.due_key(), timer.encode()),
        ]);
        self.commits.commit(transaction).await?;
        count(Status::Accepted);
        if timer.due_ms <= now_ms() + POLL_INTERVAL_MS {
            self.timer_stored.notify_one();
        }
        Ok(())
    }

    /// Deletes the delayed executions of a space.
    ///
    /// # Errors
    /// Returns [`Error::Store`]. A retry deletes the rest.
    pub async fn delete_delayed(&self, space: &Space) -> Result<(), Error> {
        let prefix = format!("{RECORDS}{space}/");
        loop {
            let entries = self.store.list_page(&prefix, None, PAGE).await?;
            if entries.is_empty() {
                return Ok(());
            }
            let mut commits = Vec::new();
            for entry in entries {
                let mut transaction = Transaction::default();
                if let Some(timer) = parse(&entry).ok().and_then(|record| record.timer()) {
                    transaction.writes = timer.parked().deletions();
                    transaction.writes.push(Write::Delete(timer.due_key()));
                }
                transaction.writes.push(Write::Delete(entry.key));
                commits.push(self.commits.commit(transaction));
            }
            try_join_all(commits).await?;
        }
    }

    /// Derives the timer of a parked execution from its record. Looks in every space, because a timer's key names none.
    pub(super) async fn rebuild_timer(&self, id: ExecutionId) -> Result<Option<Timer>, StoreError> {
        // Delayed records come first, because they move to the other prefix.
        for prefix in [RECORDS, EXECUTIONS] {
            let mut after = None::<String>;
            loop {
                let mut page = self.store.list_page(prefix, after.as_deref(), 1).await?;
                let Some(first) = page.pop() else {
                    break;
                };
                let name = first.key.split('/').nth(1).unwrap_or_default();
                if let Ok(space) = name.parse::<Space>()
                    && let Some(stored) = self.read_intact(&space, id).await?
                {
                    return Ok(stored.record.timer());
                }
                after = Some(format!("{prefix}{name}/~").max(first.key));
            }
        }
        Ok(None)
    }

    /// Checks that a delivery of this size fits both the store and the queue, and that etcd has space for new work.
    pub(super) fn check_parked_size(&self, bytes: usize) -> Result<(), Failure> {
        let queue = self.queue.as_ref();
        if let Some(Err(error)) = queue.map(|queue| queue.check_storage()) {
            return Err(Failure::from(&error));
        }
        let batch_max = queue.map_or(usize::MAX, |queue| queue.batch_bytes_max());
        parked::check_size(bytes, batch_max)
    }

    /// Checks the size of a delivery, and reserves storage for it.
    async fn admit_delayed(&self, timer: &Timer) -> Result<(), Error> {
        self.check_parked_size(timer.bytes)?;
        let space = &timer.space;
        let bytes_max = self.settings.delayed_bytes_max.as_u64();
        let reservation = Reservation {
            space,
            function_id: None,
            bytes: parked::charge(timer.bytes),
            bytes_max,
        };
        if self.delayed_usage.reserve(reservation).await?.is_none() {
            return Ok(());
        }
        let why = format!(
            "space {space} has used its share of the {bytes_max} bytes for delayed executions (executions.delayed_bytes_max); those without a delay are still accepted"
        );
        Err(super::overloaded(why).into())
    }

    /// Stores parts of a delivery before its record. Returns the key of a timer that removes them if this node dies.
    async fn store_parts(&self, timer: &Timer, parts: Vec<Write>) -> Result<String, StoreError> {
        let name = format!("{}.partial", timer.id);
        let guard = timer_key(now_ms() + UPLOAD_TIMEOUT_MS, &name);
        self.store.put(&guard, timer.encode(), None).await?;
        for part in parts {
            let transaction = Transaction {
                preconditions: vec![(guard.clone(), Precondition::Present)],
                writes: vec![part],
            };
            self.store.commit(transaction).await?;
        }
        Ok(guard)
    }
}

impl Record {
    /// Whether the execution is waiting for its first attempt.
    pub(super) fn is_unstarted(&self) -> bool {
        self.execution.status == Status::Queued && self.execution.attempts_made == 0
    }

    /// Detaches the parked delivery, if any, and returns the writes that delete it.
    pub(super) fn unpark(&mut self) -> Vec<Write> {
        let Some(timer) = self.timer() else {
            return Vec::new();
        };
        self.parked_bytes = None;
        let mut writes = timer.parked().deletions();
        if self.execution.status.is_end() {
            // A leased timer has another key, and is removed when it fires.
            writes.extend([timer.due_key(), timer.overdue_key()].map(Write::Delete));
        }
        writes
    }

    fn timer(&self) -> Option<Timer> {
        self.parked_bytes.map(|bytes| Timer::of(self, bytes))
    }
}

impl Timer {
    fn of(record: &Record, bytes: usize) -> Self {
        let execution = &record.execution;
        Self {
            space: execution.space.clone(),
            function_id: execution.function_id.clone(),
            id: execution.id,
            has_group: execution.group.is_some(),
            due_ms: execution.not_before_ms.unwrap_or_default(),
            bytes,
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self).expect("a timer can be serialized");
        json.into_boxed_slice().into()
    }

    pub(super) fn parked(&self) -> Parked {
        Parked::new(
            DELAYED_AREA,
            (&self.space, &self.function_id),
            self.id,
            self.bytes,
        )
    }

    pub(super) fn overdue_key(&self) -> String {
        let Self {
            space,
            function_id,
            id,
            due_ms,
            ..
        } = self;
        format!("{OVERDUE}{space}/{function_id}/{due_ms:016}/{id}")
    }

    fn due_key(&self) -> String {
        timer_key(self.due_ms, &self.id.to_string())
    }
}

pub(super) fn record_key(space: &Space, id: ExecutionId) -> String {
    key_under(RECORDS, space, id)
}

/// The key of a timer. With an empty name, it sorts before all timers of this time.
pub(super) fn timer_key(at_ms: u64, name: &str) -> String {
    format!("{TIMERS}{at_ms:016}/{name}")
}
