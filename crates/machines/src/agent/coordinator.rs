//! The coordinator decides which machines become voters, and when a credential rotation advances.
//!
//! The first healthy machine in the roster is the coordinator. Two machines can safely act as coordinator at once,
//! because every decision is a conditional write.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use protocol::api::EtcdRole;
use tokio::time::{Instant, sleep};

use super::{Agent, TICK, TaskLog};
use crate::Error;
use crate::credentials::Step;
use crate::etcd::members;
use crate::messages::{Request, Status};
use crate::roster::{Machine, Roster};
use crate::state::State;

/// A learner that does not respond for this long is replaced, because etcd allows only one learner at a time.
const LEARNER_SILENCE_MAX: Duration = Duration::from_secs(10);
/// A learner that responds but is not promoted is replaced after this time, which is about enough to copy etcd's 8 GiB.
const LEARNER_TIME_MAX: Duration = Duration::from_mins(10);
/// How long a rotation step waits for a machine that responds but does not complete it, for example because its disk is
/// full.
const STEP_TIME_MAX: Duration = Duration::from_mins(1);

/// The coordinator's timers. They restart when another machine becomes coordinator.
#[derive(Debug, Default)]
struct CoordinatorTimers {
    /// When each learner was assigned its role and when it last responded, by machine key.
    learners: HashMap<String, (Instant, Instant)>,
    /// The keys of the machines that did not become voters.
    failed: HashSet<String>,
    step: Option<((u64, Step), Instant)>,
}

pub(super) async fn run(agent: Arc<Agent>) {
    let mut failures = TaskLog::new("change of the cluster not finished");
    let mut waits = CoordinatorTimers::default();
    loop {
        sleep(TICK).await;
        let state = agent.state();
        let roster = state.roster();
        let has_work = roster.is_rotating()
            || roster.lacks_voter()
            || roster.with_role(EtcdRole::Learner).next().is_some();
        if has_work
            && !state.is_removed
            && state.bootstrap.is_none()
            && agent.is_coordinator(roster).await
        {
            let roles = agent.assign_roles(roster, &mut waits).await;
            failures.record(roles.and(agent.advance_rotation(&state, &mut waits).await));
        } else {
            waits = CoordinatorTimers::default();
        }
    }
}

impl Agent {
    async fn is_coordinator(&self, roster: &Roster) -> bool {
        // Voters first, since every machine asks them for new credentials.
        let mut candidates: Vec<_> = roster.machines.iter().collect();
        candidates.sort_by_key(|machine| machine.role != EtcdRole::Voter);
        for machine in candidates {
            if self
                .status_of(machine)
                .await
                .is_some_and(|status| status.is_healthy)
            {
                return machine.key == self.machine.key;
            }
        }
        false
    }

    async fn assign_roles(
        &self,
        roster: &Roster,
        waits: &mut CoordinatorTimers,
    ) -> Result<(), Error> {
        let learners: Vec<_> = roster.with_role(EtcdRole::Learner).collect();
        for (learner, status) in self.statuses(learners).await {
            let now = Instant::now();
            let (since, answered_at) = waits
                .learners
                .entry(learner.key.clone())
                .or_insert((now, now));
            if status.is_some() {
                *answered_at = now;
            }
            if now - *answered_at >= LEARNER_SILENCE_MAX || now - *since >= LEARNER_TIME_MAX {
                waits.learners.remove(&learner.key);
                waits.failed.insert(learner.key.clone());
                self.expire_learner(learner).await?;
            }
        }
        // A rotation restarts the members, so no member is added until it finishes.
        if !roster.lacks_voter() || roster.is_rotating() {
            return Ok(());
        }
        let mut clients: Vec<_> = roster.with_role(EtcdRole::Client).collect();
        clients.sort_by_key(|machine| waits.failed.contains(&machine.key));
        // etcd rejects a member whose version is older than every voter's.
        let voters: Vec<_> = roster.with_role(EtcdRole::Voter).collect();
        let statuses = self.statuses(voters).await;
        let oldest = statuses
            .iter()
            .filter_map(|(_, status)| status.as_ref()?.etcd_version)
            .min();
        let mut outcome = Ok(());
        for machine in clients {
            let Some(status) = self
                .status_of(machine)
                .await
                .filter(|status| status.is_healthy)
            else {
                continue;
            };
            if let Some((major, minor)) =
                oldest.filter(|oldest| status.etcd_version.is_some_and(|own| own < *oldest))
            {
                outcome = Err(Error::conflict(
                    format!(
                        "{} cannot become a voter, since its etcd is older than {major}.{minor}",
                        machine.name
                    ),
                    "upgrade etcd there, and restart its node",
                ));
                continue;
            }
            let assign = |roster: &mut Roster| {
                if roster.lacks_voter() {
                    roster.change_role(&machine.key, EtcdRole::Client, EtcdRole::Learner);
                }
                Ok(())
            };
            return self.change_roster(assign).await;
        }
        outcome
    }

