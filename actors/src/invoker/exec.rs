//! Runs a user's command inside a running instance, here or on a peer. See docs/adr/0075.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use catalog::registry::RegisteredFunction;
use protocol::api::{NodeScaling, ScalingInstance};
use protocol::invocation::{BodyStream, Call};
use protocol::one_off::{ExecCommand, OneOff};
use protocol::{Component, ErrorCode, Failure, InstanceId, Invocation, NodeId};
use providers::{ExecSpec, Launch};
use tokio::time::{Instant, sleep};

use super::{Invoker, refusal, session};
use crate::instances::{ConnectionHold, Kind, Pool, THAW_TIMEOUT};
use crate::scaling_report::ScalingReports;

/// How often a command checks whether its instance has begun to drain.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl Invoker {
    /// Asks all nodes for their instances, and returns the node and the ID of the one to enter. `None` is this node.
    pub(super) async fn find_instance(
        &self,
        registered: &RegisteredFunction,
        command: &ExecCommand,
    ) -> Result<(Option<NodeId>, String), Failure> {
        let space = &registered.function.space;
        let id = &registered.function.function_id;
        let reports = ScalingReports {
            node_name: Arc::clone(&self.parts.node_name),
            pools: self.parts.pools.clone(),
            routes: self.parts.routes.clone(),
            client: Arc::clone(&self.parts.client),
        };
        let mut reports = reports.read(space, id).await;
        // The caller was authorised for this record, and another version may have more privileges.
        let registry = self.parts.registry.get();
        for report in &mut reports {
            report.instances.retain(|instance| {
                let record = registry.at(space, id, instance.version);
                record.is_some_and(|record| record.key == registered.key)
            });
        }
        let (node, instance) =
            choose(&reports, command).map_err(|why| conflict(format!("function {id} {why}")))?;
        if node == &*self.parts.node_name {
            return Ok((None, instance.id.clone()));
        }
        let routes = self.parts.routes.load();
        let route = routes.peers.values().find(|route| route.peer.name == node);
        let route = route.ok_or_else(|| conflict(format!("node {node} has left the cluster")))?;
        Ok((Some(route.peer.id.clone()), instance.id.clone()))
    }

    /// Runs the command in an instance of this node, which `command` names by its full ID.
    pub(super) async fn exec_here(
        &self,
        registered: &RegisteredFunction,
        invocation: &Invocation,
        command: &ExecCommand,
    ) -> Result<BodyStream, Failure> {
        let id = command.instance.as_deref().and_then(|id| id.parse().ok());
        let id: InstanceId = id.ok_or_else(stopped)?;
        let pools = self.parts.pools.get();
        let pool = pools.get(registered.key).and_then(|pool| pool.pool());
        let launch = self.parts.launchers.get(Kind::of(&registered.function));
        let (pool, launch) = pool.zip(launch.cloned()).ok_or_else(stopped)?;
        let secrets = self.parts.secrets.open(registered).await;
        let spec = ExecSpec {
            function: Arc::clone(&registered.function),
            secrets: secrets.map_err(|error| Failure::from(&error))?,
            command: command.command.clone(),
            terminal: command.terminal,
        };
        let hold = thaw_and_hold(pool, &id, &*launch).await?;
        let exec = move |_, session| async move {
            tokio::select! {
                exit = launch.exec(&id, spec, session) => exit,
                never = release_on_drain(hold) => never,
            }
        };
        Ok(session::start(invocation.clone(), None, exec))
    }
}

/// Copies a call, and names the instance that was chosen for its command.
pub(super) fn with_instance(call: &Call, command: &ExecCommand, instance: String) -> Arc<Call> {
    let command = ExecCommand {
        instance: Some(instance),
        ..command.clone()
    };
    Arc::new(Call {
        one_off: Some(Box::new(OneOff::Exec(command))),
        ..call.clone()
    })
}

