//! Removes the logs and call records of functions whose deletion this node missed.

use std::sync::Arc;
use std::time::Duration;

use log_store::{Functions, LogStore};
use protocol::time::duration_ms;
use protocol::{Function, FunctionId, Record, Space};
use store::{Epoch, Error, Store};
use support::clock::retention_ms;

use crate::calls::RegisteredFunctions;

const INTERVAL: Duration = Duration::from_mins(1);

/// Compares a node's log store with the config store.
#[derive(Debug, Clone)]
pub(crate) struct LogSweep {
    pub(crate) disk: LogStore,
    pub(crate) functions: RegisteredFunctions,
    pub(crate) store: Arc<dyn Store>,
    /// How long the log store keeps records.
    pub(crate) age_max: Duration,
}

impl LogSweep {
    /// Sweeps until the future is dropped. The config store is queried only if some records have no known function.
    pub(crate) async fn run(self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Err(error) = self.sweep().await {
                tracing::debug!(%error, "logs of deleted functions not removed yet");
            }
        }
    }

    async fn sweep(&self) -> Result<(), Error> {
        let history = self.store.history();
        if self.keeps_all(history.epoch()) {
            return Ok(());
        }
        // The log store's writer reports its own errors.
        let stored = self.disk.stored_functions().await.unwrap_or_default();
        let mut absent = Vec::new();
        for (space, id) in stored {
            let key = Function::key_of(space.as_str(), id.as_str());
            if self.is_gone(&space, &id) && self.store.get(&key).await?.is_none() {
                absent.push((space, id));
            }
        }
        if absent.is_empty() || self.keeps_all(history.verify(&*self.store).await?) {
            return Ok(());
        }
        for (space, id) in absent {
            // The function may have been recreated in the meantime.
            if self.is_gone(&space, &id) {
                self.disk.forget(&space, &id);
            }
        }
        Ok(())
    }

    fn is_gone(&self, space: &Space, id: &FunctionId) -> bool {
        !self.functions.may_exist(space.as_str(), id.as_str())
    }

    /// Whether records from before the store was restored or wiped may still be there.
    fn keeps_all(&self, epoch: Epoch) -> bool {
        let is_recent =
            |at_ms: u64| retention_ms().saturating_sub(at_ms) < duration_ms(self.age_max);
        epoch.began_at_ms.is_some_and(is_recent)
    }
}

#[cfg(test)]
mod tests {
    use catalog::Versioned;
    use catalog::snapshot::Publisher;
    use log_store::Call;
    use protocol::application::Application;
    use serde_json::json;
    use store::{EmbeddedStore, History, MemoryStore, Revision};

    use super::*;
    use crate::fixtures::{registered, registry};

    /// Sweeps, and names the functions that still have records.
    async fn sweep_and_list_functions(sweep: &LogSweep) -> Vec<String> {
        sweep.sweep().await.unwrap();
        let stored = sweep.disk.stored_functions().await.unwrap();
        stored.iter().map(|(_, id)| id.to_string()).collect()
    }

    #[tokio::test]
    async fn only_logs_of_deleted_functions_are_removed_and_none_after_a_wipe() {
        let dir = tempfile::tempdir().unwrap();
        let age_max = Duration::from_hours(1);
        let disk = LogStore::start(log_store::Args {
            path: dir.path().join("logs.redb"),
            node: "n1".to_owned(),
            age_max,
            bytes_max: 1 << 20,
            disk_reserve_bytes: Some(0),
        });
        let disk = disk.unwrap();
        let call = Call {
            started_at_ms: support::clock::now_ms(),
            ..Call::default()
        };
        for (space, id) in [
            ("default", "deleted"),
            ("default", "known"),
            ("default", "new"),
            ("shop", "dropped"),
        ] {
            disk.add_call((space.parse().unwrap(), id.parse().unwrap()), &call);
        }
        let mut records = registry(&[&registered("known", &json!({}))]);
        let application = json!({"space": "shop", "name": "shop"});
        let application: Application = serde_json::from_value(application).unwrap();
        records.insert::<Application>(Versioned {
            record: Arc::new(application),
            revision: Revision(1),
        });
        let publisher = Publisher::new(records);

        let store = MemoryStore::new();
        for id in ["known", "new"] {
            let key = Function::key_of("default", id);
            store.put(&key, "{}".into(), None).await.unwrap();
        }
        let history = History::default();
        history.verify(&store).await.unwrap();
        let wiped = EmbeddedStore::open(dir.path().join("store")).unwrap();
        let mut sweep = LogSweep {
            disk,
            functions: RegisteredFunctions(publisher.reader()),
            store: Arc::new(wiped.with_history(history).await.unwrap()),
            age_max,
        };
        assert_eq!(
            sweep_and_list_functions(&sweep).await,
            ["deleted", "known", "new", "dropped"]
        );
        sweep.store = Arc::new(store);
        assert_eq!(
            sweep_and_list_functions(&sweep).await,
            ["known", "new", "dropped"]
        );
    }
}
