//! Records the outcome of asynchronous work in the audit entry of the request that started it.

use protocol::Space;
use serde_json::{Value, json};
use store::Precondition;

use super::{AuditLog, AuditOutcome, entry, shortened};
use crate::Error;
use crate::accounts::value;

/// The entry is usually among the newest.
const PAGE_LEN: usize = 50;

impl AuditLog {
    /// Sets the outcome of the space's newest entry with this name and status 202, and returns whether one exists. The
    /// call is idempotent and works on any node.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn record_end(
        &self,
        space: &Space,
        name: &str,
        error: Option<&str>,
    ) -> Result<bool, Error> {
        self.flush().await?;
        let Some((key, stored)) = self.find_accepted(space, name).await? else {
            return Ok(false);
        };
        // Edit the raw JSON to preserve fields from newer versions.
        let mut ended = stored.clone();
        ended["outcome"] = json!(error.map_or(AuditOutcome::Succeeded, |_| AuditOutcome::Failed));
        if let Some(error) = error {
            let mut details = stored["details"].as_object().cloned().unwrap_or_default();
            details.insert("error".to_owned(), shortened(error).into());
            ended["details"] = details.into();
        }
        if ended != stored {
            let present = Some(Precondition::Present);
            self.0.store.put(&key, value(&ended)?, present).await?;
        }
        Ok(true)
    }

    async fn find_accepted(
        &self,
        space: &Space,
        name: &str,
    ) -> Result<Option<(String, Value)>, Error> {
        let prefix = entry::prefix_of(Some(space));
        let mut after = None::<String>;
        loop {
            let page = self.0.store.list_page(&prefix, after.as_deref(), PAGE_LEN);
            let page = page.await?;
            if page.is_empty() {
                return Ok(None);
            }
            for stored in page {
                let entry: Value = stored.decode().unwrap_or_default();
                if entry["status"] == 202 && entry["name"] == name {
                    return Ok(Some((stored.key, entry)));
                }
                after = Some(stored.key);
            }
        }
    }
}
