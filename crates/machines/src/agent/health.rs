//! Checks that this machine's etcd member is part of a quorum. The node's own reads do not prove this, because any
//! member can serve them.

use std::sync::Arc;

use protocol::ErrorCode;
use protocol::api::EtcdRole;
use support::clock::now_ms;
use tokio::time::{Instant, sleep, timeout};

use super::{Agent, Progress, READ_VALIDITY, TICK, TaskLog, blocking};
use crate::Error;
use crate::etcd::members;
use crate::last_quorum::{self, LastQuorum};

pub(super) async fn run(agent: Arc<Agent>) {
    loop {
        if let Some(own) = agent.own_member()
            && let Ok(Ok(())) = timeout(READ_VALIDITY / 2, members::read_through_quorum(&own)).await
        {
            agent.progress.lock().member_answered_at = Some(Instant::now());
        }
        sleep(TICK).await;
    }
}

/// Keeps the record of the member's last quorum current.
pub(super) async fn record_quorums(agent: Arc<Agent>) {
    let mut failures = TaskLog::new("time of etcd's last quorum not recorded");
    loop {
        while !agent.status().is_healthy {
            sleep(TICK).await;
        }
        failures.record(record_quorum(&agent).await);
        sleep(last_quorum::INTERVAL).await;
    }
}

/// Records that the member has all of the cluster's data. Does nothing unless a quorum confirms that quickly.
pub(super) async fn record_quorum(agent: &Agent) -> Result<(), Error> {
    let confirm = async {
        let own = agent.own_member().filter(|_| agent.status().is_healthy)?;
        let at_ms = now_ms();
        members::read_through_quorum(&own).await.ok()?;
        let backups = agent.store.backup_location().await.ok()?;
        Some(LastQuorum { at_ms, backups })
    };
    let Ok(Some(last)) = timeout(TICK, Box::pin(confirm)).await else {
        return Ok(());
    };
    let layout = agent.layout.clone();
    blocking(move || last.save(&layout)).await
}

/// Counts the running voters until this machine becomes healthy for the first time.
pub(super) async fn watch_cold_start(agent: Arc<Agent>) {
    while !agent.status().is_healthy {
        let state = agent.state();
        let voters: Vec<_> = state.roster().with_role(EtcdRole::Voter).collect();
        let statuses = agent.statuses(voters).await;
        let running = statuses
            .iter()
            .filter(|(_, status)| status.is_some())
            .count();
        agent.progress.lock().is_cold_start = running * 2 <= statuses.len();
        sleep(TICK).await;
    }
    agent.progress.lock().is_cold_start = false;
}

impl Agent {
    /// Checks that this machine's etcd member, if any, is serving. Returns a warning if it is still waiting for the
    /// other voters to start.
    ///
    /// # Errors
    /// Fails if restarting another voter now could lose the quorum.
    pub fn check_member(&self) -> Result<Option<String>, Error> {
        let role = self.role(self.state().roster());
        check_member(role.unwrap_or(EtcdRole::Client), &self.progress.lock())
    }
}

fn check_member(role: EtcdRole, progress: &Progress) -> Result<Option<String>, Error> {
    let is_recent = |at: Option<Instant>| at.is_some_and(|at| at.elapsed() < READ_VALIDITY);
    if role == EtcdRole::Client || is_recent(progress.member_answered_at) {
        return Ok(None);
    }
    // A successful read proves that a quorum exists, even if the other agents are unreachable.
    if progress.is_cold_start && progress.read_at.is_none() {
        let warning = "etcd has no quorum yet, because this machine can reach too few voters; start the other voters, and do \
         not stop any that are running";
        return Ok(Some(warning.to_owned()));
    }
    let cause = if role == EtcdRole::Learner {
        "this machine's member of etcd has no vote yet"
    } else if progress.etcd_trusts.is_none() {
        "this machine's member of etcd is not running"
    } else {
        "this machine's member of etcd is not part of a quorum"
    };
    Err(Error::new(
        ErrorCode::StoreUnavailable,
        cause,
        "do not stop another voter; if the problem persists, check `hearth doctor` and the node's log",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_is_ready_when_its_own_member_answers() {
        let cause = |role, progress: &Progress| {
            check_member(role, progress).unwrap_err().cause().to_owned()
        };
        let mut progress = Progress {
            read_at: Some(Instant::now()),
            ..Progress::default()
        };
        assert_eq!(check_member(EtcdRole::Client, &progress), Ok(None));
        assert!(cause(EtcdRole::Learner, &progress).ends_with("no vote yet"));
        assert!(cause(EtcdRole::Voter, &progress).ends_with("not running"));
        progress.etcd_trusts = Some(String::new());
        assert!(cause(EtcdRole::Voter, &progress).ends_with("not part of a quorum"));
        progress.member_answered_at = Some(Instant::now());
        assert_eq!(check_member(EtcdRole::Voter, &progress), Ok(None));
    }

    #[test]
    fn first_voter_of_a_cold_start_is_ready_with_a_warning() {
        let mut progress = Progress {
            is_cold_start: true,
            ..Progress::default()
        };
        let warning = check_member(EtcdRole::Voter, &progress).unwrap().unwrap();
        assert!(warning.starts_with("etcd has no quorum yet"), "{warning}");
        progress.read_at = Some(Instant::now());
        assert!(check_member(EtcdRole::Voter, &progress).is_err());
    }
}
