//! The steps of an import that concern accounts: access keys keep their secrets, and the importer's account is replaced.

use accounts::backup::{AccountReplacement, SEALED_SECRET, is_access_key, reseal_access_key};
use serde_json::Value;
use store::{Transaction, Write};

use super::{BATCH_LEN, Backup, Error, Records};

/// The result of re-encrypting the access keys in a document.
#[derive(Debug, Default)]
pub(super) struct AccessKeys {
    /// Keys that an earlier import stored without their secret, with their new values.
    pub(super) repaired: Records,
    /// Why some keys may not work.
    pub(super) warning: Option<String>,
}

impl Backup {
    /// Preserves the secrets of imported access keys. The keys are imported even without the exported data key, because
    /// users can create new ones, and a later import with that key repairs them.
    pub(super) async fn reseal_access_keys(
        &self,
        records: &mut Records,
        backup_key: Option<&Value>,
        from: &str,
        existing: &Records,
    ) -> Result<AccessKeys, Error> {
        let exported = match backup_key.map(Value::to_string) {
            Some(record) => {
                let opened = self.vault.open_backup_key(from, record.as_bytes());
                opened.map_err(|error| error.to_string())
            }
            None => Err(format!(
                "the document has no {}: export it again, or create new keys",
                vault::RECORD
            )),
        };
        let mut keys = AccessKeys::default();
        let mut unknown = 0;
        for (key, value) in records.iter_mut() {
            if !is_access_key(key, value) {
                continue;
            }
            let own = self.vault.key().await.map_err(|source| Error::Secret {
                key: key.clone(),
                source,
            })?;
            let is_known = reseal_access_key(key, value, exported.as_ref().ok(), &own);
            let stored = existing.get(key);
            if let Some(stored) = stored.filter(|stored| is_same_key(stored, value)) {
                let resealed = std::mem::replace(value, stored.clone());
                if !has_secret(stored) && has_secret(&resealed) {
                    keys.repaired.insert(key.clone(), resealed);
                }
            }
            unknown += usize::from(!is_known && !has_secret(value));
        }
        keys.warning = (unknown > 0).then(|| {
            let why = exported.err();
            let why = why.as_deref().unwrap_or("their records were altered");
            format!("{unknown} access keys for AWS clients work only with the data key of the exported cluster; {why}")
        });
        Ok(keys)
    }

    /// Replaces the importer's account, and deletes its keys and sessions.
    pub(super) async fn replace_account(
        &self,
        replacement: AccountReplacement,
    ) -> Result<(), store::Error> {
        let mut deletions = Vec::new();
        for prefix in &replacement.credentials {
            let entries = self.store.list(prefix).await?.entries;
            deletions.extend(entries.into_iter().map(|entry| Write::Delete(entry.key)));
        }
        // The account goes last: without it, its keys would count as other records if the import is repeated.
        while deletions.len() > BATCH_LEN {
            let transaction = Transaction {
                writes: deletions.drain(..BATCH_LEN).collect(),
                ..Transaction::default()
            };
            self.store.commit(transaction).await?;
        }
        let mut transaction = replacement.transaction;
        transaction.writes.extend(deletions);
        self.store.commit(transaction).await.map(drop)
    }
}

fn has_secret(key: &Value) -> bool {
    key.get(SEALED_SECRET).is_some()
}

/// Whether two access keys differ at most in their sealed secret, which is different each time that it is sealed.
fn is_same_key(one: &Value, other: &Value) -> bool {
    let [one, other] = [one, other].map(|key| {
        let fields = key.as_object().into_iter().flatten();
        fields.filter(|(name, _)| *name != SEALED_SECRET)
    });
    one.eq(other)
}
