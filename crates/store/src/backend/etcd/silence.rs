//! A circuit breaker for optional reads while etcd hangs. The first reads time out quickly, and later ones fail
//! immediately until etcd responds again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::EtcdStore;
use crate::Error;
use crate::etcd::{Members, refused};

/// Delay between probes of an unresponsive etcd.
const PAUSE: Duration = Duration::from_millis(200);

/// Since when etcd has been unresponsive, if it is known to hang.
#[derive(Debug, Default)]
pub(super) struct HangDetector(Mutex<Option<Instant>>);

impl HangDetector {
    /// Admits a read, and returns its start time.
    ///
    /// # Errors
    /// Fails while etcd is unresponsive.
    pub(super) fn check(&self, members: &Members) -> Result<Instant, Error> {
        let since = *self.0.lock();
        match since.filter(|since| !members.has_answered_since(*since)) {
            None => Ok(Instant::now()),
            Some(since) => Err(refused(format!(
                "etcd has not answered for {} s",
                since.elapsed().as_secs()
            ))),
        }
    }

    /// Records that etcd hangs. False when that was known already.
    fn begin(&self, since: Instant) -> bool {
        let mut known = self.0.lock();
        known.replace(since).is_none()
    }

    fn end(&self) {
        *self.0.lock() = None;
    }
}

impl EtcdStore {
    /// Whether a timed-out read should be retried with the normal timeout, because etcd responds to other requests.
    /// Otherwise starts probing etcd, and further reads fail immediately until it responds.
    pub(super) fn is_only_slow<T>(
        &self,
        started_at: Instant,
        timeout: Duration,
        answer: &Result<T, Error>,
    ) -> bool {
        if !matches!(answer, Err(Error::Unavailable { .. })) || started_at.elapsed() < timeout {
            return false;
        }
        if self.cluster.members.has_answered_since(started_at) {
            return true;
        }
        if self.cluster.silence.begin(started_at) {
            let cluster = Arc::clone(&self.cluster);
            let probe = async move {
                while cluster.revision().await.is_err() {
                    sleep(PAUSE).await;
                }
                cluster.silence.end();
            };
            let stop = self.stop.clone();
            self.tasks.spawn(stop.run_until_cancelled_owned(probe));
        }
        false
    }
}
