//! Retries an operation on each etcd member in turn, until one responds or the deadline passes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::Effect;
use support::Backoff;
use tokio::time::{Instant, sleep_until, timeout};

use super::{Clients, Fault, FaultKind, Member, Members, refused};
use crate::Error;

/// Backoff between rounds in which all members failed.
const ROUND_BACKOFF: Backoff =
    Backoff::capped(Duration::from_millis(15), Duration::from_millis(400));

/// The retry state of one operation.
#[derive(Debug)]
pub struct Attempts<'a> {
    members: &'a Members,
    /// The clients as of the last attempt.
    clients: Arc<Clients>,
    /// `index + tried` selects the next member.
    index: usize,
    tried: usize,
    /// Consecutive attempts that could not connect.
    unconnected: usize,
    /// Attempts whose token was rejected.
    tokens_refused: usize,
    /// The time limit of all attempts together.
    time: Duration,
    deadline: Instant,
    /// The last failure of each member.
    failures: Vec<(String, String)>,
}

/// One attempt at one member.
#[derive(Debug)]
pub struct Attempt {
    /// The member to call.
    pub member: Arc<Member>,
    time: Duration,
}

impl Attempt {
    /// Runs the call within this attempt's share of the operation timeout.
    ///
    /// # Errors
    /// Returns the failure, classified for the retry decision.
    pub async fn run<T>(
        &self,
        call: impl Future<Output = Result<T, etcd_client::Error>>,
    ) -> Result<T, Fault> {
        match timeout(self.time, call).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => Err(Fault::of(&error)),
            Err(_) => Err(Fault {
                kind: FaultKind::Unknown,
                why: format!("no answer within {:?}", rounded(self.time)),
            }),
        }
    }
}

/// Rounds to milliseconds for messages, because the remaining time is always slightly below a round number.
fn rounded(time: Duration) -> Duration {
    let millis = (time + Duration::from_micros(500)).as_millis();
    Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
}

impl<'a> Attempts<'a> {
    pub(super) fn new(members: &'a Members, time: Duration) -> Self {
        let clients = members.clients.load_full();
        Self {
            members,
            index: clients.preferred.load(Ordering::Relaxed),
            clients,
            tried: 0,
            unconnected: 0,
            tokens_refused: 0,
            time,
            deadline: Instant::now() + time,
            failures: Vec::new(),
        }
    }

    /// The next member to try; `None` when the time is up.
    pub async fn next(&mut self) -> Option<Attempt> {
        self.follow_reload();
        let count = self.clients.all.len();
        let round = self.tried / count;
        let position = self.tried % count;
        if position == 0 && round > 0 {
            let pause = ROUND_BACKOFF.pause_at(u32::try_from(round - 1).unwrap_or(u32::MAX));
            sleep_until((Instant::now() + pause).min(self.deadline)).await;
        }
        let left = self.deadline.saturating_duration_since(Instant::now());
        // After two rounds without any connection, fail now instead of making the caller wait.
        if left.is_zero() || self.unconnected >= 2 * count {
            return None;
        }
        let member = Arc::clone(&self.clients.all[(self.index + self.tried) % count]);
        self.tried += 1;
        // A member that hangs must leave time for each of the others.
        let share = self.time / u32::try_from(count).unwrap_or(u32::MAX);
        Some(Attempt {
            member,
            time: left.min(share),
        })
    }

    /// If the clients were reloaded, continues with the new preferred member.
    fn follow_reload(&mut self) {
        let current = self.members.clients.load();
        if !Arc::ptr_eq(&current, &self.clients) {
            let count = current.all.len();
            self.index = current.preferred.load(Ordering::Relaxed) + count - self.tried % count;
            self.unconnected = 0;
            self.tokens_refused = 0;
            self.clients = Arc::clone(&current);
        }
    }

    /// Records that the last member tried has responded, so that the next operation starts with it.
    pub fn answered(&self) {
        self.members.record_answer();
        self.clients.preferred.store(
            (self.index + self.tried - 1) % self.clients.all.len(),
            Ordering::Relaxed,
        );
    }

    /// Records a failure.
    ///
    /// # Errors
    /// When all other members would return the same error.
    pub async fn failed(&mut self, attempt: &Attempt, fault: Fault) -> Result<(), Error> {
        let Fault { kind, why } = fault;
        if !matches!(kind, FaultKind::Unconnected | FaultKind::Unknown) {
            self.members.record_answer();
        }
        tracing::debug!(member = attempt.member.url, why, "etcd operation failed");
        self.unconnected = if kind == FaultKind::Unconnected {
            self.unconnected + 1
        } else {
            0
        };
        if kind == FaultKind::Token {
            attempt.member.forget_token().await;
            self.tokens_refused += 1;
        }
        // Refresh the token once per member. If those tokens are rejected too, further ones will not help.
        let is_exhausted =
            attempt.member.user.is_none() || self.tokens_refused > self.clients.all.len();
        if kind.is_final() || (kind == FaultKind::Token && is_exhausted) {
            return Err(refused(format!("{}: {why}", attempt.member.url)));
        }
        self.failures.retain(|(url, _)| *url != attempt.member.url);
        self.failures.push((attempt.member.url.clone(), why));
        Ok(())
    }

    /// The error once the time is up.
    pub fn exhausted(&self, effect: Effect) -> Error {
        let failures: Vec<_> = self
            .failures
            .iter()
            .map(|(url, why)| format!("{url}: {why}"))
            .collect();
        let failures = if failures.is_empty() {
            "no time left".to_owned()
        } else {
            failures.join("; ")
        };
        let times = if self.tried == 1 {
            "once".to_owned()
        } else {
            format!("{} times", self.tried)
        };
        let why = format!("tried {times}; {failures}");
        Error::Unavailable { why, effect }
    }
}
