//! The etcd store: the records of a cluster, shared by its nodes.
//!
//! Every key begins with `<prefix>/<cluster id>/`, which callers never see. The members of etcd are in `crate::etcd`, writes that
//! happen exactly once in `commit`, the watch in `watcher`, and the comparison of histories in `checkpoint`.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use config::settings::EtcdSettings;
use etcd_client::{GetOptions, KeyValue, ResponseHeader, Txn, TxnOp, TxnOpResponse};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use self::outage::OutageLog;
use self::silence::HangDetector;
use self::watcher::{LastResponse, WatchTimeouts, Watcher};
use crate::etcd::{Member, Members, range_end};
use crate::{
    Checkpoint, Comparison, Entry, Error, History, Listing, Revision, Store, Transaction,
    WATCH_BUFFER, Watch,
};

mod checkpoint;
mod commit;
mod growth;
mod outage;
mod silence;
mod watcher;

/// The key prefix reserved for transaction markers.
const MARKERS: &str = ".commits/";

/// A store shared by the nodes of a cluster.
#[derive(Debug)]
pub struct EtcdStore {
    cluster: Arc<Cluster>,
    timeouts: WatchTimeouts,
    tasks: TaskTracker,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

/// The records of one cluster, and the members that store them.
#[derive(Debug)]
struct Cluster {
    members: Members,
    /// The prefix of every key.
    root: String,
    /// The highest revision seen in any response.
    newest: AtomicI64,
    /// When each running watch last received a response.
    watches: Mutex<Vec<Weak<LastResponse>>>,
    outage: Mutex<OutageLog>,
    silence: HangDetector,
    history: History,
}

impl EtcdStore {
    /// Creates the store of one cluster. It connects when it is first used, so that a node can start while etcd is down.
    /// [`EtcdStore::check_access`] checks whether etcd lets this node in.
    ///
    /// # Errors
    /// When there is no endpoint, or a file of the settings is unreadable or invalid.
    pub async fn connect(settings: &EtcdSettings, cluster_id: &str) -> Result<Self, Error> {
        Self::connect_with_history(settings, cluster_id, History::default()).await
    }

    /// Like [`EtcdStore::connect`], with the history saved by the node's previous run.
    ///
    /// # Errors
    /// See [`EtcdStore::connect`].
    pub async fn connect_with_history(
        settings: &EtcdSettings,
        cluster_id: &str,
        history: History,
    ) -> Result<Self, Error> {
        let stop = CancellationToken::new();
        Ok(Self {
            cluster: Arc::new(Cluster {
                members: Members::new(settings).await?,
                root: format!("{}/{cluster_id}/", settings.prefix),
                newest: AtomicI64::new(0),
                watches: Mutex::default(),
                outage: Mutex::default(),
                silence: HangDetector::default(),
                history,
            }),
            timeouts: WatchTimeouts {
                progress_interval: settings.watch_progress_interval,
                silence_max: settings.watch_silence_max,
                backoff_max: settings.backoff_max,
            },
            tasks: TaskTracker::new(),
            _stop_on_drop: stop.clone().drop_guard(),
            stop,
        })
    }

    /// Checks that etcd lets this node read the cluster's records. Succeeds if etcd is unreachable.
    ///
    /// # Errors
    /// Fails if etcd rejects the configured credentials, or requires credentials and none are set.
    pub async fn check_access(&self) -> Result<(), Error> {
        let cluster = &self.cluster;
        cluster.members.check_access(&cluster.root).await
    }
}

#[boxed_async]
impl Store for EtcdStore {
    fn etcd(&self) -> Option<&Members> {
        Some(&self.cluster.members)
    }

    async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        let time = self.cluster.members.operation_timeout();
        self.cluster.get(key, time).await
    }

    async fn get_within(&self, key: &str, timeout: Duration) -> Result<Option<Entry>, Error> {
        let started_at = self.cluster.silence.check(&self.cluster.members)?;
        let answer = self.cluster.get(key, timeout).await;
        if self.is_only_slow(started_at, timeout, &answer) {
            self.get(key).await
        } else {
            answer
        }
    }

