//! Maintains the cluster time of `support::clock`. Nodes publish their clocks in the store, and each node computes the
//! time from them in `agreement`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use config::{Keyring, Settings};
use futures_util::future::{BoxFuture, OptionFuture};
use protocol::NodeId;
use protocol::time::{duration_ms, format_duration};
use serde::{Deserialize, Serialize};
use support::clock::{self, Offsets};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::{Change, Entry, Follower, Listing, Store, WatchEvent};

mod agreement;
mod heartbeats;

use agreement::{Agreement, Reading, SavedTime};
pub use heartbeats::{Heartbeat, Heartbeats};

/// A record's key ends with the ID of its node.
const PREFIX: &str = "scheduler/clocks/";
/// The file in the data directory with the last time that this node knew.
const FILE: &str = "clock.json";

/// Interval between reads of the local clock.
const TICK: Duration = Duration::from_millis(250);
const SAVE_INTERVAL: Duration = Duration::from_mins(10);
/// How long a starting node waits for the store.
const LISTING_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a starting node waits for its peers' clocks. Running peers respond immediately.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Every node receives every record, so the publication interval grows with each group of this many peers.
const PEERS_PER_INTERVAL: usize = 16;
/// Age at which a node's clock record is deleted.
const RECORD_AGE_MAX: Duration = Duration::from_hours(7 * 24);

/// The stored clock of a node. Times are milliseconds since 1970.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    /// The machine's own clock.
    clock_ms: u64,
    /// The cluster time, if a majority of the clocks has confirmed it to this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    agreed_ms: Option<u64>,
    /// Whether the node just started or its clock was stepped, which invalidates its earlier readings. Peers respond by
    /// publishing their own clocks.
    #[serde(default)]
    is_new: bool,
    /// Absent in records from before version 0.2.
    #[serde(default)]
    node: Option<Heartbeat>,
}

struct ClockSync {
    store: Arc<dyn Store>,
    key: String,
    node_name: String,
    cluster_id: String,
    keyring: watch::Receiver<Keyring>,
    heartbeats: watch::Sender<Option<BTreeMap<String, Heartbeat>>>,
    file: PathBuf,
    interval: Duration,
    skew_max: Duration,
    agreement: Agreement,
    /// The deadline and the number of peer clocks that a starting node waits for. `None` once the time is known.
    waiting: Option<(Instant, usize)>,
    /// The local clock's offset in the last successfully published record.
    published_us: Option<i64>,
    publish_at: Option<Instant>,
    /// When the latest publication began.
    publishing_since: Instant,
    save_at: Instant,
    skewed: FailureLog,
    tracker: TaskTracker,
}

/// Maintains the cluster time until `stop`. Returns once the time is known, or if the store does not respond.
pub async fn start(
    settings: &Settings,
    node_id: &NodeId,
    keyring: watch::Receiver<Keyring>,
    store: &Arc<dyn Store>,
    (tracker, stop): (&TaskTracker, &CancellationToken),
) -> Heartbeats {
    let own_us = clock::local_offset_us();
    clock::assume(own_us);
    let file = settings.node.data_dir.join(FILE);
    let skew_max = settings.schedules.clock_skew_max;
    let saved = read(&file).await;
    let keeper = ClockSync {
        store: Arc::clone(store),
        key: format!("{PREFIX}{node_id}"),
        node_name: settings.node.name.clone(),
        cluster_id: settings.cluster.id.clone(),
        keyring,
        heartbeats: watch::Sender::default(),
        file,
        interval: settings.schedules.clock_interval,
        skew_max,
        agreement: Agreement::new(skew_max, (own_us, clock::boot_us()), saved),
        waiting: None,
        published_us: None,
        publish_at: None,
        publishing_since: Instant::now(),
        save_at: Instant::now(),
        skewed: FailureLog::default(),
        tracker: tracker.clone(),
    };
    let heartbeats = keeper.heartbeats.subscribe();
    let (listed, has_listed) = oneshot::channel();
    let run = Box::pin(keeper.run(listed));
    tracker.spawn(stop.clone().run_until_cancelled_owned(run));
    if timeout(LISTING_TIMEOUT, has_listed).await.is_ok() {
        // This only times out if the node is stopping.
        let _ = timeout(ANSWER_TIMEOUT * 2, clock::wait_until_known()).await;
    }
    heartbeats
}

