use std::assert_matches;
use std::time::Duration;

use store::MemoryStore;
use tokio::time;
use tokio_util::sync::CancellationToken;

use super::*;

const OLD: &str = "an old secret of these tests, long enough";
const NEW: &str = "a new secret of these tests, long enough";

fn vault(store: &Arc<dyn Store>, secrets: &[&str]) -> (Vault, watch::Sender<Keyring>) {
    let keyring = watch::Sender::new(Keyring::with(secrets));
    let vault = Vault::new(Arc::clone(store), "hearth", keyring.subscribe());
    (vault, keyring)
}

fn store() -> Arc<dyn Store> {
    Arc::new(MemoryStore::new())
}

async fn opens(store: &Arc<dyn Store>, secrets: &[&str], sealed: &[u8]) -> bool {
    let (vault, _keyring) = vault(store, secrets);
    vault.open_record("a/record", sealed).await.is_ok()
}

#[tokio::test]
async fn nodes_that_start_together_share_one_key() {
    let store = store();
    let vaults: Vec<_> = (0..8).map(|_| vault(&store, &[OLD]).0).collect();
    let keys = vaults.iter().map(|vault| vault.key());
    let keys = futures_util::future::join_all(keys).await;
    let keys: Vec<DataKey> = keys.into_iter().map(Result::unwrap).collect();
    let sealed = keys[0].seal("a/record", b"x");
    assert!(
        keys.iter()
            .all(|key| key.open("a/record", &sealed).is_some())
    );
    let stored = store.get(RECORD).await.unwrap().unwrap();
    assert!(!String::from_utf8_lossy(&stored.value).contains(OLD));
}

#[tokio::test]
async fn a_node_with_another_secret_gets_an_error_that_names_the_setting() {
    let store = store();
    vault(&store, &[OLD]).0.key().await.unwrap();
    let error = vault(&store, &[NEW]).0.key().await.unwrap_err();
    assert!(error.to_string().contains("cluster.secret_file"), "{error}");
    let error = vault(&store, &[OLD]).0.open_record("a/record", b"").await;
    assert!(error.unwrap_err().to_string().contains("a/record"));
}

/// The steps of `hearth cluster rotate-secret`, as two nodes make them one after the other.
#[tokio::test]
async fn key_is_rewrapped_when_secrets_change() {
    let store = store();
    let nodes = [vault(&store, &[OLD]), vault(&store, &[OLD])];
    let stop = CancellationToken::new();
    let sealed = nodes[0].0.key().await.unwrap().seal("a/record", b"x");
    let tasks = tokio_util::task::TaskTracker::new();
    for (vault, _) in &nodes {
        tasks.spawn(vault.clone().follow(stop.clone()));
    }
    for (secrets, old_opens, new_opens) in [
        (&[OLD, NEW][..], true, true),
        (&[NEW, OLD], true, true),
        (&[NEW], false, true),
    ] {
        for (_, keyring) in &nodes {
            keyring.send_replace(Keyring::with(secrets));
        }
        let is_done = async {
            while opens(&store, &[OLD], &sealed).await != old_opens
                || opens(&store, &[NEW], &sealed).await != new_opens
            {
                tokio::task::yield_now().await;
            }
        };
        time::timeout(Duration::from_secs(10), is_done)
            .await
            .expect("it is wrapped again");
    }
    stop.cancel();
    tasks.close();
    tasks.wait().await;
}

fn copying(
    store: &Arc<dyn Store>,
    secrets: &[&str],
    dir: &Path,
) -> (Vault, watch::Sender<Keyring>) {
    let keyring = watch::Sender::new(Keyring::with(secrets));
    let vault = Vault::with_copy(Arc::clone(store), "hearth", keyring.subscribe(), dir);
    (vault, keyring)
}

