//! Loads executions from the store, and commits their changes: the head at the revision that was read, and one new entry of the log.

use actors::results::{ResultCounts, ResultLog, WorkKind};
use bytes::Bytes;
use protocol::package::Archive;
use protocol::{ExecutionId, Space};
use serde::{Deserialize, Serialize};
use store::{
    Entry, Error as StoreError, Precondition, Revision, Transaction, Write, retry_on_conflict,
};
use support::clock::now_ms;
use tokio::time::Instant;

use super::cache::Loaded;
use super::failures::Failures;
use super::{Workflows, keys};
use crate::event::Event;
use crate::head::Log;
use crate::summary::Summary;
use crate::{Error, Head, State, Status, TransitionError};

/// Larger entries of the log go to the archives.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Per-key storage overhead in etcd.
const KEY_BYTES: u64 = 128;

/// The size of an id as text.
const ID_BYTES: u64 = 36;

/// An archive counts towards the quota with 1/16 of its size, but at least this much. The quota therefore also limits
/// the archives' disk space and number.
const ARCHIVE_BYTES_MIN: u64 = 16 << 10;

/// Entries of the log that are read at once.
const PAGE_LEN: usize = 500;

/// Whether a change reads the head before it decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Read {
    /// Another node has probably changed the execution.
    First,
    /// Only if it is not cached, or the change is refused or writes nothing.
    IfNeeded,
}

/// The events of one commit.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum LogEntry<E> {
    Events(E),
    /// An archive whose only file contains the entry.
    Archive(Archive),
}

impl Workflows {
    /// Reads the head of an execution.
    ///
    /// # Errors
    /// [`Error::NotFound`], or a store error.
    pub async fn head(&self, space: &Space, id: ExecutionId) -> Result<Head, Error> {
        Ok(self.versioned_head(space, id).await?.0)
    }

