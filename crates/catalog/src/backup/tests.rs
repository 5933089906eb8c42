use config::Keyring;
use protocol::SecretRecord;
use serde_json::json;
use store::MemoryStore;
use tokio::sync::watch;
use vault::Plaintext;

use super::*;

mod users;

const USER: &str = "users/11111111111111111111111111111111";
const EMAIL: &str = "emails/08168cd80dfd534ab0f10af10f1303fe00af2d43ab5c1432360d137f8197e17a";

fn document() -> Records {
    let hook = |id: &str| json!({"space": "default", "functionId": id, "type": "http", "provider": {"url": "http://127.0.0.1:1/"}});
    Records::from([
        ("functions/default/a".to_owned(), hook("a")),
        ("functions/default/b".to_owned(), hook("b")),
        (
            USER.to_owned(),
            json!({"email": "a@example.com", "password": "$argon2id$..", "createdAtMs": 1}),
        ),
        (EMAIL.to_owned(), json!(USER["users/".len()..])),
        ("spaces/team".to_owned(), json!({"events": "open"})),
    ])
}

fn backup() -> Backup {
    {
        let store = Arc::new(MemoryStore::new()) as Arc<dyn Store>;
        Backup::new(Arc::clone(&store), crate::testing::vault(&store))
    }
}

#[tokio::test]
async fn exported_configuration_imports_into_empty_cluster_only() {
    let one = backup();
    let other = backup();
    assert_eq!(one.export().await.unwrap(), Records::new());
    assert_eq!(
        one.import(&document(), "test", None).await.unwrap().written,
        5
    );
    // Records that are not configuration are not exported.
    for key in ["sessions/1/2", "signing/1", "uses/default/a"] {
        one.store.put(key, "{}".into(), None).await.unwrap();
    }
    let exported = one.export().await.unwrap();
    assert_eq!(exported, document());
    assert_eq!(
        other.import(&exported, "test", None).await.unwrap().written,
        5
    );
    assert_eq!(other.export().await.unwrap(), exported);
    // Importing again writes nothing, and an interrupted import is completed.
    assert_eq!(
        other.import(&exported, "test", None).await.unwrap().written,
        0
    );
    other
        .store
        .delete("functions/default/b", None)
        .await
        .unwrap();
    assert_eq!(
        other.import(&exported, "test", None).await.unwrap().written,
        1
    );
    other
        .store
        .put("functions/default/c", "{}".into(), None)
        .await
        .unwrap();
    let refused = other
        .import(&exported, "test", None)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("not empty: it has 1 records") && refused.contains("functions/default/c"),
        "{refused}"
    );
}

/// An empty cluster with these secrets of its own.
fn with_secrets(secrets: &[&str]) -> (Backup, watch::Sender<Keyring>) {
    let store = Arc::new(MemoryStore::new()) as Arc<dyn Store>;
    let keyring = watch::Sender::new(Keyring::with(secrets));
    let vault = Vault::new(Arc::clone(&store), "theirs", keyring.subscribe());
    (Backup::new(store, vault), keyring)
}

async fn put_secret(backup: &Backup, version: &str, value: &[u8]) {
    let key = "secrets/default/db";
    let mut secret = SecretRecord {
        space: "default".parse().unwrap(),
        name: "db".parse().unwrap(),
        version: version.to_owned(),
        follows: None,
        previous: None,
        sealed: String::new(),
        created_at_ms: 1,
        updated_at_ms: 1,
    };
    secret.set_sealed(&backup.vault.key().await.unwrap().seal(key, value));
    let value = serde_json::to_vec(&secret).unwrap();
    backup.store.put(key, value.into(), None).await.unwrap();
}

async fn opened(backup: &Backup) -> Plaintext {
    let key = "secrets/default/db";
    let entry = backup.store.get(key).await.unwrap().unwrap();
    let secret: SecretRecord = serde_json::from_slice(&entry.value).unwrap();
    let sealed = secret.sealed().unwrap();
    backup.vault.open_record(key, &sealed).await.unwrap()
}

