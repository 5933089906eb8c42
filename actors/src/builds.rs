//! Answers a request for a build step from the cache, or finds a node that runs it. See docs/adr/0098.

mod queue;
mod runner;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use catalog::Reader;
use futures_util::future::try_join;
use parking_lot::Mutex;
use peer_requests::{Handlers, Peers};
use protocol::build::{BuildSupport, BuiltStep, StepEvent};
use protocol::time::format_duration;
use protocol::{ClusterVersion, Component, Effect, ErrorCode, Failure, NodeId, Space};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

pub(crate) use self::runner::StepRunner;
use self::runner::{note, until};
use crate::requests::{CanBuild, RelayStepEvent, RunBuildStep, Step, StepError};
use crate::router::RouteTable;

/// The limit on the steps of one space that run or wait through this node.
const REQUESTS_PER_SPACE_MAX: usize = 8;
/// The events that wait for a slow client. Beyond them, the step's command blocks when it prints.
const EVENTS_MAX: usize = 16;
/// How often a step starts again after it was interrupted.
const RESTARTS_MAX: u32 = 2;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Only a backstop: the peer enforces its own limits, and a lost peer is noticed by its route.
const PEER_TIMEOUT: Duration = Duration::from_hours(24);

const NO_NATIVE_RUNTIME: &str = "no node uses the native runtime";

type Events = mpsc::Sender<StepEvent>;

/// Runs build steps on this node or a peer.
#[derive(Debug)]
pub struct Builds {
    runner: StepRunner,
    routes: Reader<RouteTable>,
    peers: Peers,
    tracker: TaskTracker,
    /// The clients of this node, by the ID under which peers relay events to them.
    clients: Mutex<HashMap<u64, (Space, Events)>>,
}

impl Builds {
    pub(crate) fn new(
        runner: StepRunner,
        routes: Reader<RouteTable>,
        (peers, handlers): (Peers, &Handlers),
        tracker: TaskTracker,
    ) -> Arc<Self> {
        let builds = Arc::new(Self {
            runner,
            routes,
            peers,
            tracker,
            clients: Mutex::default(),
        });
        let handlers = handlers.of(&builds);
        handlers.on(|this, CanBuild| async move { this.runner.can_build() });
        handlers.on(|this, request: RunBuildStep| async move { this.run_for_peer(request).await });
        handlers.on(|this, RelayStepEvent(id, event)| async move {
            let events = this
                .clients
                .lock()
                .get(&id)
                .map(|(_, events)| events.clone());
            match events {
                Some(events) => events.send(event).await.is_ok(),
                None => false,
            }
        });
        builds
    }

    /// Finds out whether any node can run steps.
    ///
    /// # Errors
    /// Fails if only a node that does not respond might be able to.
    pub async fn support(&self) -> Result<BuildSupport, Failure> {
        let mut reason = self.upgrade_needed();
        if reason.is_none() && !self.runner.can_build() {
            let responses = self.peers.ask_all(&CanBuild).await;
            if !responses.iter().any(|(_, can)| *can == Ok(true)) {
                let mut live = responses.iter().filter(|(node, _)| node.is_alive);
                if let Some(error) = live.find_map(|(_, can)| can.as_ref().err()) {
                    let why = format!("cannot find out whether a node runs build steps: {error}");
                    return Err(refusal(ErrorCode::EngineUnavailable, why));
                }
                reason = Some(NO_NATIVE_RUNTIME.to_owned());
            }
        }
        Ok(BuildSupport {
            available: reason.is_none(),
            reason,
        })
    }

    /// Starts a step, and returns its events. The last one is its result. Dropping the receiver kills the step.
    ///
    /// # Errors
    /// Fails if the request is invalid, the cluster has old nodes, or the space has too many steps.
    pub fn start(self: &Arc<Self>, step: Step) -> Result<mpsc::Receiver<StepEvent>, Failure> {
        let validated = step.request.validate();
        validated.map_err(|why| refusal(ErrorCode::InvalidRequest, why.0))?;
        if let Some(why) = self.upgrade_needed() {
            return Err(refusal(ErrorCode::Conflict, why));
        }
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let id = self.add_client(&step.space, &events)?;
        let this = Arc::clone(self);
        self.tracker.spawn(async move {
            Box::pin(this.serve(id, &step, &events)).await;
            this.clients.lock().remove(&id);
        });
        Ok(receiver)
    }

