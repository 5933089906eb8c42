//! The members of the etcd cluster: one client each, tried one after another. The config store and the queue in etcd use them.
//!
//! etcd's own client spreads its calls over all members, and those to a dead member fail. Here, every operation begins with the
//! member that answered last, and moves on to the next one when that fails, until the operation's timeout.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::{Certificate, Client, ConnectOptions, GetOptions, Identity, TlsOptions};
use parking_lot::Mutex;
use protocol::Effect;
use tokio::time::Instant;

use crate::settings::EtcdSettings;
use crate::store::Error;

mod attempts;
mod compaction;
mod fault;
mod health;
mod listing;
mod member;
#[cfg(feature = "test-util")]
pub mod testing;
mod urls;

pub use attempts::{Attempt, Attempts};
pub use compaction::{CompactionSchedule, Storage};
pub(crate) use fault::is_revision_gone;
pub use fault::{Fault, FaultKind};
pub use health::{MemberHealth, MemberStatus};
pub use listing::Listed;
pub use member::Member;

/// etcd closes connections that are pinged more often than every 5 s, and those pinged without a call on them.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(5));
/// The largest accepted answer: a page of a listing, or the events of one revision.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// How long a start waits for an etcd that may refuse this node's user.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(1);

/// All members, and the one that answered last.
#[derive(Debug)]
pub struct Members {
    all: Vec<Arc<Member>>,
    preferred: AtomicUsize,
    operation_timeout: Duration,
    /// When one of them answered last.
    answered_at: Mutex<Instant>,
}

impl Members {
    /// Creates the clients. They connect when they are first used.
    ///
    /// # Errors
    /// When there is no endpoint, or a file of the TLS settings cannot be read.
    pub async fn new(settings: &EtcdSettings) -> Result<Self, Error> {
        let tls = tls(settings).await?;
        let count = u32::try_from(settings.endpoints.len().max(1)).unwrap_or(u32::MAX);
        let mut all = Vec::with_capacity(settings.endpoints.len());
        for url in &settings.endpoints {
            let mut options = ConnectOptions::new()
                .with_keep_alive(KEEP_ALIVE.0, KEEP_ALIVE.1)
                .with_keep_alive_while_idle(false)
                .with_connect_timeout(settings.operation_timeout / count)
                .with_require_leader(true)
                .with_auto_token_refresh(true);
            if let Some(tls) = tls.clone().filter(|_| url.starts_with("https://")) {
                options = options.with_tls(tls);
            }
            let client = Client::connect([url], Some(options))
                .await
                .map_err(|error| refused(format!("{url}: {error}")))?;
            all.push(Arc::new(Member {
                url: url.clone(),
                kv: client
                    .kv_client()
                    .max_decoding_message_size(ANSWER_BYTES_MAX),
                watch: client
                    .watch_client()
                    .max_decoding_message_size(ANSWER_BYTES_MAX),
                client,
                user: settings.user.clone().zip(settings.password.clone()),
                authenticated: tokio::sync::Mutex::new(false),
            }));
        }
        if all.is_empty() {
            return Err(refused("store.etcd.endpoints is empty".into()));
        }
        Ok(Self {
            all,
            preferred: AtomicUsize::new(0),
            operation_timeout: settings.operation_timeout,
            answered_at: Mutex::new(Instant::now()),
        })
    }

    /// The member at an index, modulo their number.
    pub fn at(&self, index: usize) -> &Arc<Member> {
        &self.all[index % self.all.len()]
    }

    /// The index of the member that answered last.
    pub fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    /// How long one operation may take, retries over members included.
    pub fn operation_timeout(&self) -> Duration {
        self.operation_timeout
    }

    /// Records that a member answered.
    pub(crate) fn record_answer(&self) {
        *self.answered_at.lock() = Instant::now();
    }

    /// Whether a member has answered since then.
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

    /// Runs an idempotent operation on one member after another, until one answers.
    ///
    /// # Errors
    /// When none answers in time, or one returns an error that all would return.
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

    /// Checks whether etcd lets this node read the keys with this prefix, if it answers soon. A wrong user or password should
    /// fail the start, not leave a node that never gets ready.
    ///
    /// # Errors
    /// When etcd denies access.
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

async fn tls(settings: &EtcdSettings) -> Result<Option<TlsOptions>, Error> {
    let Some(ca) = &settings.ca_file else {
        return Ok(None);
    };
    let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(read(ca).await?));
    if let (Some(certificate), Some(key)) = (&settings.cert_file, &settings.key_file) {
        tls = tls.identity(Identity::from_pem(
            read(certificate).await?,
            read(key).await?,
        ));
    }
    Ok(Some(tls))
}

async fn read(file: &Path) -> Result<Vec<u8>, Error> {
    tokio::fs::read(file)
        .await
        .map_err(|error| refused(format!("file {}: {error}", file.display())))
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