#[tokio::test]
async fn export_and_import_leave_out_previous_values() {
    const KEY: &str = "secrets/default/db";
    let from = backup();
    put_secret(&from, "2", b"new").await;
    let exported = from.export().await.unwrap();
    let mut with_previous = exported.clone();
    let record = with_previous.get_mut(KEY).unwrap();
    record["previous"] = json!({"sealed": "AA==", "replacedBy": "2", "expiresAtMs": u64::MAX});
    from.store
        .put(KEY, record.to_string().into(), None)
        .await
        .unwrap();
    assert_eq!(from.export().await.unwrap(), exported);

    let into = backup();
    into.import(&with_previous, "test", None).await.unwrap();
    let entry = into.store.get(KEY).await.unwrap().unwrap();
    assert!(entry.decode::<SecretRecord>().unwrap().previous.is_none());
}

#[tokio::test]
async fn import_reseals_uploaded_keys_and_leaves_out_issued_ones() {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    const UPLOADED: &str = "certificates/uploaded/default/shop.dev";
    const SETTINGS: &str = "certificates/settings";
    let from = backup();
    let into = backup();
    let sealed = STANDARD.encode(from.vault.key().await.unwrap().seal(UPLOADED, b"key"));
    let uploaded = json!({"space": "default", "host": "shop.dev", "version": "1", "chain": "", "sealed": sealed});
    for (key, record) in [
        (UPLOADED, uploaded),
        (SETTINGS, json!({"email": "ops@shop.dev"})),
        ("certificates/issued/shop.dev", json!({})),
    ] {
        let value = record.to_string().into();
        from.store.put(key, value, None).await.unwrap();
    }
    let exported = from.export().await.unwrap();
    into.import(&exported, "test", None).await.unwrap();
    let imported = into.export().await.unwrap();
    let keys: Vec<_> = imported.keys().map(String::as_str).collect();
    assert_eq!(keys, [SETTINGS, UPLOADED, vault::RECORD]);
    let sealed = imported[UPLOADED]["sealed"].as_str().unwrap();
    let sealed = STANDARD.decode(sealed).unwrap();
    let opened = into.vault.open_record(UPLOADED, &sealed).await.unwrap();
    assert_eq!(opened.expose(), b"key");
}

#[tokio::test]
async fn import_reseals_alert_urls() {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    const KEY: &str = "alerts/ops";
    let from = backup();
    let into = backup();
    let sealed = STANDARD.encode(from.vault.key().await.unwrap().seal(KEY, b"url"));
    let target = json!({"name": "ops", "format": "slack", "version": "1", "sealed": sealed, "createdAtMs": 1});
    let value = target.to_string().into();
    from.store.put(KEY, value, None).await.unwrap();
    let exported = from.export().await.unwrap();
    into.import(&exported, "test", None).await.unwrap();
    let imported = into.export().await.unwrap();
    let sealed = imported[KEY]["sealed"].as_str().unwrap();
    let sealed = STANDARD.decode(sealed).unwrap();
    let opened = into.vault.open_record(KEY, &sealed).await.unwrap();
    assert_eq!(opened.expose(), b"url");
}

#[test]
fn import_transactions_stay_within_etcd_limits() {
    let keys: Vec<String> = (0..120).map(|number| format!("{number:03}")).collect();
    let sizes = |number: usize| match number {
        0 => 3 << 20,
        1..20 => 300_000,
        _ => 10,
    };
    let records = keys.iter().enumerate();
    let mut records: VecDeque<_> = records
        .map(|(number, key)| (key, vec![b'v'; sizes(number)]))
        .collect();
    let mut lens = Vec::new();
    while let Some(batch) = next_batch(&mut records) {
        let bytes: usize = batch.iter().map(|(_, value)| value.len()).sum();
        assert!(bytes <= BATCH_BYTES || batch.len() == 1);
        lens.push(batch.len());
    }
    assert_eq!(lens, [1, 3, 3, 3, 3, 3, 3, 50, 50, 1]);
}