    async fn expire_learner(&self, learner: &Machine) -> Result<(), Error> {
        let listed = members::list(&self.store.members).await?;
        let has_vote = listed
            .iter()
            .any(|member| member.peer_url == learner.etcd_peer_url() && !member.is_learner);
        let role = if has_vote {
            EtcdRole::Voter
        } else {
            EtcdRole::Client
        };
        tracing::warn!(
            machine = learner.name,
            role = role.as_str(),
            "learner of etcd did not finish"
        );
        self.change_roster(|roster| {
            roster.change_role(&learner.key, EtcdRole::Learner, role);
            Ok(())
        })
        .await
    }

    async fn advance_rotation(
        &self,
        state: &State,
        waits: &mut CoordinatorTimers,
    ) -> Result<(), Error> {
        let roster = state.roster();
        if roster.needs_rotation {
            return self.propose_credentials(state).await;
        }
        let next = match roster.step {
            Step::Distribute => Step::Switch,
            Step::Switch
                if self
                    .store
                    .opens_data_key(&state.credentials().secret)
                    .await? =>
            {
                Step::Done
            }
            Step::Switch | Step::Done => return Ok(()),
        };
        // A machine that is down catches up when it returns.
        let statuses = self.statuses(&roster.machines).await;
        // After a recovery at a new address, the survivors do not know whom to ask.
        for (machine, status) in &statuses {
            if status
                .as_ref()
                .is_some_and(|status| status.generation < roster.generation && !status.is_healthy)
            {
                let request = Request::CatchUp(Box::new(self.machine.clone()));
                // The next round repeats it.
                let _ = self.client.call(machine, &request).await;
            }
        }
        let step = (roster.generation, roster.step);
        waits.step.take_if(|(waited, _)| *waited != step);
        let is_late = waits
            .step
            .get_or_insert_with(|| (step, Instant::now()))
            .1
            .elapsed()
            >= STEP_TIME_MAX;
        let has_taken = |status: &Status| {
            (status.generation, status.step) == (roster.generation, Some(roster.step))
        };
        let voters = statuses
            .iter()
            .filter(|(machine, _)| machine.role == EtcdRole::Voter);
        let ready = voters
            .clone()
            .filter(|(_, status)| status.as_ref().is_some_and(has_taken));
        let has_majority = roster.is_etcd_shared || ready.count() * 2 > voters.count();
        let have_all = statuses
            .iter()
            .filter_map(|(_, status)| status.as_ref())
            .all(has_taken);
        if !(have_all || (is_late && has_majority)) {
            return Ok(());
        }
        self.change_roster(|stored| {
            if (stored.generation, stored.step, stored.needs_rotation)
                == (roster.generation, roster.step, false)
            {
                stored.step = next;
            }
            Ok(())
        })
        .await?;
        tracing::info!(step = ?next, "replacement of the cluster's secret and authority advanced");
        Ok(())
    }

    async fn propose_credentials(&self, state: &State) -> Result<(), Error> {
        let roster = state.roster();
        // Wait until the removed member has left etcd, because the rotation restarts the others.
        if !roster.is_etcd_shared
            && !super::member::strays(roster, &members::list(&self.store.members).await?).is_empty()
        {
            return Ok(());
        }
        let proposed = state.credentials().successor(roster.step)?;
        let authority = proposed.authority.hash();
        self.change_state(|state| state.proposed = Some(proposed))
            .await?;
        self.change_roster(|stored| {
            if stored.needs_rotation && stored.generation == roster.generation {
                stored.begin_rotation(authority.clone(), Step::Distribute);
            }
            Ok(())
        })
        .await
    }

    /// Replaces new credentials whose only copy was on a machine that is now lost. This is safe, because nothing relies
    /// on them during the first rotation step.
    pub(super) async fn request_other_credentials(&self, roster: &Roster) -> Result<(), Error> {
        let statuses = self.statuses(&roster.machines).await;
        let first = statuses.iter().find(|(_, status)| status.is_some());
        let is_first = first.is_some_and(|(machine, _)| machine.key == self.machine.key);
        let is_known = statuses.iter().any(|(_, status)| {
            status
                .as_ref()
                .is_some_and(|status| status.generation >= roster.generation)
        });
        let Some(mut stored) = self
            .store
            .read()
            .await?
            .filter(|stored| stored.roster == *roster)
        else {
            return Ok(());
        };
        if is_first && !is_known && roster.step == Step::Distribute {
            let state = self.state();
            let proposed = state.credentials().successor(state.roster().step)?;
            stored
                .roster
                .begin_rotation(proposed.authority.hash(), Step::Distribute);
            stored.roster.version += 1;
            self.change_state(|state| state.proposed = Some(proposed))
                .await?;
            self.store.write(&stored.roster, stored.revision).await?;
        }
        Ok(())
    }
}
