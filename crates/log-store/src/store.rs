//! The handle for adding and searching records.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use metrics::Counter;
use parking_lot::{Mutex, RwLock};
use protocol::time::duration_ms;
use protocol::{FunctionId, Space, Version};
use redb::Database;
use serde::Serialize;
use serde::de::DeserializeOwned;
use support::clock::retention_ms;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use crate::buffer::{BufferOutcome, Buffers, Key};
use crate::export::LineSink;
use crate::file;
use crate::record::{Call, CountSeries, FunctionKey, Kind, Line};
use crate::search::{Filter, FoundCall, FoundLine, Search, SearchResults};
use crate::writer::{Request, Writer};

/// The timeout for each phase of a search: queueing and reading.
const STEP_TIME_MAX: Duration = Duration::from_secs(5);
/// The longest that a search takes.
pub const SEARCH_TIME_MAX: Duration = Duration::from_secs(11);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const SEARCHES_MAX: usize = 2;
const REQUESTS_MAX: usize = 64;

/// The file of one node; cheap to clone. The default has no file, and drops all records.
#[derive(Debug, Clone, Default)]
pub struct LogStore(Option<Arc<Handle>>);

/// Where records are kept, and how many.
#[derive(Debug)]
pub struct Args {
    /// The file.
    pub path: PathBuf,
    /// The node's name.
    pub node: String,
    /// How long records are kept.
    pub age_max: Duration,
    /// The limit on the total size of the records.
    pub bytes_max: u64,
    /// `containers.disk_reserve`, which the file does not grow into.
    pub disk_reserve_bytes: Option<u64>,
}

/// Provides the store with function metadata. Never called while adding a record.
pub trait Functions: Send + Sync + fmt::Debug {
    /// Whether records of a function are written and shown. Stored ones stay until they expire or [`LogStore::forget`] is called.
    fn may_exist(&self, space: &str, id: &str) -> bool;

    /// The release that ran this version at a recent time.
    fn release(&self, space: &str, id: &str, version: Option<Version>, at_ms: u64) -> Option<u64>;

    /// The recent times at which the result of [`Self::release`] may have changed.
    fn switch_times_ms(&self) -> Vec<u64>;
}

/// Why a search failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Other searches or the disk took too long.
    #[error("its log store is busy")]
    Busy,
    /// The file cannot be read.
    #[error("its log store cannot be read: {0}")]
    Unavailable(String),
}

#[derive(Debug)]
struct Handle {
    shared: Arc<Shared>,
    requests: SyncSender<Request>,
    searches: Arc<Semaphore>,
    /// One permit per searching space, so that no space monopolizes `searches`. Node-wide searches count as one space.
    space_searches: Mutex<HashMap<Option<Space>, Weak<Semaphore>>>,
}

/// What the handles share with the writer.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) args: Args,
    pub(crate) buffers: Buffers,
    /// Locked for writing only to open, close or compact the file.
    pub(crate) database: RwLock<Option<Database>>,
    pub(crate) functions: OnceLock<Box<dyn Functions>>,
    pub(crate) sink: OnceLock<Arc<dyn LineSink>>,
    pub(crate) is_write_requested: AtomicBool,
    /// This process's first batch number: its start time in microseconds, which exceeds the numbers of earlier
    /// processes.
    pub(crate) first_number: u64,
    dropped: [Counter; 4],
}

