//! Warns about risky settings at startup, and periodically reports queue health and CPU load.

use std::sync::Arc;
use std::time::Duration;

use actors::view::NodeView;
use cluster::Membership;
use config::Settings;
use queue::Queue;
use store::Store;

/// How often the queue is asked whether it can deliver.
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the CPU gauges are updated.
const PROCESSORS_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Publishes whether the queue can deliver to gossip and metrics, until dropped. The router reads the published value,
/// so it never waits for a queue lock.
pub(super) async fn report_delivery_problems(queue: Arc<dyn Queue>, membership: Arc<Membership>) {
    let stalled = metrics::gauge!("hearth_queue_stalled");
    loop {
        let problem = queue.problem();
        stalled.set(f64::from(u8::from(problem.is_some())));
        membership.set_delivery_problem(problem.as_deref());
        tokio::time::sleep(QUEUE_CHECK_INTERVAL).await;
    }
}

/// Exports the CPU count and load that the node gossips as metrics, until dropped.
pub(super) async fn report_processors(view: NodeView) {
    let total = metrics::gauge!("hearth_processors");
    let pressure = metrics::gauge!("hearth_processor_pressure");
    loop {
        if let Some(processors) = view.processors() {
            total.set(processors.total);
            pressure.set(f64::from(processors.pressure_percent) / 100.0);
        }
        tokio::time::sleep(PROCESSORS_REPORT_INTERVAL).await;
    }
}

pub(super) async fn warn_about_etcd_ports(store: Arc<dyn Store>) {
    let Some(members) = store.etcd() else { return };
    for endpoint in Box::pin(store::etcd::endpoints_with_peer_port(members)).await {
        tracing::warn!(
            endpoint,
            "this endpoint has etcd's peer port, which is for traffic between etcd members: set --etcd (store.etcd.endpoints) to \
             etcd's client URL, usually on port 2379"
        );
    }
}

pub(super) fn warn_about_settings(settings: &Settings) {
    let unused = Settings::unused_variables();
    if !unused.is_empty() {
        tracing::warn!(
            variables = unused.join(", "),
            "ignoring environment variables that are not settings; Kubernetes sets such variables for each service, unless \
             enableServiceLinks is false"
        );
    }
    let unencrypted = settings.unencrypted_listeners();
    if !unencrypted.is_empty() {
        tracing::warn!(
            listeners = unencrypted.join(", "),
            "these listeners are reachable from other hosts without TLS, so requests and tokens can be read in transit: \
             set tls.cert_file and tls.key_file, unless a proxy with TLS is in front"
        );
    }
    if settings.exposes_sign_up() {
        tracing::warn!(
            listener = %settings.listen.functions,
            "sign-up is open: anyone who reaches this listener can create an account and run containers; set auth.sign_up to \
             \"admin\", unless that is intended"
        );
    }
}
