//! The etcd client of the config store and the etcd queue, with failover between members.
//!
//! etcd's own client balances calls over all members, so calls to a dead member fail. This module keeps one client per
//! member. Every operation starts with the member that responded last, and fails over to the next one until the
//! operation times out.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arc_swap::ArcSwap;
use config::settings::EtcdSettings;
use etcd_client::GetOptions;
use parking_lot::Mutex;
use protocol::Effect;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use self::clients::{Clients, Reloader};
use crate::Error;

mod attempts;
mod clients;
mod compaction;
mod fault;
mod health;
mod listing;
mod member;
mod peer_port;
mod snapshot;
#[cfg(feature = "test-util")]
pub mod testing;
mod urls;

pub use attempts::{Attempt, Attempts};
pub use compaction::{CompactionSchedule, StorageUsage};
pub use fault::{Fault, FaultKind};
pub(crate) use fault::{is_key_missing, is_revision_gone};
pub use health::{MemberHealth, MemberStatus};
pub use listing::RangeListing;
pub use member::Member;
pub use peer_port::endpoints_with_peer_port;
pub use snapshot::save_snapshot;

/// Maximum size of a response: a page of a listing, or the events of one revision.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// How long a starting node waits for etcd to check its credentials.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(1);

/// The clients of all etcd members. Remembers which member responded last.
#[derive(Debug)]
pub struct Members {
    clients: Arc<ArcSwap<Clients>>,
    operation_timeout: Duration,
    /// When any member last responded.
    answered_at: Mutex<Instant>,
    _stop_reloading: DropGuard,
}

impl Members {
    /// Creates the clients. They connect lazily, and are replaced when the endpoints file or a TLS file changes.
    ///
    /// # Errors
    /// Fails if there is no endpoint, or one of those files is unreadable or invalid.
    pub async fn new(settings: &EtcdSettings) -> Result<Self, Error> {
        let reloader = Box::pin(Reloader::new(settings)).await.map_err(refused)?;
        let clients = reloader.clients();
        let stop = CancellationToken::new();
        if reloader.has_files() {
            let reload = Box::pin(reloader.run());
            TaskTracker::new().spawn(stop.clone().run_until_cancelled_owned(reload));
        }
        Ok(Self {
            clients,
            operation_timeout: settings.operation_timeout,
            answered_at: Mutex::new(Instant::now()),
            _stop_reloading: stop.drop_guard(),
        })
    }

    /// The current members, in the order of their endpoints. There is at least one.
    pub fn all(&self) -> Vec<Arc<Member>> {
        self.clients.load().all.clone()
    }

    /// The member at an index, modulo their number.
    pub fn at(&self, index: usize) -> Arc<Member> {
        let clients = self.clients.load();
        Arc::clone(&clients.all[index % clients.all.len()])
    }

    /// The index of the member that responded last; 0 after the endpoints have changed.
    pub fn preferred(&self) -> usize {
        self.clients.load().preferred.load(Ordering::Relaxed)
    }

    /// The timeout of one operation, including retries on other members.
    pub fn operation_timeout(&self) -> Duration {
        self.operation_timeout
    }

    /// Records that a member responded.
    pub(crate) fn record_answer(&self) {
        *self.answered_at.lock() = Instant::now();
    }

    /// Whether any member has responded since `moment`.
    pub(crate) fn has_answered_since(&self, moment: Instant) -> bool {
        *self.answered_at.lock() > moment
    }

    /// Starts the attempts of one operation.
    pub fn attempts(&self) -> Attempts<'_> {
        self.attempts_within(self.operation_timeout)
    }

    fn attempts_within(&self, time: Duration) -> Attempts<'_> {
        Attempts::new(self, time)
    }

    /// Runs an idempotent operation on one member after another, until one responds.
    ///
    /// # Errors
    /// Fails if no member responds in time, or one returns an error that all would return.
    pub async fn read<T, F>(&self, operation: impl Fn(Arc<Member>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, etcd_client::Error>>,
    {
        self.read_within(self.operation_timeout, operation).await
    }

    /// Like [`Members::read`], with another timeout.
    ///
    /// # Errors
    /// As [`Members::read`].
    pub async fn read_within<T, F>(
        &self,
        time: Duration,
        operation: impl Fn(Arc<Member>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, etcd_client::Error>>,
    {
        let mut attempts = self.attempts_within(time);
        while let Some(attempt) = attempts.next().await {
            match attempt.run(operation(Arc::clone(&attempt.member))).await {
                Ok(answer) => {
                    attempts.answered();
                    return Ok(answer);
                }
                Err(fault) => attempts.failed(&attempt, fault).await?,
            }
        }
        Err(attempts.exhausted(Effect::Refused))
    }

    /// Checks that this node may read the keys under `prefix`, provided that etcd responds quickly. Wrong credentials
    /// should fail startup instead of leaving a node that never becomes ready.
    ///
    /// # Errors
    /// Fails if etcd denies access.
    pub async fn check_access(&self, prefix: &str) -> Result<(), Error> {
        let mut attempts = self.attempts_within(ACCESS_TIMEOUT.min(self.operation_timeout));
        while let Some(attempt) = attempts.next().await {
            let member = &attempt.member;
            let get = async {
                let options = GetOptions::new().with_prefix().with_count_only();
                member.kv().await?.get(prefix, Some(options)).await
            };
            let Err(fault) = attempt.run(get).await else {
                return Ok(());
            };
            let needs_user = fault.kind == FaultKind::Token && member.user.is_none();
            if needs_user || fault.kind == FaultKind::Denied {
                return Err(refused(format!("{}: {}", member.url, fault.why)));
            }
            if attempts.failed(&attempt, fault).await.is_err() {
                break;
            }
        }
        // etcd is not reachable yet: a node starts without it.
        Ok(())
    }
}

pub(crate) fn refused(why: String) -> Error {
    Error::Unavailable {
        why,
        effect: Effect::Refused,
    }
}

/// The first key after all those that begin with `prefix`.
pub fn range_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_ends_after_its_prefix() {
        let check = |prefix: &[u8], end: &[u8]| assert_eq!(range_end(prefix), end);
        check(b"hearth/", b"hearth0");
        check(b"a\xff", b"b");
        check(b"\xff\xff", b"\0");
    }
}