impl LogStore {
    /// Starts the writer, which opens the file. Records wait in memory until then.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn start(args: Args) -> std::io::Result<Self> {
        let dropped = ["line", "call", "failed_call", "counts"]
            .map(|kind| metrics::counter!("hearth_log_records_dropped_total", "kind" => kind));
        let since_1970 = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let shared = Arc::new(Shared {
            args,
            buffers: Buffers::default(),
            database: RwLock::new(None),
            functions: OnceLock::new(),
            sink: OnceLock::new(),
            is_write_requested: AtomicBool::new(false),
            first_number: u64::try_from(since_1970.as_micros()).unwrap_or(0),
            dropped,
        });
        let (requests, received) = sync_channel(REQUESTS_MAX);
        let for_writer = Arc::clone(&shared);
        std::thread::Builder::new()
            .name("log-store".to_owned())
            .spawn(move || Writer::new(for_writer).run(&received))?;
        Ok(Self(Some(Arc::new(Handle {
            shared,
            requests,
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
            space_searches: Mutex::default(),
        }))))
    }

    /// Sets the source of function metadata. Only the first call has an effect.
    pub fn set_functions(&self, functions: Box<dyn Functions>) {
        if let Some(handle) = &self.0 {
            handle.shared.functions.get_or_init(|| functions);
        }
    }

    /// Passes all lines to a sink too, unless the store has one already.
    pub fn set_sink(&self, sink: Arc<dyn LineSink>) {
        if let Some(handle) = &self.0 {
            handle.shared.sink.get_or_init(|| sink);
        }
    }

    /// Adds a line. Under overload, those of `stdout` are dropped first.
    pub fn add_line(&self, function: FunctionKey, line: &Line<'_, impl Serialize>) {
        let key = (Some(function), Kind::Lines, None);
        self.add(key, line.at_ms, line, line.stream != "stdout");
    }

    /// Adds a call. Under overload, successful ones are dropped first.
    pub fn add_call(&self, function: FunctionKey, call: &Call<'_>) {
        let is_failure = call.is_failure();
        let kind = if is_failure {
            Kind::FailedCalls
        } else {
            Kind::Calls
        };
        let key = (Some(function), kind, call.version);
        self.add(key, call.started_at_ms, call, is_failure);
    }

    /// Saves the counts of a function, or of the whole node, for a period that began at this time. They replace the counts
    /// that this process saved for the same time.
    pub fn set_counts(
        &self,
        series: CountSeries,
        function: Option<FunctionKey>,
        at_ms: u64,
        counts: &impl Serialize,
    ) {
        let key = (function, series.kind(), None);
        self.add(key, at_ms, &(at_ms, counts), true);
    }

    /// Removes all records of a function.
    pub fn forget(&self, space: &Space, id: &FunctionId) {
        if let Some(handle) = &self.0 {
            handle.shared.buffers.forget((space.clone(), id.clone()));
            handle.request_write();
        }
    }

    /// Lists the functions that have records, including deleted functions.
    ///
    /// # Errors
    /// As [`Self::lines`].
    pub async fn stored_functions(&self) -> Result<BTreeSet<FunctionKey>, Error> {
        let searched = self.search(None, |search| file::read_sizes(search.database));
        let (sizes, _) = searched.await?;
        let names = sizes.into_keys().filter_map(|(space, id, _)| {
            Some((space.parse::<Space>().ok()?, id.parse::<FunctionId>().ok()?))
        });
        Ok(names.collect())
    }

    /// Finds the newest lines that pass a filter.
    ///
    /// # Errors
    /// When the file cannot be searched now.
    pub async fn lines(&self, filter: Filter) -> Result<SearchResults<FoundLine>, Error> {
        let space = Some(filter.space.clone());
        let searched = self.search(space, move |search| search.lines(&filter, false));
        let (mut found, is_complete) = searched.await?;
        found.is_partial |= !is_complete;
        Ok(found)
    }

    /// Finds the newest lines that pass a filter among those that earlier processes stored.
    ///
    /// # Errors
    /// As [`Self::lines`].
    pub async fn earlier_lines(&self, filter: Filter) -> Result<Vec<FoundLine>, Error> {
        let space = Some(filter.space.clone());
        let searched = self.search(space, move |search| search.lines(&filter, true));
        Ok(searched.await?.0.records)
    }

    /// Finds the oldest lines of the filter's function. The result is truncated if newer ones pass the filter too.
    ///
    /// # Errors
    /// As [`Self::lines`].
    pub async fn oldest_lines(&self, filter: Filter) -> Result<SearchResults<FoundLine>, Error> {
        let space = Some(filter.space.clone());
        let searched = self.search(space, move |search| search.oldest_lines(&filter));
        let (mut found, is_complete) = searched.await?;
        found.is_partial |= !is_complete;
        Ok(found)
    }

    /// Finds the newest calls that pass a filter.
    ///
    /// # Errors
    /// As [`Self::lines`].
    pub async fn calls(&self, filter: Filter) -> Result<SearchResults<FoundCall>, Error> {
        let space = Some(filter.space.clone());
        let searched = self.search(space, move |search| search.calls(&filter));
        let (mut found, is_complete) = searched.await?;
        found.is_partial |= !is_complete;
        Ok(found)
    }

    /// Sums up the counts since a time: of a function, of all in a space, or of the whole node. `add` gets each with its time.
    ///
    /// # Errors
    /// As [`Self::lines`], and when not all were read.
    pub async fn sum_counts<T: DeserializeOwned + 'static, Sum: Default + Send + 'static>(
        &self,
        (space, function): (Option<Space>, Option<FunctionId>),
        since_ms: u64,
        add: impl Fn(&mut Sum, u64, T) + Send + 'static,
    ) -> Result<Sum, Error> {
        let searched = self.search(space.clone(), move |search| {
            let mut sum = Sum::default();
            let space = space.as_ref().map_or("", Space::as_str);
            let function = function.as_ref().map(FunctionId::as_str);
            let add = |at_ms: u64, counts: T| add(&mut sum, at_ms, counts);
            let is_whole = search.counts((space, function), since_ms, add)?;
            Ok(is_whole.then_some(sum))
        });
        searched.await?.0.ok_or(Error::Busy)
    }

    /// Reads the records that earlier processes saved in a series since a time, each with its function and time.
    ///
    /// # Errors
    /// As [`Self::sum_counts`].
    pub async fn earlier_counts<T: DeserializeOwned + Send + 'static>(
        &self,
        series: CountSeries,
        since_ms: u64,
    ) -> Result<Vec<(Option<FunctionKey>, u64, T)>, Error> {
        let searched = self.search(None, move |search| {
            let mut found = Vec::new();
            let is_whole =
                search.earlier_counts(series.kind(), since_ms, |key, at_ms, counts| {
                    found.push((key, at_ms, counts));
                })?;
            Ok(is_whole.then_some(found))
        });
        searched.await?.0.ok_or(Error::Busy)
    }

    /// Writes the last records and closes the file. Waits a few seconds at most.
    pub async fn close(&self) {
        let Some(handle) = &self.0 else { return };
        let (reply, closed) = oneshot::channel();
        let is_asked = handle.requests.try_send(Request::Close(reply)).is_ok();
        if is_asked && timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            tracing::warn!("the last logs and calls were not written in time");
        }
    }

    fn add(&self, key: Key, at_ms: u64, record: &impl Serialize, is_important: bool) {
        let Some(handle) = &self.0 else { return };
        let kind = key.1;
        match handle.shared.buffers.add(key, at_ms, record, is_important) {
            BufferOutcome::Kept if !matches!(kind, Kind::FailedCalls | Kind::Heartbeats) => {}
            BufferOutcome::Kept | BufferOutcome::Filling => handle.request_write(),
            BufferOutcome::Dropped => handle.shared.count_dropped(kind, 1),
        }
    }

    /// Flushes the buffers, then reads the file on a blocking thread. Also returns whether the flush succeeded.
    async fn search<T: Send + 'static>(
        &self,
        space: Option<Space>,
        read: impl FnOnce(&Search<'_>) -> Result<T, redb::Error> + Send + 'static,
    ) -> Result<(T, bool), Error> {
        let closed = || Error::Unavailable("it is closed".to_owned());
        let handle = self.0.as_ref().ok_or_else(closed)?;
        let of_space = handle.searches_of(space);
        let turn = async move {
            let space_permit = of_space.acquire_owned().await.map_err(|_| closed())?;
            let permit = Arc::clone(&handle.searches).acquire_owned().await;
            let permit = permit.map_err(|_| closed())?;
            let (reply, flushed) = oneshot::channel();
            let asked = handle.requests.try_send(Request::Flush(reply));
            asked.map_err(|_| Error::Busy)?;
            let is_complete = flushed.await.map_err(|_| closed())??;
            Ok::<_, Error>(((space_permit, permit), is_complete))
        };
        let turn = timeout(STEP_TIME_MAX, turn).await;
        let (permits, is_complete) = turn.map_err(|_| Error::Busy)??;
        let shared = Arc::clone(&handle.shared);
        let reading = tokio::task::spawn_blocking(move || {
            let _permits = permits;
            let deadline = Instant::now() + STEP_TIME_MAX;
            let database = shared.database.read();
            let search = Search {
                shared: &shared,
                database: database.as_ref().ok_or_else(closed)?,
                deadline,
            };
            read(&search).map_err(|error| Error::Unavailable(error.to_string()))
        });
        let read = timeout(SEARCH_TIME_MAX - STEP_TIME_MAX, reading).await;
        let read = read.map_err(|_| Error::Busy)?;
        let found = read.map_err(|_| Error::Unavailable("the file is damaged".to_owned()))??;
        Ok((found, is_complete))
    }
}

