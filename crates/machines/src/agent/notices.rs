//! Stops the machines that a recovery has left behind, so that two clusters do not do the same work.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use protocol::ErrorCode;
use support::clock::now_ms;
use tokio::time::sleep;

use super::{Agent, TaskLog};
use crate::Error;
use crate::messages::{Request, Response};
use crate::notice::Notice;
use crate::roster::{Machine, Roster};

/// The pause between two attempts: on the first day, and later.
const INTERVALS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
const DAY_MS: u64 = 24 * 3600 * 1000;
/// Notices expire after this time, because most lost machines never return.
const AGE_MAX_MS: u64 = 365 * DAY_MS;
/// How many machines send the notices.
const SENDERS_MAX: usize = 3;

pub(super) async fn run(agent: Arc<Agent>) {
    let mut failures = TaskLog::new("former machine not taken off the list");
    loop {
        let state = agent.state();
        let roster = state.roster();
        let mut senders = roster.machines.iter().take(SENDERS_MAX);
        if !roster.notices.is_empty() && senders.any(|sender| sender.key == agent.machine.key) {
            failures.record(agent.send_notices(roster).await);
        }
        let is_recent = roster
            .notices
            .iter()
            .any(|pending| now_ms().abs_diff(pending.made_at_ms) < DAY_MS);
        sleep(if is_recent { INTERVALS.0 } else { INTERVALS.1 }).await;
    }
}

impl Agent {
    async fn send_notices(&self, roster: &Roster) -> Result<(), Error> {
        let is_open = |made_at_ms: u64| now_ms().abs_diff(made_at_ms) < AGE_MAX_MS;
        let mut sent = Vec::new();
        for pending in roster
            .notices
            .iter()
            .filter(|pending| is_open(pending.made_at_ms))
        {
            for machine in &pending.machines {
                sent.push(self.send_notice(machine, &pending.notice));
            }
        }
        let stopped: Vec<&Machine> = join_all(sent).await.into_iter().flatten().collect();
        if stopped.is_empty() {
            return Ok(());
        }
        self.change_roster(|roster| {
            roster.notices.retain_mut(|pending| {
                pending
                    .machines
                    .retain(|machine| !stopped.contains(&machine));
                !pending.machines.is_empty() && is_open(pending.made_at_ms)
            });
            Ok(())
        })
        .await
    }

    /// Returns the machine if it responded.
    async fn send_notice<'a>(&self, machine: &'a Machine, notice: &Notice) -> Option<&'a Machine> {
        match self
            .client
            .call(machine, &Request::Replaced(notice.clone()))
            .await
            .ok()?
        {
            Response::Done => tracing::warn!(
                machine = machine.name,
                "former machine has returned, and stops"
            ),
            Response::Refused(error) if error.code() == ErrorCode::Forbidden => {
                tracing::error!(machine = machine.name, host = machine.host, %error, "former machine runs a second cluster");
            }
            _ => return None,
        }
        Some(machine)
    }

    pub(super) async fn accept_notice(&self, notice: Notice) -> Result<(), Error> {
        let state = self.state();
        if !notice.is_valid_for(&state.membership) || state.ignored_notice.as_ref() == Some(&notice)
        {
            return Err(Error::new(
                ErrorCode::Forbidden,
                "the machine has newer keys than the recovered data, or `hearth cluster recover --undo` was run on it",
                "stop its node, or both clusters run the same schedules and jobs",
            ));
        }
        let saved = self
            .change_state(|state| state.replaced_by = Some(notice.clone()))
            .await;
        self.stop_node(&notice.error());
        saved
    }
}
