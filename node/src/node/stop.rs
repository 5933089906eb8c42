//! Drains and stops a node in order. See docs/adr/0096.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::NodeHandle;

/// Time reserved at the end of a drain for stopping instances. Event delivery stops this long before the deadline.
const EVENTS_MARGIN: Duration = Duration::from_secs(5);
/// How long to wait for peers to start replacements for this node's instances.
pub(super) const HANDOFF_MAX: Duration = Duration::from_secs(10);
/// How long a node without a peer waits for its last requests. Nobody serves new clients during this time.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the inner listener waits for the requests of instances that keep running.
const INNER_TIMEOUT: Duration = Duration::from_secs(1);
const JOBS_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl NodeHandle {
    /// Drains and stops the node. Work that is unfinished after `node.drain_timeout` is cancelled.
    ///
    /// 1. Gossip `leaving`, and wait for peers to start replacements for this node's instances. Without a peer, keep
    ///    serving until the work that is running now has finished.
    /// 2. Report not ready and gossip `draining`. Other nodes take over schedules and SQS polling.
    /// 3. After `node.drain_delay`, which lets load balancers notice, stop accepting connections.
    /// 4. Finish running calls, stop the workers without a port, and deliver events that are queued only in memory.
    /// 5. Stop the other instances and the actors, close the inner listener, and leave the cluster.
    pub async fn stop(mut self) {
        self.sockets.clear();
        let began = Instant::now();
        let timeout = self.settings.node.drain_timeout();
        let delay = self.settings.node.drain_delay;
        let deadline = began + timeout;
        let events_until = deadline - EVENTS_MARGIN.min(timeout / 4);
        let volumes_timeout = self.volumes_stop_timeout().unwrap_or_default();
        let is_alone = self.is_fit_to_serve && self.live_peers() == 0;
        tracing::info!(node = %self.settings.node.name, "draining");
        if is_alone {
            let until = began + (events_until - began).saturating_sub(delay);
            self.finish_running_work(until).await;
        } else {
            let until = began + HANDOFF_MAX.min(timeout / 3);
            self.running.handoff.run(until).await;
            self.events.begin_drain();
        }

        let actors = &self.running.handle;
        let invoker = &self.running.control.invoker;
        actors.begin_drain();
        // From now on the other nodes fire the schedules and poll the event sources.
        self.event_sources.begin_drain();
        tokio::join!(
            self.scheduler.stop(deadline),
            sleep_until(deadline.min(Instant::now() + delay)),
        );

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
                actors.stop_workers(events_until),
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

        actors.stop_instances_in_order(deadline).await;
        let deadline = deadline + volumes_timeout;
        actors.stop(deadline).await;
        // The inner listener closes last, because stopping instances use it to reach private names and the node.
        self.edge.end(Instant::now() + INNER_TIMEOUT).await;
        self.membership.shutdown().await;
        self.stop.cancel();
        self.tracker.close();
        let _ = tokio::time::timeout_at(deadline, self.tracker.wait()).await;
        self.running.control.output.disk().close().await;
        tracing::info!(node = %self.settings.node.name, "stopped");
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
        tokio::join!(requests, jobs, self.running.handle.stop_workers(until));
    }
}