impl Handle {
    fn searches_of(&self, space: Option<Space>) -> Arc<Semaphore> {
        let mut all = self.space_searches.lock();
        if let Some(in_use) = all.get(&space).and_then(Weak::upgrade) {
            return in_use;
        }
        all.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(1));
        all.insert(space, Arc::downgrade(&semaphore));
        semaphore
    }

    /// Wakes the writer, once between two writes.
    fn request_write(&self) {
        let is_requested = &self.shared.is_write_requested;
        if !is_requested.load(Relaxed) && !is_requested.swap(true, Relaxed) {
            // If the channel is full, the writer will wake up anyway.
            let _ = self.requests.try_send(Request::WriteSoon);
        }
    }
}

impl Shared {
    /// Whether the records of this function are wanted. Those of the whole node always are.
    pub(crate) fn exists(&self, space: &str, id: &str) -> bool {
        let functions = self.functions.get();
        space.is_empty() || functions.is_none_or(|all| all.may_exist(space, id))
    }

    /// The time up to which records are too old.
    pub(crate) fn expired_ms(&self) -> u64 {
        retention_ms().saturating_sub(duration_ms(self.args.age_max))
    }

    pub(crate) fn count_dropped(&self, kind: Kind, count: u64) {
        let kind = if kind.is_counts() { Kind::Counts } else { kind };
        self.dropped[kind as usize].increment(count);
    }
}
