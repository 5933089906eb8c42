use std::assert_matches;

use super::*;
use crate::MemoryStore;

#[test]
fn decoding_error_names_the_record() {
    let entry = Entry {
        key: "a/1".into(),
        value: "7".into(),
        revision: Revision(1),
    };
    assert_eq!(entry.decode::<u32>().unwrap(), 7);
    let error = entry.decode::<bool>().unwrap_err();
    assert_matches!(error, Error::Damaged { why } if why.starts_with("record a/1: "));
}

#[tokio::test]
async fn only_a_failed_precondition_is_a_conflict() {
    let store = MemoryStore::new();
    let create = Transaction {
        preconditions: vec![("a".into(), Precondition::Absent)],
        writes: vec![Write::Put("a".into(), "1".into())],
    };
    assert!(store.try_commit(create.clone()).await.unwrap());
    assert!(!store.try_commit(create).await.unwrap());
    assert!(unless_conflict::<()>(Err(Error::Damaged { why: String::new() })).is_err());
}

#[tokio::test]
async fn deletions_beyond_one_batch_take_another_commit() {
    let store = MemoryStore::new();
    let keys: Vec<_> = (0..=OPERATIONS_MAX).map(|n| format!("a/{n}")).collect();
    for key in &keys {
        store.put(key, "1".into(), None).await.unwrap();
    }
    let before = store.list("a/").await.unwrap();
    store.delete_in_batches(keys).await.unwrap();
    let after = store.list("a/").await.unwrap();
    assert!(after.entries.is_empty());
    assert_eq!(after.revision.0, before.revision.0 + 2);
}
