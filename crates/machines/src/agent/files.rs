//! Keeps the derived files current, and renews the certificate.

use std::sync::Arc;

use protocol::time::duration_ms;
use support::clock::now_ms;
use tokio::time::{Instant, timeout};

use super::{Agent, TICK, TaskLog, blocking};
use crate::Error;
use crate::state::State;

/// The certificate in the file.
#[derive(Debug, Clone)]
struct IssuedCertificate {
    authority: String,
    tls_names: Vec<String>,
    /// Wall-clock time, which also advances while the machine is suspended.
    at_ms: u64,
}

impl IssuedCertificate {
    fn now(state: &State) -> Self {
        Self {
            authority: state.roster().authority.clone(),
            tls_names: state.roster().tls_names.clone(),
            at_ms: now_ms(),
        }
    }
}

pub(super) async fn run(agent: Arc<Agent>) {
    let mut states = agent.state.subscribe();
    let mut issued = IssuedCertificate::now(&agent.state());
    let mut failures = TaskLog::new("files of the cluster not written");
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        failures.record(update(&agent, state, &mut issued).await);
        let _ = timeout(TICK, states.changed()).await;
    }
}

pub(super) fn is_same_step(one: &State, other: &State) -> bool {
    let step = |state: &State| (state.roster().generation, state.roster().step);
    step(one) == step(other)
}

async fn update(
    agent: &Arc<Agent>,
    state: Arc<State>,
    issued: &mut IssuedCertificate,
) -> Result<(), Error> {
    let half_life = duration_ms(agent.settings.machine.certificate_lifetime / 2);
    // A clock that was set back makes the certificate invalid too.
    let is_due = now_ms()
        .checked_sub(issued.at_ms)
        .is_none_or(|age| age >= half_life);
    let roster = state.roster();
    if is_due || issued.authority != roster.authority || issued.tls_names != roster.tls_names {
        let own = Arc::clone(agent);
        let current = Arc::clone(&state);
        blocking(move || current.write_certificate(&own.layout, &own.settings, &own.key)).await?;
        *issued = IssuedCertificate::now(&state);
        tracing::info!("certificate renewed");
    }
    let before = agent.progress.lock().files.clone();
    if before
        .as_ref()
        .is_some_and(|(written, _)| Arc::ptr_eq(written, &state))
    {
        return Ok(());
    }
    let own = Arc::clone(agent);
    let current = Arc::clone(&state);
    blocking(move || {
        current.write_files(&own.layout, &own.key)?;
        // Only clients need this file, so a failure does not hold up the cluster.
        if let Some(Err(error)) = own
            .settings
            .machine
            .ca_file
            .as_ref()
            .map(|path| current.write_client_authority(path))
        {
            tracing::warn!(%error, "machine.ca_file not written");
        }
        Ok(())
    })
    .await?;
    let since = before
        .filter(|(written, _)| is_same_step(written, &state))
        .map_or_else(Instant::now, |(_, since)| since);
    agent.progress.lock().files = Some((state, since));
    Ok(())
}
