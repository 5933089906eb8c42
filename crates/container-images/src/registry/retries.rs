//! The retry policy for registry requests.

use std::time::Duration;

use support::Backoff;
use url::Origin;

use super::Registry;
use super::response::RequestError;
use crate::Error;

/// Docker's default for a download.
const ATTEMPTS_MAX: u32 = 5;
/// The backoff adds up to less than 6 s, which fits the default `docker.resolve_timeout`.
const LOOKUP_PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
const DOWNLOAD_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// The most hosts that one request may log in to: the registry, and those that it redirects to.
const LOGINS_MAX: usize = 3;

/// The attempts of one request.
pub(super) struct Retries {
    pauses: Backoff,
    failures: u32,
    /// The hosts whose token was renewed after the last other failure.
    logins: Vec<Origin>,
}

impl Retries {
    /// The retry policy for login and manifest requests.
    pub(super) fn of_lookup() -> Self {
        Self {
            pauses: LOOKUP_PAUSES,
            failures: 0,
            logins: Vec::new(),
        }
    }

    pub(super) fn of_download() -> Self {
        Self {
            pauses: DOWNLOAD_PAUSES,
            ..Self::of_lookup()
        }
    }

    /// Prepares the next attempt, or returns the error. A 401 is final only with a fresh token, since the old one may
    /// have expired.
    pub(super) async fn recover(
        &mut self,
        registry: &Registry,
        error: RequestError,
    ) -> Result<(), Error> {
        if let RequestError::Unauthorized(challenge) = &error
            && self.logins.len() < LOGINS_MAX
            && !self.logins.contains(&challenge.origin())
        {
            self.logins.push(challenge.origin());
            return Box::pin(registry.log_in(challenge)).await;
        }
        self.logins.clear();
        self.pause(error.classify()).await
    }

    /// Waits for the next attempt, or returns the error if it is permanent or the last.
    pub(super) async fn pause(&mut self, error: Error) -> Result<(), Error> {
        self.failures += 1;
        if self.failures >= ATTEMPTS_MAX || !matches!(error, Error::Unavailable(_)) {
            return Err(error);
        }
        tracing::debug!(%error, attempt = self.failures, "registry request failed, retrying");
        self.pauses.sleep().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_temporary_failures_are_retried_and_not_for_ever() {
        let busy = || Error::Unavailable("busy".into());
        let mut retries = Retries::of_lookup();
        for _ in 1..ATTEMPTS_MAX {
            retries.pause(busy()).await.unwrap();
        }
        retries.pause(busy()).await.unwrap_err();
        let missing = Error::NotFound("missing".into());
        Retries::of_lookup().pause(missing).await.unwrap_err();
    }
}
