//! Drains and stops a node in order. See docs/adr/0056.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::NodeHandle;
use super::jobs::REPORT_INTERVAL;

/// Time reserved at the end of a drain for stopping instances. Event delivery stops this long before the deadline.
const EVENTS_MARGIN: Duration = Duration::from_secs(5);
/// How long a shutdown waits for jobs, replacements, calls and stop timeouts together. With the drain that follows, a node exits within 16 minutes.
pub(super) const WORK_TIMEOUT: Duration = Duration::from_mins(15);

/// How long to wait for replacements if that time counts towards `node.drain_timeout`.
const HANDOFF_MAX: Duration = Duration::from_secs(10);
/// How long a node without a peer waits for its last requests. Nobody serves new clients during this time.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the inner listener waits for the requests of instances that keep running.
const INNER_TIMEOUT: Duration = Duration::from_secs(1);
const JOBS_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl NodeHandle {
    /// Until when a shutdown that begins now waits for jobs, replacements, calls and stop timeouts; `None` if `node.drain_timeout` is set.
    pub fn work_deadline(&self) -> Option<Instant> {
        let is_limited = self.settings.node.drain_timeout.is_some();
        (!is_limited).then(|| Instant::now() + WORK_TIMEOUT)
    }

    /// The time limit of the drain that follows the wait for work.
    pub fn drain_timeout(&self) -> Duration {
        self.settings.node.drain_timeout()
    }

    /// Drains and stops the node. Work that is unfinished after `node.drain_timeout` is cancelled.
    pub async fn stop(self) {
        self.stop_after_calls(None).await;
    }

    /// Drains and stops the node. Stopping instances have their stop timeouts until the `work_deadline`. So have replacements and
    /// running calls, if the node has a peer. `node.drain_timeout` limits only the remaining steps.
    ///
    /// 1. Gossip `leaving`, and wait for peers to start replacements for this node's instances. Without a peer, keep
    ///    serving until the workers have stopped and the running work has finished.
    /// 2. Report not ready and gossip `draining`. Other nodes take over schedules and SQS polling.
    /// 3. After `node.drain_delay`, which lets load balancers notice, stop accepting connections.
    /// 4. Finish running calls, stop the workers without a port, and deliver events that are queued only in memory.
    /// 5. Stop the other instances and the actors, close the inner listener, and leave the cluster.
    pub async fn stop_after_calls(mut self, work_deadline: Option<Instant>) {
        self.sockets.clear();
        let timeout = self.drain_timeout();
        let events_margin = EVENTS_MARGIN.min(timeout / 4);
        let mut deadline = Instant::now() + timeout;
        let volumes_timeout = self.volumes_stop_timeout().unwrap_or_default();
        let handoff = &self.running.handoff;
        handoff
            .wait_for_paused_peers(Instant::now() + timeout / 6)
            .await;
        let is_alone = self.is_fit_to_serve && self.live_peers() == 0;
        tracing::info!(node = %self.settings.node.name, "draining");
        if is_alone {
            if let Some(until) = work_deadline {
                // Workers go first, so that the requests that begin meanwhile still get the whole drain.
                self.finish_workers(until).await;
                deadline = Instant::now() + timeout;
            }
            let serving_time =
                (timeout - events_margin).saturating_sub(self.settings.node.drain_delay);
            self.finish_running_work(Instant::now() + serving_time)
                .await;
            self.announce_drain(deadline).await;
        } else if let Some(until) = work_deadline {
            self.hand_over(until).await;
            deadline = Instant::now() + timeout;
        } else {
            let until = Instant::now() + HANDOFF_MAX.min(timeout / 3);
            handoff.run(until).await;
            self.events.begin_drain();
            self.announce_drain(deadline).await;
        }

        let actors = &self.running.handle;
        let invoker = &self.running.control.invoker;
        let events_until = deadline - events_margin;
        let mut clients_until = deadline;
        if is_alone {
            clients_until = deadline.min(Instant::now() + LAST_REQUESTS_TIMEOUT);
            self.edge.stop_accepting().await;
            // A grace period would only prolong the outage.
            invoker.close_streams();
            self.edge.finish_running_requests(clients_until).await;
        }
        self.edge_shutdown.cancel();
        let detached_until = events_until.min(clients_until);
        let client_work = async {
            let (is_drained, (), ()) = tokio::join!(
                self.edge.finish(clients_until),
                self.event_sources.stop(events_until),
                actors.stop_workers(events_until, None),
            );
            invoker.finish_detached(detached_until).await;
            // The queues are drained only once no request or worker can emit more events.
            self.events.drain(events_until).await;
            self.plugins.drain(events_until).await;
            is_drained
        };
        let (is_drained, ()) = tokio::join!(client_work, self.peer_server.drain(deadline));
        if !is_drained && clients_until < deadline {
            tracing::warn!("requests that began during the shutdown were interrupted");
        } else if !is_drained {
            tracing::warn!("drain deadline passed (node.drain_timeout), requests interrupted");
        }
        invoker.finish_detached(detached_until).await;

        let deadline = actors
            .stop_instances_in_order(deadline, work_deadline)
            .await
            + volumes_timeout;
        actors.stop(deadline).await;
        // The inner listener closes last, because stopping instances use it to reach private names and the node.
        self.edge.end(Instant::now() + INNER_TIMEOUT).await;
        self.membership.shutdown().await;
        self.peer_server.stop().await;
        self.stop.cancel();
        self.tracker.close();
        let _ = tokio::time::timeout_at(deadline, self.tracker.wait()).await;
        self.running.control.output.disk().close().await;
        tracing::info!(node = %self.settings.node.name, "stopped");
    }

    /// Waits for replacements, and then for the calls that are running here or have entered through this node.
    async fn hand_over(&self, until: Instant) {
        let handoff = &self.running.handoff;
        let settings = &self.settings.node;
        handoff.run(until).await;
        self.events.begin_drain();
        if handoff.is_needed_by_peers() {
            // A database or a function that fits nowhere else must not be unavailable for as long as a call runs.
            handoff.set_serves_peers(true);
            self.running.handle.begin_drain();
            sleep_until(until.min(Instant::now() + settings.drain_delay)).await;
            self.finish_running_calls(until).await;
            handoff.set_serves_peers(false);
            self.announce_drain(Instant::now() + settings.drain_timeout())
                .await;
        } else {
            self.announce_drain(Instant::now() + settings.drain_timeout())
                .await;
            self.finish_running_calls(until).await;
        }
    }

    /// Reports that the node drains, and gives peers and load balancers `node.drain_delay` to notice.
    async fn announce_drain(&self, deadline: Instant) {
        self.running.handle.begin_drain();
        // From now on the other nodes fire the schedules and poll the event sources.
        self.event_sources.begin_drain();
        tokio::join!(
            self.scheduler.stop(deadline),
            sleep_until(deadline.min(Instant::now() + self.settings.node.drain_delay)),
        );
    }

    /// Stops accepting clients, and waits for the requests and the forwarded calls that are running now.
    async fn finish_running_calls(&self, until: Instant) {
        let invoker = &self.running.control.invoker;
        self.edge_shutdown.cancel();
        let finished = async {
            // The workers' replacements are running already.
            let workers = self.finish_workers(until);
            tokio::join!(
                self.edge.finish(until),
                invoker.finish_running_calls(until),
                workers
            );
        };
        let report = async {
            loop {
                sleep(REPORT_INTERVAL).await;
                tracing::info!(
                    "waiting for running calls before the node stops; another signal interrupts them"
                );
            }
        };
        tokio::select! {
        () = finished => {}
        () = report => {}
        }
        if Instant::now() >= until {
            tracing::warn!(
                "calls still run 15 minutes after the shutdown began, stopping without them"
            );
        }
    }

    /// Stops the workers without a port, and waits for them within their stop timeouts, at most `until` the deadline.
    async fn finish_workers(&self, until: Instant) {
        let stopped = self
            .running
            .handle
            .stop_workers(Instant::now(), Some(until));
        let report = async {
            loop {
                sleep(REPORT_INTERVAL).await;
                tracing::info!(
                    "waiting for workers to exit within limits.stopTimeoutSeconds; another signal interrupts them"
                );
            }
        };
        tokio::select! {
            () = stopped => {}
            () = report => {}
        }
    }

    /// Waits for the requests, jobs and workers that are running now. The node stays ready and serves new requests.
    async fn finish_running_work(&self, until: Instant) {
        let invoker = &self.running.control.invoker;
        self.events.begin_drain();
        self.event_sources.begin_drain();
        let jobs = async {
            let has_jobs =
                || !invoker.running_jobs().is_empty() || self.event_sources.has_batches();
            while has_jobs() && Instant::now() < until {
                sleep_until(until.min(Instant::now() + JOBS_CHECK_INTERVAL)).await;
            }
        };
        let requests = async {
            self.edge.finish_running_requests(until).await;
            invoker.finish_detached(until).await;
        };
        tokio::join!(
            requests,
            jobs,
            self.running.handle.stop_workers(until, None)
        );
    }
}