    /// Nodes of version 0.2 do not know that the cache retains blobs.
    fn upgrade_needed(&self) -> Option<String> {
        let routes = self.routes.load();
        let mut states = routes.peers.values().map(|route| &route.state);
        let old = states.find(|state| state.cluster_version < ClusterVersion::V0_3)?;
        Some(format!(
            "build steps need version 0.3 on all nodes, but node {} runs version {}",
            old.name, old.cluster_version
        ))
    }

    fn add_client(&self, space: &Space, events: &Events) -> Result<u64, Failure> {
        let mut clients = self.clients.lock();
        let of_space = clients.values().filter(|(other, _)| other == space);
        if of_space.count() >= REQUESTS_PER_SPACE_MAX {
            let why = format!(
                "space {space} already has {REQUESTS_PER_SPACE_MAX} build steps in progress; wait for one to finish"
            );
            return Err(refusal(ErrorCode::RateLimited, why));
        }
        let id = rand::random();
        clients.insert(id, (space.clone(), events.clone()));
        Ok(id)
    }

    async fn serve(&self, id: u64, step: &Step, events: &Events) {
        let result = tokio::select! {
            biased;
            () = events.closed() => None,
            () = until(|| self.runner.is_stopping()) => Some(Err(format!("node {} is stopping; run the build again", self.runner.node_name))),
            result = Box::pin(self.build(id, step, events)) => Some(result),
        };
        let outcome = match &result {
            Some(Ok(built)) if built.is_cached => "cached",
            Some(Ok(_)) => "built",
            Some(Err(_)) => "failed",
            None => "cancelled",
        };
        metrics::counter!("hearth_build_steps_total", "outcome" => outcome).increment(1);
        let error = result.as_ref().and_then(|result| result.as_ref().err());
        tracing::info!(space = %step.space, outcome, error = error.map(String::as_str), "build step finished");
        let Some(result) = result else { return };
        let last = result.map_or_else(StepEvent::Error, StepEvent::Built);
        // `limits.write_timeout` disconnects a client that has stopped reading.
        let _ = events.send(last).await;
    }

