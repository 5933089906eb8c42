//! Records that are large, alone or together.

use super::*;

async fn fill(store: &EtcdStore, prefix: &str, count: usize, bytes: usize) {
    let value = Bytes::from(vec![b'v'; bytes]);
    for index in 0..count {
        let key = format!("{prefix}{index:04}");
        store.put(&key, value.clone(), None).await.unwrap();
    }
}

/// Small records come first, so that pages have grown long by the time the large records begin.
#[tokio::test]
async fn records_that_exceed_one_answer_together_are_listed() {
    let etcd = Etcd::temporary().await;
    let store = connect(&settings([etcd.url()])).await;
    fill(&store, "a/", 200, 10).await;
    fill(&store, "b/", 70, 1_000_000).await;
    let all = store.list("").await.unwrap();
    assert_eq!(all.entries.len(), 270);
    assert!(all.entries.windows(2).all(|pair| pair[0].key < pair[1].key));
    assert_eq!(store.list("b/").await.unwrap().entries.len(), 70);
    let page = store.list_page("", Some("a/0150"), 110).await.unwrap();
    let ends = (page.first(), page.last());
    let ends = (ends.0.unwrap().key.as_str(), ends.1.unwrap().key.as_str());
    assert_eq!((page.len(), ends), (110, ("a/0151", "b/0060")));
}

/// etcd itself rejects the first size, and its gRPC transport rejects the others.
#[tokio::test]
async fn oversized_record_is_refused_as_too_large() {
    let etcd = Etcd::temporary().await;
    let store = connect(&settings([etcd.url()])).await;
    for bytes in [1_600_000, 3_000_000, 20_000_000] {
        let refused = store.put("large", vec![b'v'; bytes].into(), None).await;
        let refused = refused.unwrap_err();
        assert_eq!(
            (refused.code(), refused.effect()),
            (ErrorCode::PayloadTooLarge, Effect::Refused),
            "{refused}"
        );
        let text = refused.to_string();
        assert!(text.contains("the record large is too large"), "{text}");
    }
    assert_eq!(store.get("large").await.unwrap(), None);
    store.put("large", "fits".into(), None).await.unwrap();
}

#[tokio::test]
async fn a_listing_is_whole_while_history_is_compacted() {
    let etcd = Etcd::temporary().await;
    let store = connect(&settings([etcd.url()])).await;
    fill(&store, "k/", 300, 10).await;
    let mut client = plain_client(etcd.url()).await;
    for _ in 0..50 {
        // One more compaction during a listing could make it fail.
        let compact = async {
            for _ in 0..4 {
                let revision = store.put("other", "v".into(), None).await.unwrap();
                let revision = i64::try_from(revision.0).unwrap();
                client.compact(revision, None).await.unwrap();
            }
        };
        let (listed, ()) = tokio::join!(store.list("k/"), compact);
        assert_eq!(listed.unwrap().entries.len(), 300);
    }
}
