//! Runs this machine's member of etcd: adds it as a learner, promotes it, restarts it, and removes the members of removed machines.

use std::sync::Arc;
use std::time::Duration;

use protocol::api::EtcdRole;
use support::Backoff;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Agent, TICK, TaskLog, blocking};
use crate::Error;
use crate::credentials::Step;
use crate::etcd::members::{self, Change, EtcdMember};
use crate::etcd::process::{Launcher, Origin, Process};
use crate::messages::Status;
use crate::roster::Roster;
use crate::state::{Bootstrap, State};

/// The backoff for restarting a member that exited.
const RESTART_BACKOFF: Backoff =
    Backoff::capped(Duration::from_millis(200), Duration::from_secs(30));
/// The restart backoff is reset after a member has run for this long.
const STABLE_AFTER: Duration = Duration::from_mins(1);
/// How often a voter lists the members while the roster stays the same.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
/// How long a removed machine keeps a member that no quorum lists.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a restart for a new CA waits for each preceding voter, whose member may be broken.
const RESTART_WAIT_MAX: Duration = Duration::from_mins(1);
/// How long a member must appear down before a restart ignores it. Restarting one member briefly makes others appear
/// down.
const DOWN_AFTER: Duration = Duration::from_secs(10);

/// After this many consecutive exits that suggest damaged data, a member is rebuilt from the others.
const DAMAGED_EXITS_MIN: u32 = 3;
/// Exit messages for problems that rebuilding the data would not fix.
const OTHER_CAUSES: [&str; 11] = [
    "address already in use",
    "cannot assign requested address",
    "no space left",
    "read-only file system",
    "permission denied",
    "too many open files",
    "out of memory",
    "cannot run",
    "flag provided",
    "downgrade",
    "tls:",
];

struct Supervisor {
    agent: Arc<Agent>,
    launcher: Launcher,
    running: Option<RunningMember>,
    backoff: Backoff,
    start_at: Instant,
    damaged_exits: u32,
    /// When the members last agreed with the roster, and its version then.
    checked: Option<(Instant, u64)>,
    /// When the member of a removed machine was last listed.
    listed_at: Option<Instant>,
    /// Since when a restart for a new CA has been waiting only for members that appear to be down.
    suspected_down_since: Option<Instant>,
}

struct RunningMember {
    process: Process,
    since: Instant,
    /// Whether the member started with existing data.
    is_resumed: bool,
    trusts: String,
}

pub(super) async fn run(agent: Arc<Agent>, launcher: Launcher, stop: CancellationToken) {
    let mut supervisor = Supervisor {
        agent,
        launcher,
        running: None,
        backoff: RESTART_BACKOFF,
        start_at: Instant::now(),
        damaged_exits: 0,
        checked: None,
        listed_at: None,
        suspected_down_since: None,
    };
    let mut failures = TaskLog::new("member of etcd not checked");
    let supervise = async {
        loop {
            failures.record(supervisor.step().await);
            sleep(TICK).await;
        }
    };
    stop.run_until_cancelled(Box::pin(supervise)).await;
    supervisor.stop().await;
}

/// Returns the etcd members that the roster does not account for.
pub(super) fn strays(roster: &Roster, listed: &[EtcdMember]) -> Vec<EtcdMember> {
    let is_stray = |member: &&EtcdMember| {
        // A voter with a new address changes the URL of its member itself.
        !roster.etcd_machines().any(|machine| {
            machine.etcd_peer_url() == member.peer_url
                || (machine.role == EtcdRole::Voter && machine.name == member.name)
        })
    };
    listed.iter().filter(is_stray).cloned().collect()
}

