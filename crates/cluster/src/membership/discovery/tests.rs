use std::path::Path;

use store::MemoryStore;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::records::{GONE_AFTER, PREFIX};
use super::*;
use crate::membership::scripted;

/// Shorter than any interval. The paused clock advances only when the node has nothing left to do.
const MOMENT: Duration = Duration::from_millis(10);

/// The node `n1`, without gossip.
struct Node {
    members: watch::Sender<Arc<Members>>,
    contacts: mpsc::Receiver<SocketAddr>,
    history: History,
    _stop: DropGuard,
}

impl Node {
    fn start(store: &Arc<dyn Store>, data_dir: &Path, peers: &[u16]) -> Self {
        Self::start_with(store, data_dir, peers, true)
    }

    fn start_with(
        store: &Arc<dyn Store>,
        data_dir: &Path,
        peers: &[u16],
        contacts_peers: bool,
    ) -> Self {
        let members = watch::Sender::new(alive(peers));
        let (contact, contacts) = mpsc::channel(1024);
        let history = History::default();
        let stop = CancellationToken::new();
        let discovery = Discovery {
            store: Arc::clone(store),
            history: history.clone(),
            node_id: "n1".parse().unwrap(),
            advertise: address(1),
            file: data_dir.join(FILE),
            members: members.subscribe(),
            contact,
            contacts_peers,
            warns_when_alone: false,
            known: Mutex::default(),
        };
        TaskTracker::new().spawn(stop.clone().run_until_cancelled_owned(discovery.run()));
        Self {
            members,
            contacts,
            history,
            _stop: stop.drop_guard(),
        }
    }

    /// The number of the node that is contacted next.
    async fn contacted_within(&mut self, time: Duration) -> Option<u16> {
        let address = timeout(time, self.contacts.recv()).await.ok()??;
        Some(address.port())
    }
}

fn address(number: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], number))
}

fn alive(numbers: &[u16]) -> Arc<Members> {
    scripted::members(numbers.iter().map(|number| {
        let mut member = scripted::member(&format!("n{number}"), &[]);
        member.peer.address = address(*number);
        member
    }))
}

async fn announce(store: &Arc<dyn Store>, number: u16) {
    let node: NodeId = format!("n{number}").parse().unwrap();
    records::announce(&**store, &node, address(number))
        .await
        .unwrap();
}

async fn store_with(numbers: &[u16]) -> Arc<dyn Store> {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    for number in numbers {
        announce(&store, *number).await;
    }
    store
}

async fn announced(store: &Arc<dyn Store>) -> Vec<String> {
    records::list(&**store).await.unwrap().into_keys().collect()
}

#[tokio::test(start_paused = true)]
async fn node_announces_itself_once_and_contacts_the_others() {
    let store = store_with(&[2]).await;
    let dir = tempfile::tempdir().unwrap();
    store.put("peers/n3", "damaged".into(), None).await.unwrap();
    let mut node = Node::start(&store, dir.path(), &[]);
    assert_eq!(node.contacted_within(MOMENT).await, Some(2));
    node.members.send_replace(alive(&[2]));
    sleep(MOMENT).await;
    assert_eq!(announced(&store).await, ["n1", "n2", "n3"]);

    let before = store.list(PREFIX).await.unwrap();
    assert_eq!(node.contacted_within(GONE_AFTER / 2).await, None);
    drop(node);
    let _restarted = Node::start(&store, dir.path(), &[2]);
    sleep(CHECK_INTERVAL_MAX).await;
    assert_eq!(store.list(PREFIX).await.unwrap(), before);
}

#[tokio::test(start_paused = true)]
async fn node_with_seeds_announces_itself_and_contacts_nobody() {
    let store = store_with(&[2]).await;
    let dir = tempfile::tempdir().unwrap();
    let remembered = serde_json::to_vec(&[address(3)]).unwrap();
    std::fs::write(dir.path().join(FILE), remembered).unwrap();
    let mut node = Node::start_with(&store, dir.path(), &[], false);
    assert_eq!(node.contacted_within(ALONE_INTERVAL * 5).await, None);
    assert_eq!(announced(&store).await, ["n1", "n2"]);
}

#[tokio::test(start_paused = true)]
async fn lone_node_looks_often_and_one_with_peers_seldom() {
    let dir = tempfile::tempdir().unwrap();
    for (peers, earliest, latest) in [
        (vec![], MOMENT, ALONE_INTERVAL),
        (vec![2], CHECK_INTERVAL_MIN / 2, CHECK_INTERVAL_MIN * 2),
        (
            Vec::from_iter(2..500),
            CHECK_INTERVAL_MAX / 2,
            CHECK_INTERVAL_MAX * 2,
        ),
    ] {
        let store = store_with(&[]).await;
        let mut node = Node::start(&store, dir.path(), &peers);
        sleep(MOMENT).await;
        announce(&store, 999).await;
        assert_eq!(node.contacted_within(earliest).await, None);
        assert_eq!(node.contacted_within(latest).await, Some(999));
    }
}

#[tokio::test(start_paused = true)]
async fn round_contacts_a_bounded_number_of_nodes() {
    let numbers = Vec::from_iter(1..500);
    let store = store_with(&numbers).await;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&store, dir.path(), &[]);
    sleep(MOMENT).await;
    // The first listing starts a round of its own.
    let expected = CONTACTS_PER_ROUND..=2 * CONTACTS_PER_ROUND;
    assert!(expected.contains(&node.contacts.len()));
}

#[tokio::test(start_paused = true)]
async fn restarted_node_contacts_its_last_peers_without_their_records() {
    let store = store_with(&[]).await;
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(FILE), "damaged").unwrap();
    let node = Node::start(&store, dir.path(), &[2]);
    sleep(MOMENT).await;
    node.members.send_replace(alive(&[]));
    sleep(SAVE_INTERVAL * 2).await;
    drop(node);
    let mut node = Node::start(&store, dir.path(), &[]);
    assert_eq!(node.contacted_within(MOMENT).await, Some(2));
}

#[tokio::test(start_paused = true)]
async fn node_announces_itself_again_when_the_history_changes() {
    let store = store_with(&[]).await;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&store, dir.path(), &[2]);
    sleep(MOMENT).await;
    store.delete("peers/n1", None).await.unwrap();
    node.history.verify(&*store).await.unwrap();
    node.history.verify(&MemoryStore::new()).await.unwrap();
    sleep(MOMENT).await;
    assert_eq!(announced(&store).await, ["n1"]);
}

#[tokio::test(start_paused = true)]
async fn record_is_removed_when_its_node_is_long_gone() {
    let store = store_with(&[2, 3, 4]).await;
    let dir = tempfile::tempdir().unwrap();
    let _node = Node::start(&store, dir.path(), &[2]);
    sleep(GONE_AFTER.saturating_sub(MOMENT)).await;
    assert_eq!(announced(&store).await, ["n1", "n2", "n3", "n4"]);
    announce(&store, 4).await;
    sleep(CHECK_INTERVAL_MIN * 2).await;
    assert_eq!(announced(&store).await, ["n1", "n2", "n4"]);
}
