//! Rejects the requests to a domain or route whose restrictions this node cannot enforce. See docs/adr/0068.

use gateway_core::Error;

/// Fails with 503 if the record has unmet restrictions.
pub(crate) fn require_met(unmet: &[String]) -> Result<(), Error> {
    if unmet.is_empty() {
        return Ok(());
    }
    Err(Error::unenforceable(&unmet.join(", ")))
}