impl Supervisor {
    async fn step(&mut self) -> Result<(), Error> {
        // etcd reads the derived files, so use the state that they were written from.
        let Some((state, since)) = self.agent.progress.lock().files.clone() else {
            return Ok(());
        };
        self.notice_exit();
        if state.is_removed {
            self.leave().await;
            return Ok(());
        }
        let role = self.agent.role(state.roster()).unwrap_or(EtcdRole::Client);
        if self.damaged_exits >= DAMAGED_EXITS_MIN && self.running.is_none() {
            self.set_damaged_data_aside(state.roster()).await?;
        }
        let has_data = self.launcher.layout.has_etcd_data();
        if self
            .running
            .as_ref()
            .is_some_and(|running| running.trusts != state.trusted())
            && self.may_restart(&state, since).await
        {
            tracing::info!("restarting etcd, which must trust the new authority");
            self.stop().await;
        }
        // Start without waiting for a quorum, because the quorum may need this member.
        match state.bootstrap {
            Some(Bootstrap::New) => return self.start(&state, Origin::Own).await,
            Some(Bootstrap::ForceNew) => return self.start(&state, Origin::Alone).await,
            None if has_data && role != EtcdRole::Client => self.start(&state, Origin::Own).await?,
            None if !has_data && role == EtcdRole::Client && self.running.is_none() => {
                return Ok(());
            }
            None => {}
        }
        let version = state.roster().version;
        let is_checked = self
            .checked
            .is_some_and(|(at, checked)| checked == version && at.elapsed() < LIST_INTERVAL);
        if is_checked && self.running.is_some() {
            return Ok(());
        }
        self.checked = self
            .reconcile(&state)
            .await?
            .then(|| (Instant::now(), version));
        Ok(())
    }

    /// Sets damaged data aside so that the member can rejoin. Does nothing unless the other voters form a quorum, which
    /// guarantees that they have every committed entry.
    async fn set_damaged_data_aside(&mut self, roster: &Roster) -> Result<(), Error> {
        let voters: Vec<_> = roster.with_role(EtcdRole::Voter).collect();
        let statuses = self.agent.statuses(voters).await;
        let healthy = statuses.iter().filter_map(|(_, status)| status.as_ref());
        if healthy.filter(|status| status.is_healthy).count() * 2 <= statuses.len() {
            return Ok(());
        }
        members::list(&self.agent.store.members).await?;
        tracing::warn!(
            "the data of this machine's member of etcd is damaged, fetching it from the others"
        );
        let layout = self.launcher.layout.clone();
        blocking(move || layout.mark_voter().and_then(|()| layout.discard_etcd())).await?;
        (self.damaged_exits, self.start_at) = (0, Instant::now());
        self.backoff.reset();
        Ok(())
    }

    /// Keeps a removed machine's member running while the others still list it, because they may need its vote. etcd
    /// exits when its member is removed.
    async fn leave(&mut self) {
        // Two voters that missed a recovery would list each other for ever.
        let is_locked_out = self.agent.progress.lock().is_locked_out;
        if is_locked_out {
            return self.stop().await;
        }
        let url = self.agent.machine.etcd_peer_url();
        let listed = members::list(&self.agent.store.members).await;
        if listed.is_ok_and(|listed| listed.iter().any(|member| member.peer_url == url)) {
            self.listed_at = None;
        }
        if self.listed_at.get_or_insert_with(Instant::now).elapsed() >= REMOVAL_TIMEOUT {
            self.stop().await;
        }
    }

