use store::MemoryStore;
use tokio::time::advance;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Two nodes that share a store and hear no gossip of each other.
async fn two_nodes() -> [Leases; 2] {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let mut nodes = ["one", "two"].map(|name| {
        let (_, members) = watch::channel(Arc::default());
        Leases::new(
            Arc::clone(&store),
            (name.parse().unwrap(), Generation(1)),
            members,
            TIMEOUT,
        )
    });
    for node in &mut nodes {
        node.renew(&Keys::new()).await.unwrap();
    }
    nodes
}

fn mappings() -> Keys {
    (0..16).map(|number| format!("default/{number}")).collect()
}

#[tokio::test(start_paused = true)]
async fn each_mapping_keeps_one_holder_while_heartbeats_continue() {
    let [mut one, mut two] = two_nodes().await;
    let all = mappings();
    let first = one.renew(&all).await.unwrap();
    assert!(!first.is_empty() && first != all, "{first:?}");
    for _ in 0..10 {
        advance(TIMEOUT / 4).await;
        assert_eq!(two.renew(&all).await.unwrap(), &all - &first);
        assert_eq!(one.renew(&all).await.unwrap(), first);
    }
    assert!(!one.sees_majority());
}

#[tokio::test(start_paused = true)]
async fn silent_node_loses_its_mappings_after_the_timeout() {
    let [mut one, mut two] = two_nodes().await;
    let all = mappings();
    one.renew(&all).await.unwrap();
    let own = two.renew(&all).await.unwrap();
    advance(TIMEOUT / 2).await;
    assert_eq!(two.renew(&all).await.unwrap(), own);
    advance(TIMEOUT / 2).await;
    assert_eq!(two.renew(&all).await.unwrap(), all);
    assert_eq!(one.renew(&all).await.unwrap(), Keys::new());
}

#[tokio::test(start_paused = true)]
async fn store_is_empty_after_the_last_mapping_is_deleted() {
    let [one, mut dead] = two_nodes().await;
    dead.renew(&mappings()).await.unwrap();
    let (enabled, keys) = watch::channel(mappings());
    let (held, mut own) = watch::channel(Keys::new());
    let delete = async move {
        own.changed().await.unwrap();
        enabled.send_replace(Keys::new());
    };
    let (_, paused) = watch::channel(false);
    tokio::join!(
        one.run(keys, held, paused, CancellationToken::new()),
        delete
    );
    assert_eq!(dead.store.list(PREFIX).await.unwrap().entries, []);
}

#[tokio::test(start_paused = true)]
async fn paused_node_leaves_its_mappings_and_takes_some_after_the_pause() {
    let [one, mut two] = two_nodes().await;
    let all = mappings();
    let (_enabled, keys) = watch::channel(mappings());
    let (held, mut own) = watch::channel(Keys::new());
    let (pause, paused) = watch::channel(false);
    let stop = CancellationToken::new();
    let steps = async {
        own.wait_for(|keys| !keys.is_empty()).await.unwrap();
        pause.send_replace(true);
        own.wait_for(Keys::is_empty).await.unwrap();
        tokio::time::sleep(TIMEOUT / 10).await;
        assert_eq!(two.renew(&all).await.unwrap(), all);
        pause.send_replace(false);
        // The other node is silent from here on.
        own.wait_for(|keys| *keys == all).await.unwrap();
        stop.cancel();
    };
    tokio::join!(one.run(keys, held, paused, stop.clone()), steps);
}
