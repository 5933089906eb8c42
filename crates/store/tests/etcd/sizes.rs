//! Records that are large, alone or together.

use store::{LARGE_OPERATIONS_MAX, OPERATIONS_MAX};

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

/// Writes `len` records, each with the same precondition.
fn replacement(len: usize, value: &'static str, precondition: Precondition) -> Transaction {
    let keys = (0..len).map(|index| format!("k/{index:04}"));
    Transaction {
        preconditions: keys.clone().map(|key| (key, precondition)).collect(),
        writes: keys.map(|key| Write::Put(key, value.into())).collect(),
    }
}

#[tokio::test]
async fn transaction_beyond_the_operation_limit_is_one_commit() {
    let etcd = Etcd::temporary().await;
    let store = connect(&settings([etcd.url()])).await;
    for len in [OPERATIONS_MAX, OPERATIONS_MAX + 1, LARGE_OPERATIONS_MAX] {
        let mut watch = store.watch("k/", store.revision().await.unwrap());
        let creation = replacement(len, "1", Precondition::Absent);
        let keys = creation.writes.iter().map(|write| write.key().to_owned());
        let deletion = Transaction {
            preconditions: Vec::new(),
            writes: keys.map(Write::Delete).collect(),
        };
        for transaction in [creation, deletion] {
            let committed = store.commit(transaction).await.unwrap();
            let WatchEvent::Changes { revision, changes } = next(&mut watch).await else {
                panic!("the watch was reset");
            };
            assert_eq!((revision, changes.len()), (committed, len));
        }
    }
}

#[tokio::test]
async fn one_failed_precondition_of_a_large_transaction_writes_nothing_on_any_member() {
    let trio = Etcd::temporary_trio().await;
    let store = connect(&settings(trio.iter().map(Etcd::url))).await;
    let first = replacement(300, "1", Precondition::Absent);
    let created = store.commit(first).await.unwrap();
    // Each failure is earlier in the transaction than the last, so it is the one that is named.
    for (changed, is_deleted) in [("k/0299", false), ("k/0150", true), ("k/0000", false)] {
        let revision = if is_deleted {
            store.delete(changed, None).await.unwrap()
        } else {
            store.put(changed, "other".into(), None).await.unwrap()
        };
        let second = replacement(300, "2", Precondition::At(created));
        let error = store.commit(second).await.unwrap_err();
        assert_matches!(&error, Error::Precondition { key } if key == changed, "{error}");
        for member in &trio {
            let store = connect(&settings([member.url()])).await;
            assert_eq!(store.revision().await.unwrap(), revision);
        }
    }
}

#[tokio::test]
async fn large_transaction_with_a_lost_response_is_applied_once() {
    let etcd = Etcd::temporary().await;
    let link = Link::to(etcd.address()).await;
    let store = connect(&settings([link.url(), etcd.url()])).await;
    let before = store.revision().await.unwrap();
    link.lose_responses_from(&["k/0000"]);
    let creation = replacement(300, "1", Precondition::Absent);
    let revision = store.commit(creation).await.unwrap();
    assert_eq!(revision.0, before.0 + 1);
    assert_eq!(store.revision().await.unwrap(), revision);
}
