//! An etcd that is restored or wiped, with the same id and a higher revision than the node has seen.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use store::History;
use tokio_util::sync::CancellationToken;

use super::*;

/// Advances the revision by writing as another program.
async fn advance(etcd: &Etcd) {
    let mut client = plain_client(etcd.url()).await;
    for _ in 0..20 {
        client.put("other", "x", None).await.unwrap();
    }
}

async fn compact(etcd: &Etcd) {
    let mut client = plain_client(etcd.url()).await;
    let written = client.put("other", "x", None).await.unwrap();
    let revision = written.header().unwrap().revision();
    client.compact(revision, None).await.unwrap();
}

/// Starts and stops a node, and returns whether it has ever found another history.
async fn run_node(etcd: &Etcd, data_dir: &Path) -> bool {
    let history = History::open(data_dir).await;
    let stop = CancellationToken::new();
    let settings = settings([etcd.url()]);
    let store = EtcdStore::connect_with_history(&settings, "test", history.clone());
    let store = Arc::new(store.await.unwrap());
    let epoch = history.verify(&*store).await.unwrap();
    stop.cancel();
    history.run(store, stop).await;
    epoch.began_at_ms.is_some()
}

#[tokio::test]
async fn restore_resets_every_watch() {
    let mut etcd = Etcd::temporary().await;
    let link = Link::to(etcd.address()).await;
    let store = connect(&settings([link.url()])).await;
    store.put("old", "1".into(), None).await.unwrap();
    let mut watched = empty(&store).await;
    let mut watch = store.watch("", watched.revision);
    let mut quiet = store.watch("quiet/", watched.revision);
    etcd.back_up();
    // No checkpoint follows these writes, so only the watch knows about them.
    store.put("new", "1".into(), None).await.unwrap();
    watched.until(&mut watch, &["new", "old"]).await;
    store.delete("old", None).await.unwrap();
    watched.until(&mut watch, &["new"]).await;

    link.cut();
    etcd.restore().await;
    advance(&etcd).await;
    link.heal();
    watched.until(&mut watch, &["old"]).await;
    assert_matches!(next(&mut quiet).await, WatchEvent::Reset(_));
    assert!(store.history().epoch().began_at_ms.is_some());
    store.put("next", "1".into(), None).await.unwrap();
    watched.until(&mut watch, &["next", "old"]).await;
    assert_eq!(watched.resets, 1);
}

#[tokio::test]
async fn node_that_was_down_tells_a_restore_from_later_commits() {
    let mut etcd = Etcd::temporary().await;
    let other_node = connect(&settings([etcd.url()])).await;
    for (is_restored, is_compacted) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let dir = tempfile::tempdir().unwrap();
        etcd.back_up();
        for value in ["1", "2", "3"] {
            other_node.put("k", value.into(), None).await.unwrap();
        }
        assert!(!run_node(&etcd, dir.path()).await);
        if is_restored {
            etcd.restore().await;
        }
        until("a write succeeds", async || {
            other_node.put("k", "4".into(), None).await.is_ok()
        })
        .await;
        advance(&etcd).await;
        if is_compacted {
            compact(&etcd).await;
        }
        let found = run_node(&etcd, dir.path()).await;
        assert_eq!(found, is_restored, "compacted: {is_compacted}");
    }
}

#[tokio::test]
async fn deleting_all_keys_is_another_history() {
    let etcd = Etcd::temporary().await;
    let store = connect(&settings([etcd.url()])).await;
    store.put("k", "1".into(), None).await.unwrap();
    let before = store.history().verify(&store).await.unwrap();
    let all = etcd_client::DeleteOptions::new().with_prefix();
    let mut client = plain_client(etcd.url()).await;
    client.delete("hearth/", Some(all)).await.unwrap();
    assert_ne!(store.history().verify(&store).await.unwrap(), before);
}

#[tokio::test]
async fn comparison_after_a_few_commits_takes_one_read() {
    let etcd = Etcd::temporary().await;
    let store = connect(&settings([etcd.url()])).await;
    let mut counts = Vec::new();
    for _ in 0..10 {
        store.put("k", "1".into(), None).await.unwrap();
        let before = etcd.reads().await;
        let epoch = store.history().verify(&store).await.unwrap();
        assert_eq!(epoch.began_at_ms, None);
        counts.push(etcd.reads().await - before);
    }
    // A commit may reuse the marker of the one before it.
    assert!(
        counts.iter().filter(|count| **count < 2.0).count() >= 8,
        "{counts:?}"
    );
}

/// Newer releases of etcd send no progress to a watch that starts after their revision.
#[tokio::test]
async fn watch_of_a_quiet_etcd_stays_fresh() {
    let etcd = Etcd::temporary().await;
    let slow = EtcdSettings {
        watch_silence_max: PATIENCE * 2,
        ..settings([etcd.url()])
    };
    let store = connect(&slow).await;
    let revision = store.put("k", "1".into(), None).await.unwrap();
    let mut watch = store.watch("", revision);
    let mut answers = 0;
    let mut staleness = Duration::ZERO;
    until("etcd reports progress again and again", async || {
        let before = std::mem::replace(&mut staleness, store.staleness());
        answers += u32::from(staleness < before);
        answers > 3
    })
    .await;
    assert!(watch.try_recv().is_err(), "the last commit is not repeated");
}