#[tokio::test]
async fn copied_key_opens_records_without_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let known = store();
    let empty = store();
    let (first, _keyring) = copying(&known, &[OLD], dir.path());
    let sealed = first.key().await.unwrap().seal("a/record", b"x");
    first.rewrap().await.unwrap();
    let copy = std::fs::read_to_string(dir.path().join("vault.key")).unwrap();
    assert!(copy.contains("wraps") && !copy.contains(OLD));

    // An empty store stands for one that does not answer: neither is asked.
    let (next, _keyring) = copying(&empty, &[OLD], dir.path());
    let opened = next.open_record("a/record", &sealed).await.unwrap();
    assert_eq!(opened.expose(), b"x");
    let derived = next.derive("a purpose").await.unwrap();
    assert_eq!(*derived, first.key().await.unwrap().derive("a purpose"));
    assert!(empty.get(RECORD).await.unwrap().is_none());
    let (other, _keyring) = copying(&empty, &[NEW], dir.path());
    assert!(other.open_record("a/record", &sealed).await.is_err());
}

#[tokio::test]
async fn foreign_key_opens_only_with_its_secret() {
    let other = store();
    let store = store();
    let (exported, _keyring) = vault(&store, &[OLD]);
    let sealed = exported.key().await.unwrap().seal("a/record", b"x");
    let record = store.get(RECORD).await.unwrap().unwrap().value;
    let (importing, keyring) = vault(&other, &[NEW]);
    let refused = importing.open_backup_key("hearth", &record).unwrap_err();
    assert!(refused.to_string().contains("further line"), "{refused}");
    keyring.send_replace(Keyring::with(&[NEW, OLD]));
    assert!(importing.open_backup_key("elsewhere", &record).is_err());
    let key = importing.open_backup_key("hearth", &record).unwrap();
    assert_eq!(key.open("a/record", &sealed).as_deref(), Some(&b"x"[..]));
}

#[tokio::test]
async fn wiped_store_gets_the_key_of_a_running_or_restarted_node() {
    let dir = tempfile::tempdir().unwrap();
    let store = store();
    let (running, _keyring) = copying(&store, &[OLD], dir.path());
    let sealed = running.key().await.unwrap().seal("a/record", b"x");
    running.rewrap().await.unwrap();
    let (restarted, _keyring) = copying(&store, &[OLD], dir.path());
    for node in [running, restarted] {
        store.delete(RECORD, None).await.unwrap();
        node.key().await.unwrap();
        assert!(opens(&store, &[OLD], &sealed).await);
    }
}

#[tokio::test(start_paused = true)]
async fn node_follows_a_store_that_has_another_key() {
    let backup = store();
    let store = store();
    let other = vault(&backup, &[OLD]).0.key().await.unwrap();
    let record = backup.get(RECORD).await.unwrap().unwrap().value;
    let (node, _keyring) = vault(&store, &[OLD]);
    let replace = async {
        while node.known().is_none() {
            time::sleep(Duration::from_millis(10)).await;
        }
        store.put(RECORD, record, None).await.unwrap();
        while *node.derive("a purpose").await.unwrap() != other.derive("a purpose") {
            time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = node.clone().follow(CancellationToken::new()) => panic!("it was not stopped"),
        replaced = time::timeout(Duration::from_secs(10), replace) => replaced.unwrap(),
    }
    let sealed = node.key().await.unwrap().seal("a/record", b"x");
    assert!(other.open("a/record", &sealed).is_some());
}

#[tokio::test]
async fn new_key_opens_old_values_and_the_old_key_no_new_ones() {
    let store = store();
    let (one, _keyring) = vault(&store, &[OLD]);
    let (other, _other) = vault(&store, &[OLD]);
    let stolen = other.key().await.unwrap();
    let before = stolen.seal("a/record", b"x");
    for _ in 0..2 {
        one.rotate().await.unwrap();
    }
    let key = one.cached_key().await.unwrap();
    let after = key.seal("a/record", b"y");
    assert_eq!(stolen.open("a/record", &after), None);
    assert_eq!(key.open_current("a/record", &before), None);
    assert_ne!(key.derive("a"), stolen.derive("a"));
    assert!(other.open_record("a/record", &after).await.is_ok());

    let (both, _both) = vault(&store, &[NEW, OLD]);
    both.rewrap().await.unwrap();
    for node in [&one, &both] {
        assert_matches!(node.rotate().await, Err(Error::SeveralSecrets));
    }
    for sealed in [&before, &after] {
        assert!(opens(&store, &[NEW], sealed).await);
    }
}
