//! Reads the record of a limit from the store.

use std::time::Duration;

use config::Store;
use config::store::Entry;
use serde::de::DeserializeOwned;

use crate::error::Error;

/// How long a settlement waits for an unreachable store. Calls may wait for that settlement, at most `quotas.wait`, and must
/// learn by then that this node gives its part.
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// Reads the record of a limit, and its entry; `None` if it has no record.
///
/// # Errors
/// When the store does not answer, or the record is not a limit's.
pub(crate) async fn read<T: DeserializeOwned>(
    store: &dyn Store,
    key: &str,
) -> Result<Option<(T, Entry)>, Error> {
    let Some(entry) = store.get_within(key, READ_TIMEOUT).await? else {
        return Ok(None);
    };
    let record = serde_json::from_slice(&entry.value).map_err(|source| Error::Damaged {
        key: key.to_owned(),
        source,
    })?;
    Ok(Some((record, entry)))
}