    async fn list(&self, prefix: &str) -> Result<Listing, Error> {
        let time = self.cluster.members.operation_timeout();
        self.cluster.list(prefix, time).await
    }

    async fn list_within(&self, prefix: &str, timeout: Duration) -> Result<Listing, Error> {
        let started_at = self.cluster.silence.check(&self.cluster.members)?;
        let answer = self.cluster.list(prefix, timeout).await;
        if self.is_only_slow(started_at, timeout, &answer) {
            self.list(prefix).await
        } else {
            answer
        }
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        self.cluster.list_page(prefix, (after, None), max).await
    }

    async fn list_range(
        &self,
        prefix: &str,
        (after, before): (Option<&str>, &str),
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        self.cluster
            .list_page(prefix, (after, Some(before)), max)
            .await
    }

    async fn list_first_pages(&self, pages: &[(String, usize)]) -> Result<Vec<Vec<Entry>>, Error> {
        self.cluster.list_first_pages(pages).await
    }

    async fn count(&self, prefix: &str) -> Result<usize, Error> {
        self.cluster.count(prefix).await
    }

    async fn revision(&self) -> Result<Revision, Error> {
        self.cluster.revision().await
    }

    async fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        self.cluster.commit(transaction).await
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        let (sender, receiver) = mpsc::channel(WATCH_BUFFER);
        let last_response = self.cluster.new_watch();
        let watcher = Watcher::new(
            Arc::clone(&self.cluster),
            self.timeouts,
            prefix.to_owned(),
            after,
            sender.clone(),
            last_response,
        );
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = sender.closed() => {}
                () = watcher.run() => {}
            }
        });
        receiver
    }

    fn staleness(&self) -> Duration {
        self.cluster.staleness()
    }

    fn history(&self) -> History {
        self.cluster.history.clone()
    }

    async fn compare_history(&self, known: Option<Checkpoint>) -> Result<Comparison, Error> {
        self.cluster.compare_history(known).await
    }
}

impl Cluster {
    fn full_key(&self, key: &str) -> String {
        format!("{}{key}", self.root)
    }

    fn marker(&self, index: u32) -> String {
        format!("{}{MARKERS}{index:04}", self.root)
    }