/// Returns the first instance that matches the command and is healthy, or else one that is unhealthy, with the name of its
/// node. An error continues a sentence about the function.
fn choose<'a>(
    reports: &'a [NodeScaling],
    command: &ExecCommand,
) -> Result<(&'a str, &'a ScalingInstance), String> {
    let prefix = command.instance.as_deref();
    let node = command.node.as_deref();
    let of_node = |report: &&NodeScaling| node.is_none_or(|name| name == report.node);
    let mut found = Vec::new();
    for report in reports.iter().filter(of_node) {
        let matching = report.instances.iter().filter(|instance| {
            instance.state != "stopping" && instance.id.starts_with(prefix.unwrap_or_default())
        });
        found.extend(matching.map(|instance| (report.node.as_str(), instance)));
    }
    if let Some(prefix) = prefix.filter(|_| found.len() > 1) {
        found.retain(|(_, instance)| instance.id == prefix);
        if found.len() != 1 {
            return Err(format!(
                "has several instances whose ID begins with {prefix:?}: give more of the ID, or the node"
            ));
        }
    }
    let best = found
        .into_iter()
        .min_by_key(|(_, instance)| (instance.state == "unhealthy", instance.state == "sleeping"));
    best.ok_or_else(|| {
        let mut why = "has no running instance".to_owned();
        why.extend(prefix.map(|prefix| format!(" {prefix:?}")));
        why.extend(node.map(|node| format!(" on node {node:?}")));
        let mut silent = reports.iter().filter(of_node).filter(|report| report.error.is_some());
        why.extend(silent.next().map(|report| format!(", but node {} did not respond", report.node)));
        why + "; `hearth function scaling` lists its instances, and `hearth run` starts a new one for a command"
    })
}

async fn thaw_and_hold(
    pool: &Arc<Pool>,
    id: &InstanceId,
    launch: &dyn Launch,
) -> Result<ConnectionHold, Failure> {
    if let Some(hold) = pool.hold_for_command(id) {
        return Ok(hold);
    }
    let checkout = pool.checkout_matching(|other| other == id, Instant::now());
    let mut checkout = checkout.await;
    if checkout.is_none() && pool.status().shrunk > 0 {
        // The executor frees the memory to wake an instance only for a waiting call.
        let waited = pool.checkout(Instant::now() + THAW_TIMEOUT).await;
        checkout = waited.ok().filter(|checkout| checkout.instance_id() == id);
    }
    let mut checkout = checkout.ok_or_else(stopped)?;
    let thawed = checkout
        .thaw(launch, THAW_TIMEOUT, "a command enters it")
        .await;
    thawed.map_err(|why| conflict(format!("the instance cannot be thawed: {why}")))?;
    pool.hold_for_command(id).ok_or_else(stopped)
}

/// Keeps the instance from counting as idle, but lets it stop once it drains, so that a shell cannot delay a release. Never
/// returns.
async fn release_on_drain<T>(hold: ConnectionHold) -> T {
    while !hold.is_draining() {
        sleep(DRAIN_CHECK_INTERVAL).await;
    }
    drop(hold);
    pending().await
}

fn stopped() -> Failure {
    conflict("the instance has just stopped; try again".to_owned())
}

fn conflict(why: String) -> Failure {
    refusal(ErrorCode::Conflict, Component::Gateway, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(node: &str, instances: &[(&str, &str)]) -> NodeScaling {
        let instance = |(id, state): &(&str, &str)| ScalingInstance {
            id: (*id).to_owned(),
            version: None,
            state: (*state).to_owned(),
            idle_ms: 0,
            memory_mb: 0,
            reclaimed: false,
        };
        NodeScaling {
            node: node.to_owned(),
            instances: instances.iter().map(instance).collect(),
            error: instances.is_empty().then(|| "timed out".to_owned()),
            ..NodeScaling::default()
        }
    }

    #[test]
    fn instance_is_chosen_by_node_prefix_and_health() {
        let reports = [
            report("n1", &[("a1", "stopping"), ("b1", "unhealthy")]),
            report("n2", &[("b12", "frozen"), ("c", "busy")]),
            report("n3", &[]),
        ];
        for (instance, node, expected) in [
            (None, None, "n2 b12"),
            (None, Some("n1"), "n1 b1"),
            (Some("b1"), None, "n1 b1"),
            (Some("b"), Some("n2"), "n2 b12"),
            (Some("b"), None, "has several instances"),
            (
                Some("a"),
                Some("n1"),
                r#"has no running instance "a" on node "n1";"#,
            ),
            (
                Some("d"),
                None,
                r#"has no running instance "d", but node n3 did not"#,
            ),
            (None, Some("n4"), r#"has no running instance on node "n4";"#),
        ] {
            let command = ExecCommand {
                instance: instance.map(str::to_owned),
                node: node.map(str::to_owned),
                ..ExecCommand::default()
            };
            let chosen = choose(&reports, &command);
            let text =
                chosen.map_or_else(|why| why, |(node, found)| format!("{node} {}", found.id));
            assert!(text.starts_with(expected), "{text}");
        }
    }
}