    /// Tries the nodes in turn until one finishes the step, and waits while they are only busy.
    async fn build(&self, id: u64, step: &Step, events: &Events) -> Result<BuiltStep, String> {
        let wait_timeout = self.runner.settings.wait_timeout;
        let mut deadline = Instant::now() + wait_timeout;
        let mut restarts = 0;
        let mut last_note = String::new();
        // Each of these nodes is tried only once, because the step may have filled its disk.
        let mut unable = HashMap::<Option<NodeId>, String>::new();
        loop {
            // An identical step may have finished during the wait.
            if let Some(built) = self.runner.read_cache(step).await? {
                return Ok(built);
            }
            let mut may_retry = false;
            let mut reasons = Vec::new();
            for (node, name) in self.candidates() {
                if let Some(reason) = unable.get(&node) {
                    reasons.push(reason.clone());
                    continue;
                }
                let attempt = match &node {
                    Some(peer) => self.run_on_peer(peer, id, step).await,
                    None => Box::pin(self.runner.run(step, events)).await,
                };
                let error = match attempt {
                    Ok(built) => return Ok(built),
                    Err(error) => error,
                };
                let reason = format!("node {name}: {error}");
                match error {
                    StepError::Failed(why) => return Err(why),
                    StepError::Interrupted(_) if restarts == RESTARTS_MAX => {
                        return Err(format!(
                            "the step was interrupted repeatedly, last on {reason}"
                        ));
                    }
                    StepError::Interrupted(_) => {
                        restarts += 1;
                        deadline = Instant::now() + wait_timeout;
                        may_retry = true;
                        note(events, format!("the step was interrupted on {reason}")).await;
                    }
                    StepError::Busy(_) => may_retry = true,
                    StepError::Unable(_) => {
                        unable.insert(node, reason.clone());
                    }
                }
                reasons.push(reason);
            }
            let reasons = reasons.join("; ");
            if !may_retry {
                return Err(format!("no node can run the step ({reasons})"));
            }
            if Instant::now() >= deadline {
                let limit = format_duration(wait_timeout);
                return Err(format!(
                    "no node had capacity for the step within {limit} (builds.wait_timeout): {reasons}"
                ));
            }
            if reasons != last_note {
                note(events, format!("waiting for capacity ({reasons})")).await;
                last_note = reasons;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// The nodes to try and their names; `None` is this node. It comes first if it has enough free memory, because it has
    /// the uploaded layers.
    fn candidates(&self) -> Vec<(Option<NodeId>, String)> {
        let runner = &self.runner;
        let mut nodes = vec![(runner.free_memory_mb(), None, runner.node_name.clone())];
        let routes = self.routes.load();
        for (id, route) in &routes.peers {
            if route.is_usable() && route.state.has_engine {
                let load = route.state.load;
                let free_mb = load.memory_max_mb.saturating_sub(load.memory_used_mb);
                nodes.push((free_mb, Some(id.clone()), route.peer.name.clone()));
            }
        }
        let wanted_mb = runner.settings.memory.as_u64() >> 20;
        nodes.sort_by_key(|(free_mb, ..)| Reverse(wanted_mb.min(*free_mb)));
        nodes.into_iter().map(|(_, id, name)| (id, name)).collect()
    }

    async fn run_on_peer(
        &self,
        peer: &NodeId,
        id: u64,
        step: &Step,
    ) -> Result<BuiltStep, StepError> {
        let request = RunBuildStep {
            origin: self.runner.site.node_id.clone(),
            id,
            step: step.clone(),
        };
        let response = tokio::select! {
            response = self.peers.within(PEER_TIMEOUT).ask(peer, &request) => response,
            () = until(|| self.is_lost(peer)) => Err(peer_requests::Error::Unheard("it stopped responding".to_owned())),
        };
        response.unwrap_or_else(|error| match error {
            peer_requests::Error::Rejected { rejection, .. } => {
                Err(StepError::Unable(rejection.to_string()))
            }
            lost => Err(StepError::Interrupted(lost.to_string())),
        })
    }

    /// Runs a step here, and sends its events to the peer that has the client.
    async fn run_for_peer(&self, request: RunBuildStep) -> Result<BuiltStep, StepError> {
        let RunBuildStep { origin, id, step } = request;
        let (events, mut receiver) = mpsc::channel(EVENTS_MAX);
        let run = async move {
            let result = Box::pin(self.runner.run(&step, &events)).await;
            // This ends the relay once it has sent everything.
            drop(events);
            Ok(result)
        };
        let relay = async {
            let peers = self.peers.within(PEER_TIMEOUT);
            while let Some(event) = receiver.recv().await {
                if peers.ask(&origin, &RelayStepEvent(id, event)).await != Ok(true) {
                    return Err(());
                }
            }
            Ok(())
        };
        let finished = tokio::select! {
            finished = Box::pin(try_join(run, relay)) => finished.ok(),
            () = until(|| self.is_lost(&origin)) => None,
        };
        match finished {
            Some((result, ())) => result,
            None => Err(StepError::Interrupted(
                "it cannot send the step's output".to_owned(),
            )),
        }
    }

    /// Whether a peer has been down or unreachable for longer than a pause.
    fn is_lost(&self, id: &NodeId) -> bool {
        let routes = self.routes.load();
        let mut paused = routes.possibly_paused(Instant::now());
        match routes.peers.get(id) {
            Some(route) => route.health.is_unreachable(),
            None => !paused.any(|route| route.peer.id == *id),
        }
    }
}

fn refusal(code: ErrorCode, why: String) -> Failure {
    Failure::new(code, Component::Gateway, Effect::Refused, why)
}

#[cfg(test)]
mod tests {
    use cluster::membership::scripted::member;

    use super::*;
    use crate::fixtures::TestNode;

    #[tokio::test(start_paused = true)]
    async fn old_node_prevents_builds_and_unheard_node_leaves_them_unknown() {
        let node = TestNode::start().await;
        let builds = &node.running.control.builds;
        let mut peer = member("n2", &[]);
        node.peers.script(&peer.id, []);
        peer.state.cluster_version = ClusterVersion::V0_2;
        node.set_members([peer]).await;
        let reason = builds.support().await.unwrap().reason.unwrap();
        assert!(reason.ends_with("node n2 runs version 0.2"), "{reason}");

        node.set_members([member("n2", &[])]).await;
        node.peers.answer_queries("true");
        assert!(builds.support().await.unwrap().available);
        node.peers.hang_queries();
        let failure = builds.support().await.unwrap_err();
        assert_eq!(failure.code, ErrorCode::EngineUnavailable);
    }
}
