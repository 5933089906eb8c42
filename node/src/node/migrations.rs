//! Decides when this node migrates the stored records, and replaces the instances of migrated functions as in any planned
//! change. [`catalog::migrations`] has the migrations.

use std::sync::Arc;
use std::time::Duration;

use actors::Control;
use catalog::migrations::{self, Deferred};
use catalog::replacement::Replacement;
use futures_util::{StreamExt, stream};
use protocol::{ClusterVersion, Function};
use store::Store;
use support::Backoff;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long migrations may delay the node's start. They continue in the background.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a node that has just joined needs to learn which peers to ask for replacements. Gossip settles within 1.3 s.
const JOIN_DELAY: Duration = Duration::from_secs(3);

/// How many functions have both their old and their new instances at the same time.
const REPLACEMENTS_MAX: usize = 8;

const RETRY_BACKOFF: Backoff = Backoff::capped(Duration::from_secs(1), Duration::from_mins(10));

/// Runs the migrations of one node.
pub(super) struct Migrator {
    pub(super) store: Arc<dyn Store>,
    /// The cluster's version; `None` until this node may write to the store.
    pub(super) version: watch::Receiver<Option<ClusterVersion>>,
}

impl Migrator {
    /// Migrates the records before this node starts instances, so that it does not start them twice. If it
    /// `may_have_peers`, it leaves the functions to [`Self::run`] whose instances can be replaced without a gap.
    pub(super) async fn run_at_start(&self, may_have_peers: bool) {
        let Some(version) = *self.version.borrow() else {
            return;
        };
        let may_defer: fn(&Function) -> bool = if may_have_peers {
            Replacement::is_possible_for
        } else {
            |_| false
        };
        let migration = migrations::run(&*self.store, version, may_defer);
        // The background task repeats a run that failed, and logs why.
        let _ = timeout(START_TIMEOUT, migration).await;
    }

    /// Migrates what is left, and again whenever the cluster's version rises or the store is restored.
    pub(super) async fn run(mut self, control: Control) {
        let history = self.store.history();
        let mut backoff = RETRY_BACKOFF;
        sleep(JOIN_DELAY).await;
        loop {
            let epoch = history.epoch();
            let version = *self.version.borrow_and_update();
            if let Some(version) = version
                && !self.migrate(version, &control).await
            {
                backoff.sleep().await;
                continue;
            }
            backoff.reset();
            tokio::select! {
                Ok(()) = self.version.changed() => {}
                () = history.ended(epoch) => {}
            }
        }
    }

    /// Returns whether nothing was left to do.
    async fn migrate(&self, version: ClusterVersion, control: &Control) -> bool {
        match migrations::run(&*self.store, version, Replacement::is_possible_for).await {
            Ok(deferred) if deferred.is_empty() => return true,
            // Instance keys depend on the secrets in the registry.
            Ok(_) if !control.registry.load().is_loaded => {}
            Ok(deferred) => {
                let replace = |function| self.replace(function, control);
                let functions = stream::iter(deferred);
                functions
                    .for_each_concurrent(REPLACEMENTS_MAX, replace)
                    .await;
            }
            Err(error) => tracing::warn!(%error, "migrating stored records failed; retrying"),
        }
        false
    }

    /// Stores a migrated function once its new instances are ready. Until then, the old ones serve the old record.
    async fn replace(&self, function: Deferred, control: &Control) {
        let space = function.before.space.clone();
        let id = function.before.function_id.clone();
        let old_key = control.registry.load().preview(&function.before, &[]).key;
        let replacement = Replacement::new(Arc::new(function.after.clone()), [old_key]);
        if let Err(error) = Box::pin(control.replacements.start(vec![replacement])).await {
            tracing::warn!(%space, function = %id, %error, "migrated function did not start; retrying. If it needs the host's root, set sandbox.userNamespace = false");
        } else if let Err(error) = function.commit(&*self.store).await {
            tracing::warn!(%space, function = %id, %error, "storing a migrated function failed; retrying");
        }
    }
}