    /// Makes one change to bring etcd's members in line with the roster. Returns `true` if they already match.
    async fn reconcile(&mut self, state: &State) -> Result<bool, Error> {
        let agent = Arc::clone(&self.agent);
        let etcd = &agent.store.members;
        // List the members before reading the roster. A machine is assigned its role before it adds its member, so a
        // new member is never mistaken for a stray.
        let listed = members::list(etcd).await?;
        let roster = agent.change_roster(|roster| Ok(roster.clone())).await?;
        let Some(role) = agent.role(&roster) else {
            return Ok(false);
        };
        let url = agent.machine.etcd_peer_url();
        let has_data = self.launcher.layout.has_etcd_data();
        let moved = listed.iter().find(|member| {
            member.name == agent.machine.name && role == EtcdRole::Voter && has_data
        });
        let change = match listed.iter().find(|member| member.peer_url == url) {
            // The member has started at a new address.
            None if moved.is_some() => moved.map(|own| Change::Update(own.id, url)),
            None => {
                self.discard_data().await?;
                self.change_role(EtcdRole::Voter, EtcdRole::Learner).await?;
                (role != EtcdRole::Client).then_some(Change::Add(url))
            }
            Some(_) if role == EtcdRole::Client => None,
            Some(own) if !has_data && own.name.is_empty() => {
                self.start(state, Origin::Members(self.initial_members(&listed)))
                    .await?;
                None
            }
            // The member lost its data, including its Raft votes and acknowledged entries, so it must rejoin.
            Some(own) if !has_data => self.running.is_none().then_some(Change::Remove(own.id)),
            // A learner that was killed may not even know its peers. Learners do not vote, so starting over is safe.
            Some(own)
                if own.is_learner
                    && self
                        .running
                        .as_ref()
                        .is_some_and(|running| running.is_resumed) =>
            {
                Some(Change::Remove(own.id))
            }
            Some(own) if own.is_learner => {
                (self.running.is_some() && !own.name.is_empty()).then_some(Change::Promote(own.id))
            }
            Some(_) => {
                let layout = self.launcher.layout.clone();
                blocking(move || layout.mark_voter()).await?;
                self.change_role(EtcdRole::Learner, EtcdRole::Voter).await?;
                let Some(stray) = strays(&roster, &listed).pop() else {
                    return Ok(true);
                };
                Some(Change::Remove(stray.id))
            }
        };
        if let Some(change) = change
            && change.attempt(etcd).await
        {
            tracing::info!(?change, "members of etcd changed");
        }
        Ok(false)
    }

    fn initial_members(&self, listed: &[EtcdMember]) -> Vec<(String, String)> {
        let own = &self.agent.machine;
        let name = |member: &EtcdMember| match member.name.as_str() {
            _ if member.peer_url == own.etcd_peer_url() => own.name.clone(),
            "" => format!("{:x}", member.id),
            name => name.to_owned(),
        };
        listed
            .iter()
            .map(|member| (name(member), member.peer_url.clone()))
            .collect()
    }

    async fn change_role(&self, from: EtcdRole, to: EtcdRole) -> Result<(), Error> {
        let agent = &self.agent;
        if agent.role(agent.state().roster()) != Some(from) {
            return Ok(());
        }
        let change = |roster: &mut Roster| {
            roster.change_role(&agent.machine.key, from, to);
            Ok(())
        };
        agent.change_roster(change).await
    }

    /// Three members restart one at a time to keep the quorum. Two members lose it either way, so they restart together
    /// to shorten the outage.
    async fn may_restart(&mut self, state: &State, since: Instant) -> bool {
        let roster = state.roster();
        let voters: Vec<_> = roster.with_role(EtcdRole::Voter).collect();
        let place = voters
            .iter()
            .position(|machine| machine.key == self.agent.machine.key);
        let Some(place) = place.filter(|_| voters.len() > 2 && roster.step == Step::Switch) else {
            return true;
        };
        let earlier = self.agent.statuses(voters[..place].to_vec()).await;
        let earlier: Vec<_> = earlier.into_iter().map(|(_, status)| status).collect();
        let is_healthy = self.agent.status().is_healthy;
        let turn = decide_restart(&earlier, is_healthy, roster.generation, since.elapsed());
        let suspected_down_since = self
            .suspected_down_since
            .take()
            .unwrap_or_else(Instant::now);
        if turn == RestartDecision::IfDown && suspected_down_since.elapsed() < DOWN_AFTER {
            self.suspected_down_since = Some(suspected_down_since);
            return false;
        }
        turn != RestartDecision::Later
    }

    async fn start(&mut self, state: &State, origin: Origin) -> Result<(), Error> {
        if self.running.is_some() || Instant::now() < self.start_at {
            return Ok(());
        }
        let is_resumed = self.launcher.layout.has_etcd_data();
        let process = self.launcher.start(&origin).await?;
        tracing::info!(
            url = self.launcher.machine.etcd_client_url(),
            "etcd started"
        );
        let trusts = state.trusted().to_owned();
        self.agent.progress.lock().etcd_trusts = Some(trusts.clone());
        self.running = Some(RunningMember {
            process,
            since: Instant::now(),
            is_resumed,
            trusts,
        });
        Ok(())
    }

