//! Makes a change that names hundreds of secrets fit into one transaction.
//!
//! A record usually requires each of its secrets, and moves a guard for each. A large change instead moves one guard for
//! all secrets of the space, and requires that none of them was deleted since it looked.

use std::collections::BTreeSet;

use protocol::{Record, SecretRecord};
use store::{OPERATIONS_MAX, Precondition, Transaction, Write};

use crate::change::unchanged;
use crate::{Catalog, Error, guards};

/// Stands for every secret in the key of a guard. No secret has this name.
pub(crate) const ANY_SECRET: &str = "*";

impl Catalog {
    /// The number of operations that a transaction has when it is committed.
    pub fn operation_count(&self, transaction: &Transaction) -> usize {
        if !self.merges_guards(transaction) {
            return count(transaction);
        }
        let writes = transaction
            .writes
            .iter()
            .map(|write| merged_guard(write).unwrap_or_else(|| write.key().to_owned()));
        let preconditions = transaction
            .preconditions
            .iter()
            .map(|required| match space_of_secret(required) {
                Some(space) => guards::count::<SecretRecord>(space),
                None => required.0.clone(),
            });
        writes
            .collect::<BTreeSet<_>>()
            .len()
            .max(preconditions.collect::<BTreeSet<_>>().len())
    }

    /// Merges the operations about secrets, if the transaction is too large for etcd otherwise.
    pub(crate) async fn merge_secret_guards(
        &self,
        transaction: &mut Transaction,
    ) -> Result<(), Error> {
        if !self.merges_guards(transaction) {
            return Ok(());
        }
        let merged: BTreeSet<_> = transaction.writes.iter().filter_map(merged_guard).collect();
        transaction
            .writes
            .retain(|write| merged_guard(write).is_none());
        transaction
            .writes
            .extend(merged.into_iter().map(|key| Write::Put(key, "{}".into())));

        let spaces = transaction.preconditions.iter().filter_map(space_of_secret);
        for space in spaces.map(str::to_owned).collect::<BTreeSet<_>>() {
            // Every deletion moves this guard, so it must be read before the secrets.
            let key = guards::count::<SecretRecord>(&space);
            let guard = self.store.get(&key).await?;
            let listed = self
                .store
                .list(&SecretRecord::key_of(&space, ""))
                .await?
                .entries;
            let present: BTreeSet<_> = listed.into_iter().map(|entry| entry.key).collect();
            let preconditions = &mut transaction.preconditions;
            preconditions.retain(|required| {
                space_of_secret(required).is_none() || !present.contains(&required.0)
            });
            if preconditions.iter().all(|(other, _)| *other != key) {
                preconditions.push((key, unchanged(guard.as_ref())));
            }
        }
        Ok(())
    }

    fn merges_guards(&self, transaction: &Transaction) -> bool {
        !self.is_staged && count(transaction) > OPERATIONS_MAX
    }
}

fn count(transaction: &Transaction) -> usize {
    transaction
        .writes
        .len()
        .max(transaction.preconditions.len())
}

/// The guard of the whole space, if the write moves the guard of one secret.
fn merged_guard(write: &Write) -> Option<String> {
    let Write::Put(key, _) = write else {
        return None;
    };
    let mut parts = key.split('/').skip(1);
    let space = parts.next()?;
    let secret = parts.next()?;
    let guard = [guards::needs, guards::pins]
        .into_iter()
        .find(|guard| guard(space, secret) == *key)?;
    Some(guard(space, ANY_SECRET))
}

/// The space, if the precondition requires that a secret exists.
fn space_of_secret((key, precondition): &(String, Precondition)) -> Option<&str> {
    let (space, _) = key.strip_prefix(SecretRecord::PREFIX)?.split_once('/')?;
    matches!(precondition, Precondition::Present).then_some(space)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use protocol::{ErrorCode, Function, Space};
    use serde_json::json;
    use store::{MemoryStore, Store};

    use super::*;
    use crate::testing::TestCatalog;

    const COUNT: usize = 200;

    async fn with_secrets(store: &Arc<dyn Store>) -> TestCatalog {
        let node = TestCatalog::start(Arc::clone(store));
        for number in 0..COUNT {
            let name = format!("s{number}").parse().unwrap();
            node.catalog
                .set_secret(&Space::default_space(), &name, &b"x".to_vec().into())
                .await
                .unwrap();
        }
        node
    }

    fn function() -> Function {
        let template = Vec::from_iter((0..COUNT).map(|number| format!("${{s{number}}}"))).concat();
        let record = json!({"type": "process", "provider": {"command": ["true"], "env": {"ALL": {"template": template}}}});
        Function::parse("default", Some("f"), record.to_string().as_bytes()).unwrap()
    }

    #[tokio::test]
    async fn secret_of_a_large_change_cannot_be_deleted_while_it_is_used() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let node = with_secrets(&store).await;
        let catalog = &node.catalog;
        catalog.create(function()).await.unwrap();
        assert_eq!(store.count("needs/").await.unwrap(), 1);
        let refused = catalog
            .delete::<SecretRecord>("default", "s199", None)
            .await
            .unwrap_err();
        assert_eq!(refused.code(), ErrorCode::Conflict);
        catalog
            .delete::<Function>("default", "f", None)
            .await
            .unwrap();
        catalog
            .delete::<SecretRecord>("default", "s199", None)
            .await
            .unwrap();
        let missing = catalog.create(function()).await.unwrap_err();
        assert!(missing.to_string().contains("s199"), "{missing}");
    }

    #[tokio::test]
    async fn merged_change_fails_if_a_secret_is_deleted_before_its_commit() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let node = with_secrets(&store).await;
        let (staged, staging) = node.catalog.stage();
        staged.create(function()).await.unwrap();
        let mut transaction = staging.transaction();
        let expected = node.catalog.operation_count(&transaction);
        node.catalog
            .merge_secret_guards(&mut transaction)
            .await
            .unwrap();
        assert!(
            count(&transaction) == expected && expected < 10,
            "{transaction:?}"
        );
        node.catalog
            .delete::<SecretRecord>("default", "s7", None)
            .await
            .unwrap();
        assert!(store.commit(transaction).await.is_err());
    }
}