impl ClockSync {
    async fn run(mut self, listed: oneshot::Sender<()>) {
        let mut follower = None;
        if self.store.etcd().is_some() {
            let (listing, changes) = tokio::select! {
                started = Follower::start(&self.store, PREFIX) => started,
                never = follow_own_clock() => match never {},
            };
            self.on_first_listing(&listing);
            self.heartbeats.send_replace(Some(BTreeMap::new()));
            follower = Some(changes);
        }
        self.update();
        // The receiver is gone if `start` stopped waiting.
        let _ = listed.send(());
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut publishing = None;
        loop {
            if publishing.is_none() && self.publish_at.is_some_and(|at| at <= Instant::now()) {
                publishing = Some(self.publish());
            }
            tokio::select! {
                _ = tick.tick() => {}
                Some(events) = OptionFuture::from(follower.as_mut().map(Follower::next)) => {
                    events.into_iter().for_each(|event| self.on_event(event));
                }
                Some(published_us) = OptionFuture::from(publishing.as_mut()) => {
                    publishing = None;
                    self.on_published(published_us);
                }
            }
            self.update();
        }
    }

    /// Starts waiting for peer clocks, unless a recent peer record shows that the local clock is about right.
    fn on_first_listing(&mut self, listing: &Listing) {
        let others = listing.entries.iter().filter(|entry| entry.key != self.key);
        let own_ms = clock::local_ms();
        let skew_ms = duration_ms(self.skew_max);
        let recent = own_ms.saturating_sub(duration_ms(self.interval) + skew_ms)..=own_ms + skew_ms;
        let mut records = others.clone().filter_map(parse);
        let is_plausible = records.any(|record| recent.contains(&record.clock_ms));
        // Two other clocks outvote this one.
        let awaited = others.count().min(2);
        if awaited > 0 && !is_plausible {
            self.waiting = Some((Instant::now() + ANSWER_TIMEOUT, awaited));
        }
        self.publish_at = Some(Instant::now());
    }

    fn on_event(&mut self, event: WatchEvent) {
        match event {
            // The records of a reset are of unknown age, so ask the peers to publish again.
            WatchEvent::Reset(_) => {
                (self.published_us, self.publish_at) = (None, Some(Instant::now()));
            }
            WatchEvent::Changes { changes, .. } => {
                for change in changes {
                    if let Change::Put(entry) = change {
                        self.on_record(&entry);
                    }
                }
            }
        }
    }

    fn on_record(&mut self, entry: &Entry) {
        let Some(record) = parse(entry).filter(|_| entry.key != self.key) else {
            return;
        };
        if let Some(node) = record.node
            && !self.heartbeats.is_closed()
        {
            self.heartbeats.send_modify(|nodes| {
                nodes
                    .get_or_insert_default()
                    .insert(entry.key.clone(), node);
            });
        }
        let boot_us = clock::boot_us();
        let reading = Reading {
            offset_us: agreement::offset_of(record.clock_ms, boot_us),
            agreed_us: (record.agreed_ms).map(|agreed_ms| agreement::offset_of(agreed_ms, boot_us)),
            is_new: record.is_new,
        };
        if self.agreement.record(&entry.key, reading) {
            self.publish_at = Some(Instant::now());
        }
    }