#[tokio::test]
async fn import_reseals_secrets_or_stores_nothing() {
    const OLD: &str = "the secret of their cluster, long enough";
    const NEW: &str = "the secret of this cluster, long enough";
    let (from, _keyring) = with_secrets(&[OLD]);
    put_secret(&from, "1", b"hunter2").await;
    from.import(&document(), "theirs", None).await.unwrap_err();
    let exported = from.export().await.unwrap();
    assert!(exported.contains_key(vault::RECORD));
    assert!(
        !serde_json::to_string(&exported)
            .unwrap()
            .contains("hunter2")
    );
    assert_eq!(
        from.import(&exported, "theirs", None)
            .await
            .unwrap()
            .written,
        0
    );

    let (into, keyring) = with_secrets(&[NEW]);
    let refused = into.import(&exported, "theirs", None).await.unwrap_err();
    let message = refused.to_string();
    assert!(
        message.contains("secrets/default/db") && message.contains("further line"),
        "{message}"
    );
    assert!(into.read().await.unwrap().is_empty());
    let mut without = exported.clone();
    without.remove(vault::RECORD);
    let refused = into.import(&without, "theirs", None).await.unwrap_err();
    assert!(refused.to_string().contains("has no vault/key"));

    keyring.send_replace(Keyring::with(&[NEW, OLD]));
    assert_eq!(
        into.import(&exported, "theirs", None)
            .await
            .unwrap()
            .written,
        1
    );
    // This cluster's key opens it now, so the old cluster's secret is no longer needed.
    keyring.send_replace(Keyring::with(&[NEW]));
    assert_eq!(opened(&into).await.expose(), b"hunter2");
    assert_ne!(into.read().await.unwrap(), from.read().await.unwrap());
    assert_eq!(
        into.import(&exported, "theirs", None)
            .await
            .unwrap()
            .written,
        0
    );
    put_secret(&into, "2", b"other").await;
    keyring.send_replace(Keyring::with(&[NEW, OLD]));
    let refused = into.import(&exported, "theirs", None).await.unwrap_err();
    assert!(refused.to_string().contains("not empty"), "{refused}");
}

#[tokio::test]
async fn import_accepts_existing_account_of_importing_admin() {
    let backup = backup();
    let account = [
        ("users/9", "{}"),
        ("emails/00", "\"9\""),
        ("keys/9/1", "{}"),
    ];
    for (key, value) in account {
        backup.store.put(key, value.into(), None).await.unwrap();
    }
    assert!(backup.import(&document(), "test", None).await.is_err());
    assert!(backup.import(&document(), "test", Some("8")).await.is_err());
    assert_eq!(
        backup
            .import(&document(), "test", Some("9"))
            .await
            .unwrap()
            .written,
        5
    );
    assert_eq!(backup.export().await.unwrap().len(), 8);
}

#[tokio::test]
async fn invalid_record_is_named_and_nothing_is_imported() {
    let backup = backup();
    for (key, value, why) in [
        ("sessions/1/2", json!({}), "expected one of users/"),
        (
            "functions/default/x",
            json!({"space": "default"}),
            "missing field",
        ),
        (
            "functions/default/x",
            document()["functions/default/a"].clone(),
            "its fields belong to the key \"functions/default/a\"",
        ),
        ("spaces/team", json!(7), "is not an object"),
        (
            "spaces/team",
            json!({"limits": {"queued": "9"}}),
            "limits.queued: invalid type: string \"9\"",
        ),
        (
            "numbers/default/a",
            json!({"last": 1.5}),
            "last: invalid type",
        ),
        (
            "secrets/default/a",
            json!({"createdAtMs": "hunter2"}),
            "createdAtMs does not match",
        ),
        ("users/2", json!({}), "32 lower-case hexadecimal digits"),
        (
            USER,
            json!({"role": "root"}),
            "role: unknown variant `root`",
        ),
        ("keys/1/2", json!({}), "keys/USER/ID"),
        (
            "users/22222222222222222222222222222222",
            document()[USER].clone(),
            "both have the email",
        ),
    ] {
        let mut records = document();
        records.insert(key.to_owned(), value);
        let refused = backup
            .import(&records, "test", None)
            .await
            .unwrap_err()
            .to_string();
        assert!(refused.contains(key) && refused.contains(why), "{refused}");
        assert!(backup.export().await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn whole_number_with_a_fraction_is_stored_as_an_integer() {
    let with = |memory: Value| {
        let mut records = document();
        records.get_mut("functions/default/a").unwrap()["limits"] = json!({"memoryMb": memory});
        records
    };
    let backup = backup();
    for written in [5, 0] {
        let imported = backup.import(&with(json!(256.0)), "test", None).await;
        assert_eq!(imported.unwrap().written, written);
        assert_eq!(backup.export().await.unwrap(), with(json!(256)));
    }
}
