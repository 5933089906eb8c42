//! Maintains the redirect rule, and adds the names of new functions to running containers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use protocol::Space;
use tokio::time::{Instant, sleep};

use super::addresses::range_of;
use super::aliases::with_aliases;
use super::{Client, HostEntry, NameRuntime, Names, describe_unavailable};

/// When a rule or an entry that could not be added is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest and the longest pause between two visits of all containers.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How many containers are updated at once.
const UPDATES_MAX: usize = 4;

/// The last attempt to set the rule.
#[derive(Debug)]
pub(super) struct RuleState {
    bridge: String,
    outcome: Result<(), String>,
    check_at: Instant,
}

impl Names {
    pub(super) async fn maintain(self: Arc<Self>, runtime: Arc<dyn NameRuntime>) {
        let mut changes = self.args.relay.changes();
        loop {
            tokio::select! {
                Ok(()) = changes.changed() => {}
                () = self.hosts_outdated.notified() => {}
                () = sleep(PAUSE_MAX) => {}
            }
            let mut spaces = HashMap::<Space, Vec<_>>::new();
            for client in self.clients.lock().values() {
                spaces
                    .entry(client.function.space.clone())
                    .or_default()
                    .push(Arc::clone(client));
            }
            for (space, clients) in spaces {
                let entries = self.entries(&space).await;
                if entries.is_empty() {
                    continue;
                }
                self.restore_rule(&*runtime).await;
                for batch in clients.chunks(UPDATES_MAX) {
                    join_all(
                        batch
                            .iter()
                            .map(|client| self.update_hosts(&*runtime, client, &entries)),
                    )
                    .await;
                }
            }
            sleep(PAUSE_MIN).await;
        }
    }

    /// Sets the rule unless that was done.
    pub(super) async fn redirect(&self) -> Result<(), String> {
        let runtime = self.runtime.upgrade().ok_or("the node is stopping")?;
        let bridge = runtime.bridge().await?;
        let mut state = self.rule.lock().await;
        if let Some(known) = state.as_ref().filter(|rules| rules.bridge == bridge)
            && (known.outcome.is_ok() || Instant::now() < known.check_at)
        {
            return known.outcome.clone();
        }
        state
            .insert(self.set_rule(&*runtime, bridge).await)
            .outcome
            .clone()
    }

    /// Another program may have removed the rule. Starts do not wait for this check, and do not fail with it.
    pub(super) async fn restore_rule(&self, runtime: &dyn NameRuntime) {
        let bridge = match &*self.rule.lock().await {
            Some(known) if known.outcome.is_ok() && known.check_at <= Instant::now() => {
                known.bridge.clone()
            }
            _ => return,
        };
        let checked = self.set_rule(runtime, bridge).await;
        if let Some(known) = &mut *self.rule.lock().await {
            known.check_at = checked.check_at;
        }
    }

    async fn set_rule(&self, runtime: &dyn NameRuntime, bridge: String) -> RuleState {
        let port = self.args.inner_port;
        let range = range_of(self.args.inner_port);
        let rule = format!("-t nat -i {bridge} -d {range} -p tcp -j REDIRECT --to-ports {port}");
        let words: Vec<_> = rule.split(' ').collect();
        let outcome = runtime.ensure_rule(&words).await;
        if let Err(error) = &outcome {
            tracing::warn!(rule, error, "rule for private names not set");
        }
        RuleState {
            bridge,
            check_at: Instant::now() + *outcome.as_ref().unwrap_or(&RETRY_INTERVAL),
            outcome: outcome
                .map(drop)
                .map_err(|why| format!("the node cannot set the iptables redirect rule: {why}")),
        }
    }

    async fn update_hosts(
        &self,
        runtime: &dyn NameRuntime,
        client: &Client,
        entries: &[HostEntry],
    ) {
        let mut missing = with_aliases(&client.function, entries);
        missing.retain(|entry| !client.hosts.lock().contains(entry));
        if missing.is_empty() || Instant::now() < *client.retry_at.lock() {
            return;
        }
        let add = async {
            self.redirect().await?;
            let added = runtime.add_hosts(&client.id, &missing).await;
            added.map_err(|why| format!("writing /etc/hosts of the instance: {why}"))
        };
        match add.await {
            Ok(()) => client.hosts.lock().extend(missing),
            Err(why) => {
                *client.retry_at.lock() = Instant::now() + RETRY_INTERVAL;
                self.add_notice(client, &describe_unavailable(&missing, &why));
            }
        }
    }
}
