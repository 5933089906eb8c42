//! Keeps the node's data key in sync with the store, and the stored key wrapped for the node's secrets.

use std::sync::atomic::Ordering;
use std::time::Duration;

use store::{Follower, Precondition, WatchEvent, retry_on_conflict, unless_conflict};
use tokio::time;
use tokio_util::sync::CancellationToken;

use super::{Error, RECORD, Vault, Wrapped, read};

/// The delay after a failed reload or rewrap.
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Vault {
    /// Watches the record and the keyring until `stop`. Rewraps the key at startup, when the keyring changes, and when
    /// the watch resets. During a secret rotation either secret opens the key; afterwards only the new one does.
    pub async fn follow(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.follow_record()).await;
    }

    async fn follow_record(&self) {
        let mut keyring = self.0.keyring.clone();
        let (_, mut follower) = Follower::start(&self.0.store, RECORD).await;
        let mut must_rewrap = true;
        loop {
            must_rewrap |= keyring.borrow_and_update().has_changed();
            let result = if must_rewrap {
                self.rewrap().await
            } else {
                // Only reload. Otherwise nodes with different secrets would rewrap the key in an endless loop.
                self.reload().await
            };
            if !matches!(result, Err(Error::Store(_))) {
                let lacks_secret = matches!(result, Err(Error::UnknownSecret));
                self.0.lacks_secret.store(lacks_secret, Ordering::Relaxed);
            }
            match &result {
                Ok(()) => must_rewrap = false,
                Err(error) => {
                    tracing::warn!(%error, "data key not wrapped for this node's secrets, trying again");
                }
            }
            tokio::select! {
                () = time::sleep(RETRY_DELAY), if result.is_err() => {}
                Ok(()) = keyring.changed() => must_rewrap = true,
                events = follower.next() => {
                    must_rewrap |= events.iter().any(|event| matches!(event, WatchEvent::Reset(_)));
                }
            }
        }
    }

    async fn reload(&self) -> Result<(), Error> {
        let (_, entry) = self.load().await?;
        let stored = read(&entry)?;
        // Save only a copy that this node can decrypt at its next start.
        if self.unwrap(&stored).is_some() {
            self.write_copy(&stored).await;
        }
        Ok(())
    }

    pub(super) async fn rewrap(&self) -> Result<(), Error> {
        retry_on_conflict!(RECORD, {
            let (key, entry) = self.load().await?;
            let wrapped = self.wrap(&key);
            let stored = read(&entry)?;
            if stored.wraps.keys().eq(wrapped.wraps.keys()) {
                self.write_copy(&stored).await;
                return Ok(());
            }
            let unchanged = Some(Precondition::At(entry.revision));
            let value = protocol::stored::rewrite(&entry.value, &wrapped);
            if unless_conflict(self.0.store.put(RECORD, value.into(), unchanged).await)?.is_some() {
                self.write_copy(&wrapped).await;
                return Ok(());
            }
        })
    }

    async fn write_copy(&self, wrapped: &Wrapped) {
        if let Some(copy) = &self.0.copy {
            copy.write(wrapped).await;
        }
    }
}