    pub(super) async fn versioned_head(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<(Head, Revision), Error> {
        let entry = self.args.store.get(&keys::head(space, id)).await?;
        let entry = entry.ok_or(Error::NotFound(id))?;
        Ok((parse_head(&entry)?, entry.revision))
    }

    /// Applies `decide` to an execution at the current time and commits the result, retrying on conflict.
    ///
    /// # Cancel safety
    /// The change may still be stored. The timer index then recovers any work that was not queued.
    pub(super) async fn change<T>(
        &self,
        key: (&Space, ExecutionId),
        read: Read,
        decide: impl FnMut(&mut State, u64) -> Result<T, TransitionError>,
    ) -> Result<T, Error> {
        self.change_with(key, read, Transaction::default(), decide)
            .await
    }

    /// Like [`Self::change`]. If the execution changes, `more` is part of the same commit.
    pub(super) async fn change_with<T>(
        &self,
        (space, id): (&Space, ExecutionId),
        read: Read,
        more: Transaction,
        mut decide: impl FnMut(&mut State, u64) -> Result<T, TransitionError>,
    ) -> Result<T, Error> {
        let slot = self.cache.slot(space, id);
        let mut cached = slot.loaded.lock().await;
        let mut trusts_cache = read == Read::IfNeeded;
        retry_on_conflict!(format!("execution {id}"), {
            let (mut loaded, is_current) = match cached.take() {
                Some(loaded) if trusts_cache => (loaded, false),
                known => (self.load((space, id), known).await?, true),
            };
            trusts_cache = false;
            let state = &mut loaded.state;
            let now_ms = now_ms();
            let before = state.head.clone();
            let events_len = state.events.len();
            state.advance(self.rules, now_ms);
            let decided = decide(state, now_ms);
            self.conclude(state, &before, now_ms);
            if decided.is_err() || (state.head == before && state.events.len() == events_len) {
                state.roll_back(before, events_len);
                self.cache.keep(&mut cached, loaded);
                if is_current {
                    return Ok(decided?);
                }
                continue;
            }
            let written = self
                .write_with(
                    state,
                    Some((&before, loaded.revision)),
                    events_len,
                    more.clone(),
                )
                .await;
            loaded.committed_at = written.is_ok().then(Instant::now);
            if let Ok(revision) = written {
                loaded.revision = revision;
                let delivery = self.delivery(&loaded.state.head, Some(&before));
                let is_of_check = self.is_of_check(&before);
                if loaded.state.head.status != Status::Running {
                    slot.ended.notify_waiters();
                }
                self.cache.keep(&mut cached, loaded);
                drop(cached);
                self.enqueue(delivery, is_of_check).await;
                return Ok(decided?);
            }
            // If the commit did succeed, the next commit conflicts and reloads the state.
            loaded.state.roll_back(before, events_len);
            self.cache.keep(&mut cached, loaded);
            if !matches!(written, Err(Error::Store(StoreError::Precondition { .. }))) {
                written?;
            }
        })
    }

    /// Stores a new execution, unless its id or its name is taken.
    pub(super) async fn create(&self, state: State) -> Result<Head, Error> {
        self.create_with(state, Transaction::default()).await
    }

    /// Like [`Self::create`], with additional changes in the same commit.
    pub(super) async fn create_with(
        &self,
        mut state: State,
        more: Transaction,
    ) -> Result<Head, Error> {
        state.schedule(state.head.started_at_ms);
        let revision = self.write_with(&mut state, None, 0, more).await?;
        let head = state.head.clone();
        let slot = self.cache.slot(&head.space, head.id);
        let loaded = Loaded {
            state,
            revision,
            committed_at: Some(Instant::now()),
        };
        self.cache.keep(&mut *slot.loaded.lock().await, loaded);
        self.enqueue(self.delivery(&head, None), self.is_of_check(&head))
            .await;
        Ok(head)
    }

    /// Reads the head, and the entries of the log that `known` lacks.
    pub(super) async fn load(
        &self,
        (space, id): (&Space, ExecutionId),
        known: Option<Loaded>,
    ) -> Result<Loaded, Error> {
        let (head, revision) = self.versioned_head(space, id).await?;
        if let Some(state) = State::of_reduced(&head) {
            return Ok(Loaded::read(state, revision));
        }
        if let Some(Loaded { mut state, .. }) = known
            && !state.head.is_reduced()
            && let Some(events) = self.read_log(&head, state.head.log.clone()).await?
            && state.catch_up(head.clone(), events).is_some()
        {
            return Ok(Loaded::read(state, revision));
        }
        let events = self.read_log(&head, Log::default()).await?;
        match events.and_then(|events| State::replay(head, events)) {
            Some(state) => Ok(Loaded::read(state, revision)),
            None => {
                // The execution may have been removed or reduced meanwhile.
                let (head, revision) = self.versioned_head(space, id).await?;
                let state =
                    State::of_reduced(&head).ok_or_else(|| damaged(&keys::log(space, id)))?;
                Ok(Loaded::read(state, revision))
            }
        }
    }

    /// Reads the events after a known prefix of the log. Returns `None` if the stored log does not extend that prefix.
    async fn read_log(&self, head: &Head, known: Log) -> Result<Option<Vec<Event>>, Error> {
        let prefix = keys::log(&head.space, head.id);
        let mut number = known.entries;
        let mut checksum = known.checksum;
        let mut events = Vec::new();
        while number < head.log.entries {
            let after = number.checked_sub(1).map(|last| keys::entry(&prefix, last));
            let len = PAGE_LEN.min((head.log.entries - number) as usize);
            let page = self
                .args
                .store
                .list_page(&prefix, after.as_deref(), len)
                .await?;
            if page.is_empty() {
                return Ok(None);
            }
            for entry in &page {
                (number, checksum) = (number + 1, extend_checksum(checksum, &entry.value));
                events.extend(self.decode(head, entry).await?);
            }
        }
        Ok(((number, checksum) == (head.log.entries, head.log.checksum)).then_some(events))
    }

    /// The events of one entry of the log; none if it is missing.
    pub(super) async fn read_entry(&self, head: &Head, number: u32) -> Result<Vec<Event>, Error> {
        let key = keys::entry(&keys::log(&head.space, head.id), number);
        match self.args.store.get(&key).await? {
            Some(entry) => self.decode(head, &entry).await,
            None => Ok(Vec::new()),
        }
    }

    async fn decode(&self, head: &Head, entry: &Entry) -> Result<Vec<Event>, Error> {
        let mut decoded = rmp_serde::from_slice(&entry.value);
        if let (Ok(LogEntry::Archive(archive)), Some(packages)) = (&decoded, &self.args.packages) {
            let content = Box::pin(packages.read_content(&head.space, *archive)).await;
            let is_unavailable = matches!(content, Err(blob_store::Error::Unavailable(_)));
            self.unreadable
                .record(&head.space, head.id, is_unavailable && !head.is_settled());
            decoded = rmp_serde::from_slice(&content?);
        }
        match decoded {
            Ok(LogEntry::Events(events)) => Ok(events),
            _ => Err(damaged(&entry.key).into()),
        }
    }

    /// Commits the head, the events after the first `stored`, and the indexes. Without `before`, the execution must be new.
    pub(super) async fn write(
        &self,
        state: &mut State,
        before: Option<(&Head, Revision)>,
        stored: usize,
    ) -> Result<Revision, Error> {
        self.write_with(state, before, stored, Transaction::default())
            .await
    }

    async fn write_with(
        &self,
        state: &mut State,
        before: Option<(&Head, Revision)>,
        stored: usize,
        more: Transaction,
    ) -> Result<Revision, Error> {
        if state.head.is_reduced() {
            return Err(TransitionError::Ended(state.head.status).into());
        }
        let bytes_before = before.map_or(0, |(head, _)| head.stored_bytes());
        let log_writes = self
            .append(&mut state.head, &state.events[stored..])
            .await?;
        let head = &state.head;
        let mut transaction = head_transaction(head, before);
        transaction.writes.extend(log_writes);
        transaction.writes.extend(more.writes);
        transaction.preconditions.extend(more.preconditions);
        let revision = self.commits.commit(transaction).await?;
        self.usage
            .resize(&head.space, bytes_before, head.stored_bytes());
        if head.durable.is_some() && before.is_none_or(|(before, _)| before.status != head.status) {
            report(head, &self.failures, &self.results);
        }
        Ok(revision)
    }

    async fn append(&self, head: &mut Head, events: &[Event]) -> Result<Vec<Write>, Error> {
        if events.is_empty() {
            return Ok(Vec::new());
        }
        let space = &head.space;
        let number = head.log.entries;
        let mut writes = Vec::new();
        let mut value = encode(&LogEntry::Events(events));
        if let Some(packages) = self
            .args
            .packages
            .as_ref()
            .filter(|_| value.len() > INLINE_BYTES_MAX)
        {
            let archive = Box::pin(packages.put_content(space, value)).await?;
            value = encode(&LogEntry::<()>::Archive(archive));
            writes.push(Write::Put(
                keys::entry(&keys::archives(space, head.id), number),
                to_json(&archive),
            ));
            head.log.bytes += (archive.size / 16).max(ARCHIVE_BYTES_MIN);
        }
        writes.push(append_entry(head, value));
        Ok(writes)
    }
}

impl Head {
    /// What the execution counts towards `workflows.bytes_max`: its log, and its head with its indexes.
    pub(super) fn stored_bytes(&self) -> u64 {
        if !self.is_reduced() {
            let of_ending = self.ending.as_ref().map_or(0, |ending| ending.bytes());
            return self.log.bytes + 8 * KEY_BYTES + of_ending;
        }
        // The summary, its timer, and the key of its name.
        let of_name = |name: &str| KEY_BYTES + name.len() as u64 + ID_BYTES;
        self.log.bytes + 2 * KEY_BYTES + self.name.as_deref().map_or(0, of_name)
    }
}

/// Adds an encoded entry to the log of a head, and returns its write.
pub(super) fn append_entry(head: &mut Head, value: Bytes) -> Write {
    let key = keys::entry(&keys::log(&head.space, head.id), head.log.entries);
    head.log = Log {
        entries: head.log.entries + 1,
        bytes: head.log.bytes + KEY_BYTES + value.len() as u64,
        checksum: extend_checksum(head.log.checksum, &value),
        summary: None,
    };
    Write::Put(key, value)
}

/// Replaces a head, or creates it, and keeps its indexes in step.
pub(super) fn head_transaction(head: &Head, before: Option<(&Head, Revision)>) -> Transaction {
    record_transaction(to_json(head), head, before)
}

/// Like [`head_transaction`], with `value` as the stored form of the head.
pub(super) fn record_transaction(
    value: Bytes,
    head: &Head,
    before: Option<(&Head, Revision)>,
) -> Transaction {
    let key = keys::head(&head.space, head.id);
    let precondition = before.map_or(Precondition::Absent, |(_, revision)| {
        Precondition::At(revision)
    });
    let mut preconditions = vec![(key.clone(), precondition)];
    if let (None, Some(name)) = (before, &head.name) {
        let key = keys::name(&head.space, &head.function_id, name);
        preconditions.push((key, Precondition::Absent));
    }
    let mut writes = vec![Write::Put(key, value)];
    let mut outdated = before
        .map(|(head, _)| keys::derived(head))
        .unwrap_or_default();
    for (key, value) in keys::derived(head) {
        if outdated.remove(&key).as_ref() != Some(&value) {
            writes.push(Write::Put(key, value));
        }
    }
    writes.extend(outdated.into_keys().map(Write::Delete));
    Transaction {
        preconditions,
        writes,
    }
}

/// Reads a head, which is JSON, or the summary that has replaced it.
pub(super) fn parse_head(entry: &Entry) -> Result<Head, StoreError> {
    if entry.value.starts_with(b"{") {
        return entry.decode().map_err(|_| StoreError::damaged(&entry.key));
    }
    let summary = rmp_serde::from_slice::<Summary>(&entry.value).ok();
    let parsed = summary.zip(keys::parse_head(&entry.key));
    let (summary, (space, id)) = parsed.ok_or_else(|| damaged(&entry.key))?;
    Ok(summary.into_head(space, id, entry.value.len()))
}

/// Reports a damaged record that is not JSON, and returns its error.
pub(super) fn damaged(key: &str) -> StoreError {
    store::report_damage(key, "it is not a valid part of a workflow");
    StoreError::damaged(key)
}

/// Counts a workflow that has entered a status.
fn report(head: &Head, failures: &Failures, results: &ResultLog) {
    let function = (head.space.clone(), head.function_id.clone());
    let status = head.status.to_string().to_lowercase();
    if head.status.is_failure() {
        // Omit the error, because its text comes from the function.
        tracing::info!(execution = %head.id, space = %head.space, function = %head.function_id, status, "workflow failed");
        failures.add(function.clone());
        results.add(
            function,
            WorkKind::Workflow,
            ResultCounts::FAILURE,
            Some(&head.failure_text()),
        );
    } else if head.status == crate::Status::Succeeded {
        results.add(function, WorkKind::Workflow, ResultCounts::SUCCESS, None);
    }
    metrics::counter!("hearth_workflows_total", "status" => status).increment(1);
}

pub(super) fn encode(entry: &LogEntry<impl Serialize>) -> Bytes {
    let bytes = rmp_serde::to_vec_named(entry).expect("events can be serialized");
    // Drop spare capacity, because the embedded store keeps the buffer.
    bytes.into_boxed_slice().into()
}

fn to_json(record: &impl Serialize) -> Bytes {
    let bytes = serde_json::to_vec(record).expect("a record can be serialized");
    bytes.into_boxed_slice().into()
}

fn extend_checksum(checksum: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(checksum);
    hasher.update(bytes);
    hasher.finalize()
}
