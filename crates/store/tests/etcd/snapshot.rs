//! Snapshots of a member.

use std::os::unix::fs::PermissionsExt;

use store::etcd::save_snapshot;

use super::*;

#[tokio::test]
async fn etcdctl_restores_a_snapshot_that_a_failed_one_did_not_replace() {
    let mut etcd = Etcd::temporary().await;
    let dir = tempfile::tempdir().unwrap();
    let settings = settings([etcd.url()]);
    let file = dir.path().join("etcd.db");
    let store = connect(&settings).await;
    store.put("k", "saved".into(), None).await.unwrap();
    let mut attempts = store.etcd().unwrap().attempts();
    let member = attempts.next().await.unwrap().member;
    save_snapshot(&member, &file).await.unwrap();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    store.put("k", "later".into(), None).await.unwrap();

    etcd.kill9();
    let error = save_snapshot(&member, &file).await.unwrap_err();
    assert!(error.to_string().contains(&etcd.url()), "{error}");
    assert_eq!(dir.path().read_dir().unwrap().count(), 1);

    etcd.replace(Some(file.as_path())).await;
    let restored = connect(&settings).await;
    assert_eq!(restored.get("k").await.unwrap().unwrap().value, "saved");
}