    fn notice_exit(&mut self) {
        let Some((why, since)) = self
            .running
            .as_ref()
            .and_then(|running| Some((running.process.exit()?, running.since)))
        else {
            return;
        };
        if !self.agent.state().is_removed {
            tracing::warn!(why, "etcd exited");
        }
        if since.elapsed() >= STABLE_AFTER {
            self.backoff.reset();
            self.damaged_exits = 0;
        }
        let is_voter = self.agent.role(self.agent.state().roster()) == Some(EtcdRole::Voter);
        self.damaged_exits = if is_voter && is_damage(&why) {
            self.damaged_exits + 1
        } else {
            0
        };
        (self.running, self.start_at) = (None, Instant::now() + self.backoff.next_pause());
        self.report_stop();
    }

    async fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.process.stop().await;
        }
        self.report_stop();
    }

    fn report_stop(&self) {
        let mut progress = self.agent.progress.lock();
        (progress.etcd_trusts, progress.member_answered_at) = (None, None);
    }

    /// Discards the data of a member that a quorum no longer lists.
    async fn discard_data(&mut self) -> Result<(), Error> {
        self.stop().await;
        let layout = self.launcher.layout.clone();
        blocking(move || layout.discard_etcd()).await
    }
}

/// Returns whether an exit of etcd may have been caused by damaged data.
fn is_damage(exit: &str) -> bool {
    let has_failed = exit.starts_with("exit status") && !exit.starts_with("exit status: 0");
    has_failed && !OTHER_CAUSES.iter().any(|cause| exit.contains(cause))
}

/// When a voter restarts its member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RestartDecision {
    Now,
    /// Restart once this member, or every preceding member that has not restarted, is known to be down.
    IfDown,
    Later,
}

/// A voter may restart once the preceding voters have restarted or timed out.
fn decide_restart(
    earlier: &[Option<Status>],
    is_healthy: bool,
    generation: u64,
    waited: Duration,
) -> RestartDecision {
    let has_restarted = |status: &Status| {
        status.generation == generation && status.step >= Some(Step::Switch) && status.is_healthy
    };
    let wait_max: Duration = earlier.iter().map(|_| RESTART_WAIT_MAX).sum();
    if waited >= wait_max
        || earlier
            .iter()
            .all(|status| status.as_ref().is_some_and(has_restarted))
    {
        RestartDecision::Now
    } else if !is_healthy || earlier.iter().flatten().all(has_restarted) {
        RestartDecision::IfDown
    } else {
        RestartDecision::Later
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exits_that_may_come_from_the_data_count_as_damage() {
        for (exit, expected) in [
            ("exit status: 2: panic: failed to open database", true),
            ("exit status: 1: walpb: crc mismatch", true),
            ("exit status: 1: bind: address already in use", false),
            ("exit status: 2: write wal: no space left on device", false),
            ("signal: 9 (SIGKILL): ", false),
            ("exit status: 0: ", false),
        ] {
            assert_eq!(is_damage(exit), expected, "{exit}");
        }
    }

    #[test]
    fn broken_member_delays_the_restart_of_later_voters_for_a_limited_time() {
        let voter = |is_healthy| {
            Some(Status {
                generation: 2,
                step: Some(Step::Switch),
                is_healthy,
                ..Status::default()
            })
        };
        for (earlier, is_healthy, seconds, expected) in [
            (vec![voter(true)], true, 0, RestartDecision::Now),
            (vec![voter(true), None], true, 0, RestartDecision::IfDown),
            (vec![voter(false)], false, 0, RestartDecision::IfDown),
            (vec![voter(false)], true, 59, RestartDecision::Later),
            (vec![voter(false)], true, 60, RestartDecision::Now),
            (
                vec![voter(false), voter(true)],
                true,
                60,
                RestartDecision::Later,
            ),
            (
                vec![voter(false), voter(true)],
                true,
                120,
                RestartDecision::Now,
            ),
        ] {
            let turn = decide_restart(&earlier, is_healthy, 2, Duration::from_secs(seconds));
            assert_eq!(turn, expected, "{earlier:?} after {seconds} s");
        }
    }
}
