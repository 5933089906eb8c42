//! Reads the record of a limit from the store.

use std::time::Duration;

use serde::de::DeserializeOwned;
use store::{Entry, Store};

use crate::error::Error;

/// How long a settlement waits for an unreachable store. Calls wait at most `quotas.wait`, so the outage fallback must
/// start before then.
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// Reads a limit's record and its raw entry, if present.
///
/// # Errors
/// Fails if the store is unavailable or the record cannot be decoded.
pub(crate) async fn read<T: DeserializeOwned>(
    store: &dyn Store,
    key: &str,
) -> Result<Option<(T, Entry)>, Error> {
    let Some(entry) = store.get_within(key, READ_TIMEOUT).await? else {
        return Ok(None);
    };
    let record = entry.decode().map_err(|_| Error::Damaged(key.to_owned()))?;
    Ok(Some((record, entry)))
}