    /// Writes this node's record, and returns the published clock offset on success.
    fn publish(&mut self) -> BoxFuture<'static, Option<i64>> {
        let own_us = clock::local_offset_us();
        let record = Record {
            clock_ms: clock::local_ms(),
            agreed_ms: self.agreement.is_confirmed().then(clock::now_ms),
            is_new: self.published_us.is_none(),
            node: Some(Heartbeat {
                name: self.node_name.clone(),
                secret_ids: self.keyring.borrow().ids(&self.cluster_id),
            }),
        };
        self.publishing_since = Instant::now();
        let intervals = u32::try_from(1 + self.agreement.peers() / PEERS_PER_INTERVAL);
        self.publish_at = Some(Instant::now() + self.interval * intervals.unwrap_or(1));
        let value = serde_json::to_vec(&record).expect("numbers and strings can be serialized");
        let store = Arc::clone(&self.store);
        let key = self.key.clone();
        Box::pin(async move {
            let written = store.put(&key, value.into(), None).await;
            let failed = |error: &_| tracing::debug!(%error, "publishing this node's clock failed");
            written.inspect_err(failed).ok().map(|_| own_us)
        })
    }

    fn on_published(&mut self, own_us: Option<i64>) {
        if own_us.is_none() {
            return;
        }
        self.published_us = own_us;
        self.agreement.count_publication();
        // Without peers, stop publishing. A node that starts later triggers the next publication.
        if self.agreement.peers() == 0 {
            self.publish_at = None;
        }
        // A delayed write, for example during an etcd election, makes this clock appear to be behind.
        if self.publishing_since.elapsed() > self.skew_max / 2 {
            self.publish_at = Some(Instant::now());
        }
    }

    fn update(&mut self) {
        let now = Instant::now();
        let own_us = clock::local_offset_us();
        let is_set = |published_us: i64| !self.agreement.is_near(published_us, own_us);
        if self.published_us.is_some_and(is_set) {
            (self.published_us, self.publish_at) = (None, Some(now));
        }
        let peers = self.agreement.peers();
        self.waiting
            .take_if(|(until, awaited)| now >= *until || peers >= *awaited);
        if self.waiting.is_some() {
            return clock::assume(own_us);
        }
        let was_lagging = clock::is_known() && clock::retention_lag_ms() > 0;
        let offsets = self.agreement.update(own_us, clock::boot_us());
        clock::set(offsets);
        self.report_skew(own_us, offsets, now);
        let lag = Duration::from_secs(clock::retention_lag_ms() / 1000);
        if !was_lagging && !lag.is_zero() {
            tracing::warn!(
                by = %format_duration(lag),
                "the clock has jumped ahead, and too few other nodes confirm it: for a day, old records are deleted by the time before the jump"
            );
        }
        if now >= self.save_at || was_lagging == lag.is_zero() {
            self.save_at = now + SAVE_INTERVAL;
            self.save();
        }
    }

    fn report_skew(&mut self, own_us: i64, offsets: Offsets, now: Instant) {
        let skew = Duration::from_micros(own_us.abs_diff(offsets.time_us));
        let (sign, how) = if own_us < offsets.time_us {
            (-1.0, "behind")
        } else {
            (1.0, "ahead of")
        };
        metrics::gauge!("hearth_clock_skew_seconds").set(sign * skew.as_secs_f64());
        if skew <= self.skew_max {
            self.skewed.reset(now);
        } else if let Some(FailureSummary { seconds, .. }) = self.skewed.record(now) {
            tracing::error!(
                skew_seconds = skew.as_secs_f64(),
                seconds,
                "this node's clock is {how} the clocks of the other nodes, which it follows: correct it"
            );
        }
    }

    /// Saves the time, and deletes the records of nodes that are long gone.
    fn save(&self) {
        let saved = self.agreement.saved(clock::boot_us());
        let text = serde_json::to_string(&saved).expect("numbers can be serialized");
        let file = self.file.clone();
        self.tracker.spawn_blocking(move || {
            if let Err(error) = support::files::replace(&file, text) {
                tracing::debug!(%error, file = FILE, "saving the time failed");
            }
        });
        if self.agreement.is_confirmed() {
            let store = Arc::clone(&self.store);
            self.tracker.spawn(async move {
                if let Err(error) = delete_old_records(&*store).await {
                    tracing::debug!(%error, "deleting the clocks of former nodes failed");
                }
            });
        }
    }
}

/// Follows the local clock until the store responds. The store may be unreachable only because a wrong clock makes the
/// node's certificate invalid.
async fn follow_own_clock() -> ! {
    loop {
        clock::assume(clock::local_offset_us());
        sleep(TICK).await;
    }
}

async fn delete_old_records(store: &dyn Store) -> Result<(), crate::Error> {
    let oldest_ms = clock::retention_ms().saturating_sub(duration_ms(RECORD_AGE_MAX));
    for entry in store.list(PREFIX).await?.entries {
        if parse(&entry)
            .is_none_or(|record| record.agreed_ms.unwrap_or(record.clock_ms) < oldest_ms)
        {
            store.delete(&entry.key, None).await?;
        }
    }
    Ok(())
}

fn parse(entry: &Entry) -> Option<Record> {
    entry.decode().ok()
}

async fn read(file: &Path) -> Option<SavedTime> {
    serde_json::from_slice(&tokio::fs::read(file).await.ok()?).ok()
}