    /// Strips the cluster's prefix from a key. Returns `None` for markers and foreign keys.
    fn strip_root<'a>(&self, key: &'a [u8]) -> Option<&'a str> {
        let key = std::str::from_utf8(key)
            .ok()?
            .strip_prefix(self.root.as_str())?;
        (!key.starts_with(MARKERS)).then_some(key)
    }

    fn entry(&self, record: KeyValue) -> Option<Entry> {
        let revision = Revision(u64::try_from(record.mod_revision()).unwrap_or_default());
        let (key, value) = record.into_key_value();
        let key = self.strip_root(&key)?.to_owned();
        Some(Entry {
            key,
            value: Bytes::from(value),
            revision,
        })
    }

    /// Records and returns the revision in a response header.
    fn record_header(&self, header: Option<&ResponseHeader>) -> Revision {
        let revision = header.map_or(0, ResponseHeader::revision);
        self.newest.fetch_max(revision, Ordering::Relaxed);
        Revision(u64::try_from(revision).unwrap_or_default())
    }

    fn new_watch(&self) -> Arc<LastResponse> {
        let last_response = Arc::new(LastResponse::default());
        let mut watches = self.watches.lock();
        watches.retain(|last_response| last_response.strong_count() > 0);
        watches.push(Arc::downgrade(&last_response));
        last_response
    }

    /// The longest time that any watch has gone without a response; zero if there is no watch.
    fn staleness(&self) -> Duration {
        let watches = self.watches.lock();
        watches
            .iter()
            .filter_map(Weak::upgrade)
            .map(|last_response| last_response.elapsed())
            .max()
            .unwrap_or_default()
    }

    fn export_staleness(&self) {
        metrics::gauge!("hearth_store_staleness_seconds").set(self.staleness().as_secs_f64());
    }

    fn newest(&self) -> i64 {
        self.newest.load(Ordering::Relaxed)
    }

    async fn get(&self, key: &str, time: Duration) -> Result<Option<Entry>, Error> {
        let key = self.full_key(key);
        let get = async |member: Arc<Member>| {
            let response = member.kv().await?.get(key.as_str(), None).await?;
            self.record_header(response.header());
            Ok(response)
        };
        let mut response = self.members.read_within(time, get).await?;
        Ok(response
            .take_kvs()
            .pop()
            .and_then(|record| self.entry(record)))
    }

    /// All records under a prefix at one revision. `time` is the timeout of each page.
    async fn list(&self, prefix: &str, time: Duration) -> Result<Listing, Error> {
        let from = self.full_key(prefix).into_bytes();
        let end = range_end(&from);
        let listed = self.members.list(&from, &end, usize::MAX, time).await?;
        let revision = self.record_header(listed.header.as_ref());
        let entries = listed.records.into_iter();
        Ok(Listing {
            entries: entries.filter_map(|record| self.entry(record)).collect(),
            revision,
        })
    }

    async fn list_page(
        &self,
        prefix: &str,
        (after, before): (Option<&str>, Option<&str>),
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        let prefix = self.full_key(prefix).into_bytes();
        let mut end = range_end(&prefix);
        if let Some(before) = before {
            end = end.min(self.full_key(before).into_bytes());
        }
        let from = match after {
            // The next possible key.
            Some(after) => format!("{}\0", self.full_key(after))
                .into_bytes()
                .max(prefix),
            None => prefix,
        };
        let time = self.members.operation_timeout();
        let listed = self.members.list(&from, &end, max, time).await?;
        self.record_header(listed.header.as_ref());
        let entries = listed.records.into_iter();
        Ok(entries.filter_map(|record| self.entry(record)).collect())
    }

    async fn list_first_pages(&self, pages: &[(String, usize)]) -> Result<Vec<Vec<Entry>>, Error> {
        let range = |(prefix, max): &(String, usize)| {
            // etcd treats a limit of zero as unlimited.
            let limit = i64::try_from(*max).unwrap_or(i64::MAX).max(1);
            let options = GetOptions::new().with_prefix().with_limit(limit);
            TxnOp::get(self.full_key(prefix), Some(options))
        };
        let read = async |member: Arc<Member>| {
            let request = Txn::new().and_then(Vec::from_iter(pages.iter().map(range)));
            member.kv().await?.txn(request).await
        };
        let response = self.members.read(read).await?;
        self.record_header(response.header());
        let answers = response.op_responses().into_iter().zip(pages);
        let listed = answers.map(|(answer, (_, max))| {
            let TxnOpResponse::Get(mut page) = answer else {
                return Vec::new();
            };
            let records = page.take_kvs().into_iter().take(*max);
            records.filter_map(|record| self.entry(record)).collect()
        });
        Ok(listed.collect())
    }

    async fn count(&self, prefix: &str) -> Result<usize, Error> {
        let prefix = self.full_key(prefix);
        let count = async |member: Arc<Member>| {
            let options = GetOptions::new().with_prefix().with_count_only();
            let mut client = member.kv().await?;
            let response = client.get(prefix.as_str(), Some(options)).await?;
            self.record_header(response.header());
            Ok(usize::try_from(response.count()).unwrap_or(usize::MAX))
        };
        self.members.read(count).await
    }

    /// The current revision of the cluster, not only of one member.
    async fn revision(&self) -> Result<Revision, Error> {
        let head = async |member: Arc<Member>| {
            let options = GetOptions::new().with_count_only();
            let response = member
                .kv()
                .await?
                .get(self.root.as_str(), Some(options))
                .await?;
            Ok(self.record_header(response.header()))
        };
        self.members.read(head).await
    }
}
