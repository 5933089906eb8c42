use std::assert_matches;
use std::sync::atomic::Ordering;

use protocol::Generation;
use store::FaultyStore;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::*;
use crate::membership::scripted;

const LISTEN_TIME: Duration = Duration::from_secs(3);
const OLD: ClusterVersion = ClusterVersion::PREVIOUS;
const NEW: ClusterVersion = ClusterVersion::CURRENT;
const TOO_OLD: ClusterVersion = ClusterVersion::V0_1;

/// The store and the data directory of the node `n1`, and what gossip tells it.
struct Fixture {
    store: Arc<FaultyStore>,
    heard: watch::Sender<Arc<Members>>,
    dir: TempDir,
    tasks: JoinSet<()>,
}

impl Fixture {
    fn new() -> Self {
        Self {
            store: Arc::default(),
            heard: watch::Sender::default(),
            dir: tempfile::tempdir().unwrap(),
            tasks: JoinSet::new(),
        }
    }

    /// A cluster in which `n2` has announced itself and runs this version.
    async fn with_peer(version: ClusterVersion) -> Self {
        let fixture = Self::new();
        fixture
            .put("peers/n2", r#"{"address":"127.0.0.1:1"}"#)
            .await;
        fixture.receive_gossip(version);
        fixture
    }

    async fn put(&self, key: &str, value: &'static str) {
        self.store.put(key, value.into(), None).await.unwrap();
    }

    fn receive_gossip(&self, version: ClusterVersion) {
        let mut peer = scripted::member("n2", &[]);
        peer.state.cluster_version = version;
        peer.generation = Generation(version.0.into());
        self.heard.send_replace(scripted::members([peer]));
    }

    /// Starts or restarts `n1`.
    fn start(&mut self) -> Arc<MemberList> {
        let list = Arc::new(MemberList {
            store: Arc::clone(&self.store) as _,
            node_id: "n1".parse().unwrap(),
            own: ListedMember {
                name: "n1".into(),
                address: ([127, 0, 0, 1], 7400).into(),
                version: NEW,
                generation: Generation(1),
                stopped_at_ms: None,
            },
            source: MemberSource::Stored,
            has_seeds: false,
            listen_time: LISTEN_TIME,
            remembered_file: self.dir.path().join(discovery::FILE),
            heard: self.heard.subscribe(),
            version: watch::Sender::default(),
            record: Mutex::default(),
            refusal: watch::Sender::default(),
        });
        self.tasks.abort_all();
        self.tasks.spawn(Arc::clone(&list).run());
        list
    }

    async fn start_admitted(&mut self) -> Arc<MemberList> {
        let list = self.start();
        assert_eq!(list.wait_at_start().await, None);
        list
    }

    async fn stored(&self) -> Option<serde_json::Value> {
        let entry = self.store.get(KEY).await.unwrap()?;
        Some(entry.decode().unwrap())
    }
}

/// Lets several checks run. The clock is paused, so this takes no time.
async fn settle() {
    sleep(CHECK_INTERVAL * 5).await;
}

#[tokio::test(start_paused = true)]
async fn new_cluster_has_the_current_version_at_once() {
    let began = Instant::now();
    let list = Fixture::new().start_admitted().await;
    assert_eq!(*list.version().borrow(), Some(NEW));
    assert!(began.elapsed() < CHECK_INTERVAL);
}

#[tokio::test(start_paused = true)]
async fn first_start_is_refused_while_a_node_is_too_old() {
    let mut fixture = Fixture::with_peer(TOO_OLD).await;
    let peers = fixture.heard.send_replace(Arc::default());
    let list = fixture.start();
    // Gossip needs a moment to report the peer.
    sleep(LISTEN_TIME / 2).await;
    fixture.heard.send_replace(peers);
    let conflict = list.wait_at_start().await.unwrap().to_string();
    assert!(conflict.contains("node n2 runs Hearth 0, which is too old"));
    assert_eq!(*list.version().borrow(), None);
    assert_eq!(fixture.stored().await, None);

    fixture.heard.send_replace(Arc::default());
    let list = fixture.start_admitted().await;
    assert_eq!(list.status().unwrap().held_back_by, ["127.0.0.1:1"]);
}

#[tokio::test(start_paused = true)]
async fn old_node_is_shut_out_instead_of_refusing_a_restart() {
    for (first, later) in [(OLD, TOO_OLD), (NEW, OLD)] {
        let mut fixture = Fixture::with_peer(first).await;
        fixture.start_admitted().await;
        fixture.receive_gossip(later);
        let list = fixture.start_admitted().await;
        settle().await;
        assert_eq!(*list.version().borrow(), Some(first));
        assert_eq!(list.status().unwrap().shut_out, ["n2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn check_waits_for_a_store_that_is_down() {
    let mut fixture = Fixture::with_peer(TOO_OLD).await;
    fixture.store.is_down.store(true, Ordering::SeqCst);
    let list = fixture.start_admitted().await;
    assert_eq!((list.status(), list.members()), (None, None));
    fixture.store.is_down.store(false, Ordering::SeqCst);
    settle().await;
    assert_matches!(list.refusal(), Some(VersionConflict::PeerTooOld { .. }));
}

#[tokio::test(start_paused = true)]
async fn unheard_member_holds_the_version_until_it_is_removed() {
    let mut fixture = Fixture::with_peer(OLD).await;
    let list = fixture.start_admitted().await;
    assert_matches!(list.remove("n2").await, Err(RemoveError::Running(_)));
    assert_matches!(list.remove("n1").await, Err(RemoveError::Running(_)));
    let unknown = list.remove("n3").await.unwrap_err().to_string();
    assert_eq!(unknown, "node \"n3\" not found, expected one of: n1, n2");

    fixture.heard.send_replace(Arc::default());
    let list = fixture.start_admitted().await;
    sleep(Duration::from_mins(20)).await;
    assert_eq!(list.status().unwrap().held_back_by, ["n2"]);
    list.remove("n2").await.unwrap();
    settle().await;
    assert_eq!(*list.version().borrow(), Some(NEW));
    assert_eq!(list.members().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn remembered_peer_counts_if_no_peer_is_announced() {
    let mut fixture = Fixture::new();
    let file = fixture.dir.path().join(discovery::FILE);
    std::fs::write(file, r#"["127.0.0.1:1"]"#).unwrap();
    let list = fixture.start_admitted().await;
    assert_eq!(list.status().unwrap().held_back_by, ["127.0.0.1:1"]);
    fixture.receive_gossip(NEW);
    settle().await;
    assert_eq!(*list.version().borrow(), Some(NEW));
}

#[tokio::test(start_paused = true)]
async fn version_survives_a_restored_or_wiped_store() {
    let mut fixture = Fixture::with_peer(NEW).await;
    let _list = fixture.start_admitted().await;
    fixture.receive_gossip(OLD);
    fixture.put(KEY, r#"{"version":2,"later":true}"#).await;
    settle().await;
    let stored = fixture.stored().await.unwrap();
    assert_eq!(stored["version"], NEW.0);
    assert_eq!(stored["later"], true);

    fixture.store.delete(KEY, None).await.unwrap();
    settle().await;
    assert_eq!(fixture.stored().await.unwrap()["version"], NEW.0);
}

#[tokio::test(start_paused = true)]
async fn node_stops_when_the_cluster_version_passes_it() {
    let mut fixture = Fixture::new();
    let running = fixture.start_admitted().await;
    fixture.put(KEY, r#"{"version":100}"#).await;
    settle().await;
    let cluster = ClusterVersion(100);
    let expected = Some(VersionConflict::NodeTooOld { cluster });
    assert_eq!(running.refusal(), expected);
    assert_eq!(fixture.start().wait_at_start().await, expected);
}

#[tokio::test(start_paused = true)]
async fn write_that_is_undone_is_repeated_only_after_a_pause() {
    let mut fixture = Fixture::new();
    fixture.start_admitted().await;
    fixture.put(KEY, r#"{"version":3}"#).await;
    sleep(CHECK_INTERVAL / 2).await;
    assert!(fixture.stored().await.unwrap()["members"].is_null());
    settle().await;
    let record = fixture.stored().await.unwrap();
    assert_eq!(record["members"]["n1"]["name"], "n1");
}
