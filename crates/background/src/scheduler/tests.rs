//! Several schedulers on one store, on a paused clock.

use std::cell::Cell;

use catalog::progress::Progress;
use catalog::registry::RegisteredSchedule;
use catalog::snapshot::Publisher;
use cluster::membership::scripted::{member, members};
use parking_lot::Mutex;
use serde_json::json;
use store::{FaultyStore, MemoryStore, Precondition};

use super::*;
use crate::fixtures::until;

/// The clocks' time when the first test of a thread begins.
const BEGUN_MS: u64 = 1_700_000_000_400;

thread_local! {
    static BEGUN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// A correct clock, which follows tokio's.
fn correct() -> u64 {
    let now = Instant::now();
    let begun = BEGUN.get().unwrap_or_else(|| {
        BEGUN.set(Some(now));
        now
    });
    BEGUN_MS + u64::try_from(now.duration_since(begun).as_millis()).unwrap()
}

fn node_id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// A node: its name, and whether its queue is full.
type Launch = (&'static str, bool);

/// The fired slots: node, slot, and the time by the correct clock.
type Fires = Arc<Mutex<Vec<(&'static str, u64, u64)>>>;

#[derive(Debug)]
struct RecordingFire {
    node: &'static str,
    fires: Fires,
    refuses: bool,
}

#[boxed_async]
impl Fire for RecordingFire {
    async fn fire(&self, slot: &Slot) -> Result<SlotOutcome, Failure> {
        if self.refuses {
            let code = protocol::ErrorCode::Overloaded;
            let component = protocol::Component::Queue;
            return Err(Failure::new(
                code,
                component,
                protocol::Effect::Refused,
                "full",
            ));
        }
        self.fires.lock().push((self.node, slot.slot_ms, correct()));
        Ok(SlotOutcome::Queued)
    }
}

/// Nodes on one store that know each other.
struct Cluster {
    store: Arc<MemoryStore>,
    registry: Publisher<Registry>,
    fires: Fires,
    paused: watch::Sender<bool>,
    nodes: Vec<Scheduler>,
}

impl Cluster {
    async fn start(nodes: &[Launch]) -> Self {
        let registry = Publisher::new(Registry {
            is_loaded: true,
            ..Registry::default()
        });
        let mut cluster = Self {
            store: Arc::new(MemoryStore::new()),
            registry,
            fires: Fires::default(),
            paused: watch::Sender::new(false),
            nodes: Vec::new(),
        };
        cluster
            .create(&json!({"scheduleId": "a", "every": "1s", "eventType": "tick"}))
            .await;
        for launch in nodes {
            let others = nodes.iter().map(|(other, ..)| *other);
            let others: Vec<_> = others.filter(|other| *other != launch.0).collect();
            let store = Arc::clone(&cluster.store);
            cluster.launch(*launch, &others, store);
        }
        cluster
    }

    fn launch(&mut self, (name, refuses): Launch, others: &[&str], store: Arc<dyn Store>) {
        let others = members(others.iter().map(|other| member(other, &[])));
        let (sender, receiver) = watch::channel(others);
        // The members never change here.
        std::mem::forget(sender);
        self.nodes.push(Scheduler::start(Args {
            settings: SchedulesSettings::default(),
            node_id: node_id(name),
            node_name: name.into(),
            generation: Generation(1),
            store,
            registry: self.registry.reader(),
            members: receiver,
            paused: self.paused.subscribe(),
            fire: Arc::new(RecordingFire {
                node: name,
                fires: Arc::clone(&self.fires),
                refuses,
            }),
            clock: correct,
        }));
    }

    /// Stores a schedule, and adds it to the registry of every node.
    async fn create(&self, record: &serde_json::Value) {
        let schedule =
            ScheduleRecord::parse("default", None, record.to_string().as_bytes()).unwrap();
        let key = format!("schedules/default/{}", schedule.schedule_id);
        let value = serde_json::to_vec(&schedule).unwrap();
        self.store
            .put(&key, value.into(), Some(Precondition::Absent))
            .await
            .unwrap();
        let entry = self.store.get(&key).await.unwrap().unwrap();
        let registered = Arc::new(RegisteredSchedule {
            plan: schedule.plan().unwrap(),
            schedule: Arc::new(schedule),
            revision: entry.revision,
        });
        let mut registry = Registry::clone(&self.registry.reader().get());
        registry.insert::<ScheduleRecord>(registered);
        self.registry.store(Arc::new(registry));
    }

    /// Waits until `count` slots have fired, and checks that they are consecutive.
    async fn fires_evenly(&self, count: usize) -> Vec<(&'static str, u64, u64)> {
        until("the slots were fired", || self.fires.lock().len() >= count).await;
        let fires = self.fires.lock().clone();
        for pair in fires.windows(2) {
            assert_eq!(pair[1].1, pair[0].1 + 1000, "{fires:?}");
        }
        fires
    }

    async fn stop(self) {
        for node in self.nodes {
            node.stop(Instant::now() + Duration::from_secs(5)).await;
        }
    }
}

fn in_time(fires: &[(&'static str, u64, u64)]) {
    for (node, slot_ms, at_ms) in fires {
        let late = i128::from(*at_ms) - i128::from(*slot_ms);
        assert!(
            (0..1000).contains(&late),
            "{node} fired {slot_ms} at {at_ms}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn three_nodes_fire_each_slot_once() {
    let cluster = Cluster::start(&[("n1", false), ("n2", false), ("n3", false)]).await;
    let fires = cluster.fires_evenly(10).await;
    in_time(&fires);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn single_node_fires_without_delay() {
    let cluster = Cluster::start(&[("n1", false)]).await;
    in_time(&cluster.fires_evenly(3).await);
    cluster.stop().await;
}

/// A node with a full queue leaves the slot to the next one.
#[tokio::test(start_paused = true)]
async fn slot_refused_by_queue_is_fired_by_other_node() {
    for full in 0..2 {
        let mut nodes = [("n1", false), ("n2", false)];
        nodes[full].1 = true;
        let cluster = Cluster::start(&nodes).await;
        let fires = cluster.fires_evenly(5).await;
        assert!(fires.iter().all(|(node, ..)| *node != nodes[full].0));
        cluster.stop().await;
    }
}

/// The node renews a slow claim, as it may have been paused in between, and then fires: no slot is lost or fired twice.
#[tokio::test(start_paused = true)]
async fn slow_store_delays_slots_without_losing_any() {
    let mut cluster = Cluster::start(&[]).await;
    let store = FaultyStore {
        records: Arc::clone(&cluster.store),
        commit_delay: Duration::from_millis(1100).into(),
        ..FaultyStore::default()
    };
    cluster.launch(("n1", false), &[], Arc::new(store));
    cluster.fires_evenly(5).await;
    cluster.stop().await;
}

/// A node that stops records the slots that it has claimed.
#[tokio::test(start_paused = true)]
async fn stopped_scheduler_leaves_no_claim() {
    let cluster = Cluster::start(&[("n1", false), ("n2", false)]).await;
    cluster.fires_evenly(3).await;
    let store = Arc::clone(&cluster.store);
    cluster.stop().await;
    let progress = store.list(PROGRESS_PREFIX).await.unwrap();
    let progress = progress.entries[0].decode::<Progress>().unwrap();
    assert_eq!(progress.claim, None);
    assert_eq!(progress.fired.unwrap().slot_ms, progress.until_ms);
}

/// Edits the schedule while its slot is being queued.
#[derive(Debug)]
struct EditDuringFire(Arc<MemoryStore>);

#[boxed_async]
impl Fire for EditDuringFire {
    async fn fire(&self, slot: &Slot) -> Result<SlotOutcome, Failure> {
        let mut edited = ScheduleRecord::clone(&slot.schedule);
        edited.metadata = Some([("a".to_owned(), "b".to_owned())].into());
        let value = serde_json::to_vec(&edited).unwrap();
        let put = self.0.put("schedules/default/a", value.into(), None);
        put.await.unwrap();
        Ok(SlotOutcome::Queued)
    }
}

#[tokio::test(start_paused = true)]
async fn queued_slot_is_recorded_although_schedule_changed() {
    let cluster = Cluster::start(&[]).await;
    let firing = AttemptRunner {
        store: Arc::clone(&cluster.store) as Arc<dyn Store>,
        fire: Arc::new(EditDuringFire(Arc::clone(&cluster.store))),
        node: node_id("n1"),
        node_name: "n1".into(),
        generation: Generation(1),
        queue_timeout: Duration::from_secs(10),
        counted_max: 10,
        meters: Meters::new(),
        failure_logs: Mutex::default(),
    };
    let registry = cluster.registry.reader().get();
    let mut attempt = state::Attempt {
        key: "default/a".into(),
        registered: Arc::clone(registry.table::<ScheduleRecord>().iter().next().unwrap()),
        before: None,
        what: state::AttemptKind::Begin(0),
        now_ms: 1500,
    };
    let AttemptResult::Stored(begun) = firing.attempt(&attempt).await else {
        panic!("the schedule has not started");
    };
    attempt.before = Some(begun);
    attempt.what = state::AttemptKind::Fire { slot_ms: 1000 };
    let ended = firing.attempt(&attempt).await;
    let AttemptResult::Stored(settled) = ended else {
        panic!("{ended:?}");
    };
    assert_eq!(settled.progress.claim, None);
    assert_eq!(
        settled.progress.fired.map(|fired| fired.slot_ms),
        Some(1000)
    );
    // The node's copy of the schedule is stale, so the next claim fails.
    attempt.what = state::AttemptKind::Fire { slot_ms: 2000 };
    assert!(matches!(
        firing.attempt(&attempt).await,
        AttemptResult::Lost
    ));
}

/// Skips all slots, and records them.
#[derive(Debug, Default)]
struct SkippingFire(Mutex<Vec<u64>>);

#[boxed_async]
impl Fire for SkippingFire {
    async fn fire(&self, slot: &Slot) -> Result<SlotOutcome, Failure> {
        self.0.lock().push(slot.slot_ms);
        Ok(SlotOutcome::Skipped)
    }
}

#[tokio::test(start_paused = true)]
async fn skipped_slot_is_neither_repeated_nor_shown_as_fired() {
    let cluster = Cluster::start(&[]).await;
    let fire = Arc::new(SkippingFire::default());
    let (_members, receiver) = watch::channel(members(std::iter::empty()));
    let _scheduler = Scheduler::start(Args {
        settings: SchedulesSettings::default(),
        node_id: node_id("n1"),
        node_name: "n1".into(),
        generation: Generation(1),
        store: Arc::clone(&cluster.store) as Arc<dyn Store>,
        registry: cluster.registry.reader(),
        members: receiver,
        paused: cluster.paused.subscribe(),
        fire: Arc::clone(&fire) as Arc<dyn Fire>,
        clock: correct,
    });
    until("two slots are skipped", || fire.0.lock().len() >= 2).await;
    let slots = fire.0.lock().clone();
    assert_eq!(slots[1] - slots[0], 1_000);
    let key = format!("{PROGRESS_PREFIX}default/a");
    let stored = cluster.store.get(&key).await.unwrap().unwrap();
    assert_eq!(stored.decode::<Progress>().unwrap().fired, None);
}

#[tokio::test(start_paused = true)]
async fn paused_node_fires_nothing_until_it_is_resumed() {
    let cluster = Cluster::start(&[("n1", false)]).await;
    let count = cluster.fires_evenly(2).await.len();
    cluster.paused.send_replace(true);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.fires.lock().len(), count);
    cluster.paused.send_replace(false);
    until("a slot is fired", || cluster.fires.lock().len() > count).await;
    cluster.stop().await;
}
