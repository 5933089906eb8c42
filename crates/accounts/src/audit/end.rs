//! Records the outcome of asynchronous work in the audit entry of the request that started it.

use config::store::Precondition;
use protocol::Space;
use serde_json::{Value, json};

use super::{AuditLog, AuditOutcome, entry, shortened};
use crate::Error;
use crate::accounts::value;

/// The entry is usually among the newest.
const PAGE_LEN: usize = 50;

impl AuditLog {
    /// Sets the outcome of the newest entry of a space with this name and the status 202. Any node may do so, and repeat it.
    /// Returns whether there is such an entry.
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
        // Changed as JSON, which keeps the fields of later versions.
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
                let entry: Value = serde_json::from_slice(&stored.value).unwrap_or_default();
                if entry["status"] == 202 && entry["name"] == name {
                    return Ok(Some((stored.key, entry)));
                }
                after = Some(stored.key);
            }
        }
    }
}
