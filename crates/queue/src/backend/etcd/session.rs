//! The session of a node: a key that etcd removes unless the node keeps its lease alive.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::Error;
use store::etcd::Member;
use store::retry::OUTAGE_BACKOFF;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::cluster_view::Owner;
use super::shared::{CurrentSession, Shared, why};
use super::transaction::{Changes, CommitError, CommitOutcome, Op, Session, SessionStatus};
use crate::backend::Stats;

impl Shared {
    /// Starts a session, and retries until it succeeds.
    pub(super) async fn begin_session(&self) -> Session {
        let mut outage = FailureLog::default();
        let mut backoff = OUTAGE_BACKOFF;
        loop {
            match self.try_begin().await {
                Ok(session) => {
                    let seconds = outage.reset(Instant::now()).unwrap_or_default();
                    tracing::info!(session = %session.id, seconds, "the queue in etcd has a session: events are accepted");
                    return session;
                }
                Err(why) => {
                    if let Some(FailureSummary { times, seconds }) = outage.record(Instant::now()) {
                        tracing::warn!(
                            why,
                            times,
                            seconds,
                            "the queue in etcd is unavailable: events are answered with 503"
                        );
                    }
                    backoff.sleep().await;
                }
            }
        }
    }

    async fn try_begin(&self) -> Result<Session, String> {
        let asked_at = Instant::now();
        let seconds = i64::try_from(self.options.session_timeout.as_secs()).unwrap_or(i64::MAX);
        let grant = async |member: Arc<Member>| {
            let granted = member.leases().await?.grant(seconds, None).await?;
            Ok((granted.id(), granted.ttl()))
        };
        let granted = self.members.read(grant).await;
        let (lease, ttl) = granted.map_err(why)?;
        // Etcd may grant more than was requested.
        let ttl = Duration::from_secs(u64::try_from(ttl).unwrap_or_default());
        // Delayed deliveries must not start by a wrong clock. The cluster time is known within seconds of etcd's first
        // response.
        let known = tokio::time::timeout(ttl, support::clock::wait_until_known()).await;
        known.map_err(|_| "the clocks of the other nodes are not known yet".to_owned())?;
        let mut session = Session::new(lease, ttl);
        let owner = Owner {
            node: self.options.node.clone(),
            has_left: false,
            is_handed: false,
            stores_starts: true,
        };
        let changes = Changes {
            guards: Vec::new(),
            // This key outlives the session, so that its deliveries are found.
            ops: vec![Op::Put(self.keys.owner(session.id), owner.write())],
        };
        let status = self.status(Stats::default(), true);
        let until = asked_at + ttl;
        loop {
            match session
                .commit(&self.members, &self.keys, &status, &changes)
                .await
            {
                Ok(CommitOutcome::Written(_)) => break,
                Ok(CommitOutcome::Refused | CommitOutcome::Lost) => {
                    return Err("its lease ended at once".to_owned());
                }
                Err(CommitError {
                    may_have_happened: true,
                    ..
                }) if Instant::now() < until => {}
                Err(CommitError { why, .. }) => return Err(why),
            }
        }
        let id = session.id;
        self.begin(CurrentSession::new(id, ttl, until));
        Ok(session)
    }

    /// The status that the session publishes.
    pub(super) fn status(&self, held: Stats, has_permits: bool) -> SessionStatus {
        SessionStatus {
            node: self.options.node.clone(),
            generation: self.options.generation,
            len: (held.waiting + held.leased) as u64,
            bytes: held.waiting_bytes as u64,
            has_permits,
            number: rand::random(),
        }
    }

    /// Keeps a session alive, and returns why it ended.
    pub(super) async fn renew_session(&self, lease: i64, ttl: Duration) -> String {
        let mut beat = interval(ttl / 10);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut until = Instant::now() + ttl;
        if let Some(current) = self.state.lock().session {
            until = current.until;
        }
        loop {
            beat.tick().await;
            let asked_at = Instant::now();
            let renewed = tokio::select! {
                renewed = self.keep_alive(lease) => renewed,
                () = sleep_until(until) => return format!("etcd did not answer for {ttl:?}"),
            };
            match renewed {
                Ok(true) => {
                    until = asked_at + ttl;
                    self.extend_session(until);
                }
                Ok(false) => return "etcd ended it, as it was not renewed in time".to_owned(),
                Err(why) => tracing::debug!(why, "renewing the session of the queue failed"),
            }
            if Instant::now() >= until {
                return format!("etcd did not answer for {ttl:?}");
            }
        }
    }

    /// Keeps a lease alive once; false when there is no such lease.
    async fn keep_alive(&self, lease: i64) -> Result<bool, String> {
        let keep = async |member: Arc<Member>| {
            let renewed = member.leases().await?.keep_alive(lease).await;
            match renewed {
                Ok(_) => Ok(true),
                Err(Error::LeaseKeepAliveError(_)) => Ok(false),
                Err(error) => Err(error),
            }
        };
        let renewed = self.members.read(keep).await;
        renewed.map_err(why)
    }
}
