//! Syncs this machine's copy of the roster with etcd, and fetches the credentials that the roster refers to.

use std::sync::Arc;
use std::time::Duration;

use protocol::api::EtcdRole;
use rand::seq::SliceRandom;
use store::retry_on_conflict;
use tokio::time::{Instant, sleep};

use super::{Agent, TICK, TaskLog};
use crate::Error;
use crate::credentials::Credentials;
use crate::etcd::store::StoredRoster;
use crate::messages::{Request, Response};
use crate::roster::{Machine, Roster};
use crate::state::Membership;

const VOTERS_INTERVAL: Duration = Duration::from_secs(10);
/// How many machines are asked in one round, besides those with a member of etcd.
const OTHERS_ASKED_MAX: usize = 3;

pub(super) async fn run(agent: Arc<Agent>) {
    let mut failures = TaskLog::new("list of machines not read");
    let mut known_revision = None;
    loop {
        let outcome = agent.follow_store(&mut known_revision).await;
        if outcome.is_err() {
            known_revision = None;
            // Ask peers instead: etcd rejects a machine that missed a rotation, and may have moved to other machines.
            agent.catch_up(agent.state().roster()).await;
        }
        failures.record(outcome);
        sleep(TICK).await;
    }
}

/// Polls the other voters. Two voters that missed a recovery on the third still form a quorum, and only the third can
/// tell them that they were removed.
pub(super) async fn watch_other_voters(agent: Arc<Agent>) {
    loop {
        let state = agent.state();
        if agent.role(state.roster()) == Some(EtcdRole::Voter) {
            agent.catch_up(state.roster()).await;
        }
        sleep(VOTERS_INTERVAL).await;
    }
}

impl Agent {
    async fn follow_store(&self, known_revision: &mut Option<i64>) -> Result<(), Error> {
        if known_revision.is_none() || Some(self.store.revision().await?) != *known_revision {
            let stored = self.read_roster().await?;
            self.adopt(stored.roster).await?;
            *known_revision = Some(stored.revision);
        }
        self.progress.lock().read_at = Some(Instant::now());
        Ok(())
    }

    /// Reads the roster. Writes this machine's copy first if etcd has none or an older one, as on first start or after
    /// a restore.
    async fn read_roster(&self) -> Result<StoredRoster, Error> {
        retry_on_conflict!("the list of machines", {
            let state = self.state();
            let own = state.roster();
            match self.store.read().await? {
                Some(stored) if stored.roster.uid != own.uid => {
                    return Err(Error::conflict(
                        "another cluster in this etcd already uses this cluster.id",
                        "give each cluster its own ID",
                    ));
                }
                Some(stored) if !own.is_newer_than(&stored.roster) => return Ok(stored),
                older => {
                    self.store
                        .write(own, older.map_or(0, |stored| stored.revision))
                        .await?
                }
            };
        })
    }

    /// Updates the roster in etcd. `change` must be idempotent, because a retry may see a roster that already includes
    /// it.
    pub(super) async fn change_roster<T>(
        &self,
        change: impl Fn(&mut Roster) -> Result<T, Error>,
    ) -> Result<T, Error> {
        retry_on_conflict!("the list of machines", {
            let stored = self.read_roster().await?;
            let mut roster = stored.roster.clone();
            let outcome = change(&mut roster)?;
            if roster != stored.roster {
                roster.version += 1;
                if !self.store.write(&roster, stored.revision).await? {
                    continue;
                }
            }
            self.adopt(roster).await?;
            return Ok(outcome);
        })
    }

    /// Adopts a roster read from etcd, together with its credentials.
    async fn adopt(&self, roster: Roster) -> Result<(), Error> {
        if self.role(&roster).is_none() {
            return self.mark_removed().await;
        }
        if self.credentials_for(&roster).is_none() {
            self.catch_up(&roster).await;
        }
        if self.state().roster().is_newer_than(&roster) {
            return Ok(());
        }
        let Some(credentials) = self.credentials_for(&roster) else {
            self.request_other_credentials(&roster).await?;
            return Err(Error::unreachable(
                "no reachable machine has the cluster's new credentials",
                "wait for the cluster to generate replacements",
            ));
        };
        self.change_state(|state| {
            if state.proposed.as_ref() == Some(&credentials) {
                state.proposed = None;
            }
            if !state.roster().is_newer_than(&roster) {
                (
                    state.membership.roster,
                    state.membership.credentials,
                    state.bootstrap,
                ) = (roster, credentials, None);
            }
        })
        .await
    }

    fn credentials_for(&self, roster: &Roster) -> Option<Credentials> {
        let state = self.state();
        let mut known = std::iter::once(state.credentials()).chain(&state.proposed);
        known
            .find(|credentials| credentials.authority.hash() == roster.authority)
            .cloned()
    }

    /// Asks the machines of a roster for a newer state than this machine has.
    async fn catch_up(&self, roster: &Roster) {
        for machine in self.sources(roster) {
            self.catch_up_with(&machine).await;
        }
    }

    pub(super) async fn catch_up_with(&self, machine: &Machine) {
        let state = self.state();
        let own = state.roster();
        let outcome = match self.client.call(machine, &Request::Membership).await {
            Ok(Response::Membership(theirs)) if theirs.roster.is_newer_than(own) => {
                self.take_over(*theirs).await
            }
            Ok(Response::NoMember {
                generation,
                version,
            }) if (generation, version) > (own.generation, own.version) => {
                self.progress.lock().is_locked_out |= generation > own.generation;
                self.mark_removed().await
            }
            _ => return,
        };
        if let Err(error) = outcome {
            tracing::debug!(%error, "state of the cluster not saved");
        }
    }

    /// Returns the machines to catch up from: all etcd members, one of which generates new credentials, and a few
    /// others.
    fn sources(&self, roster: &Roster) -> Vec<Machine> {
        let others = roster
            .machines
            .iter()
            .filter(|machine| machine.key != self.machine.key)
            .cloned();
        let (mut first, mut rest): (Vec<_>, Vec<_>) =
            others.partition(|machine| machine.role != EtcdRole::Client);
        if first.is_empty() && !rest.is_empty() {
            first.push(rest.remove(0));
        }
        rest.shuffle(&mut rand::rng());
        first.extend(rest.into_iter().take(OTHERS_ASKED_MAX));
        first
    }

    async fn take_over(&self, membership: Membership) -> Result<(), Error> {
        self.change_state(|state| {
            if membership.roster.uid == state.roster().uid
                && membership.roster.is_newer_than(state.roster())
            {
                state.membership.roster = membership.roster;
                state.membership.credentials = membership.credentials;
            }
        })
        .await
    }

    async fn mark_removed(&self) -> Result<(), Error> {
        if !self.state().is_removed {
            tracing::warn!("this machine was removed from the cluster, so the node stops");
        }
        self.change_state(|state| state.is_removed = true).await
    }
}
