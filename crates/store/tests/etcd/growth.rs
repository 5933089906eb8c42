//! The space that the store uses in etcd: its quota and its compaction.

use super::*;

#[tokio::test]
async fn full_etcd_refuses_writes_but_not_deletions() {
    let etcd = Etcd::temporary_with(&["--quota-backend-bytes=2000000"]).await;
    let store = connect(&settings([etcd.url()])).await;
    let value = Bytes::from(vec![b'v'; 100_000]);
    until("the quota is used up", async || {
        let written = store.put("k", value.clone(), None).await;
        written.is_err_and(|error| error.to_string().contains("out of space"))
    })
    .await;
    let refused = store.put("small", "v".into(), None).await.unwrap_err();
    assert_eq!(refused.effect(), Effect::Refused, "{refused}");
    let deletion = Transaction {
        preconditions: vec![("k".into(), Precondition::Present)],
        writes: vec![
            Write::Delete("k".into()),
            Write::Put("guard".into(), "{}".into()),
        ],
    };
    store.commit(deletion).await.unwrap();
    assert_eq!(store.get("k").await.unwrap(), None);
}

#[tokio::test]
async fn store_compacts_old_history() {
    let etcd = Etcd::temporary().await;
    let store = connect(&settings([etcd.url()])).await;
    let first = store.put("k", "1".into(), None).await.unwrap();
    store.put("k", "2".into(), None).await.unwrap();
    store.start_compaction(Duration::from_secs(1));
    let mut client = plain_client(etcd.url()).await;
    until("the first revision is gone", async || {
        let then = etcd_client::GetOptions::new().with_revision(i64::try_from(first.0).unwrap());
        let read = client.get("x", Some(then)).await;
        read.is_err_and(|error| error.to_string().contains("compacted"))
    })
    .await;
    assert_eq!(store.get("k").await.unwrap().unwrap().value, "2");
}
