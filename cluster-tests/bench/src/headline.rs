//! The rows that a run measures by default, with their titles and targets. No other row has a target, and a row without
//! one is there for readers and to catch regressions.

use super::report::Target::{self, AtLeast, AtMost};

/// A row of the default run.
#[derive(Debug)]
pub(super) struct Headline {
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) reference: Reference,
    target: Option<Target>,
    /// Replaces `target` for the binary of `make pgo`.
    pgo_target: Option<Target>,
}

/// What a row compares Hearth with.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reference {
    None,
    /// Another program. The chart shows these rows.
    Peer(&'static str),
    /// Hearth in another configuration.
    Own(&'static str),
}

const TRAEFIK: Reference = Reference::Peer("Traefik");
const NGINX: Reference = Reference::Peer("nginx");
const HAPROXY: Reference = Reference::Peer("HAProxy");
const BULLMQ: Reference = Reference::Peer("BullMQ");
const RESTATE: Reference = Reference::Peer("Restate");
const NO_GROUPS: Reference = Reference::Own("no groups");

/// In the order of the table and the chart.
#[rustfmt::skip]
pub(super) static HEADLINES: [Headline; 60] = [
    row("main_traefik_c64_rps", "Main job: throughput", TRAEFIK).target(AtLeast(1.5)),
    row("main_traefik_paced_p50", "Main job: p50 at half load", TRAEFIK),
    row("main_traefik_paced_p99", "Main job: p99 at half load", TRAEFIK),
    row("main_nginx_c64_rps", "Main job: throughput", NGINX).target(AtLeast(0.95)).pgo_target(AtLeast(1.2)),
    row("main_nginx_c64_cpu_us", "Main job: CPU time per call", NGINX),
    row("main_nginx_paced_p50", "Main job: p50 at half load", NGINX),
    row("main_nginx_paced_p99", "Main job: p99 at half load", NGINX),
    row("main_nginx_burst_rps", "Main job: bursts of 720 calls", NGINX).target(AtLeast(1.0)),
    row("main_domain_c64_rps", "Main job through a domain", NGINX).target(AtLeast(0.9)),
    row("main_url_c64_rps", "Main job through /function/NAME", NGINX).target(AtLeast(0.9)),
    row("warm_c1_added", "Local call: added latency", NGINX),
    row("warm_paced_p99", "Local call: p99 at a steady rate", NGINX),
    row("forward_c1_added", "Forwarded call: added latency", NGINX),
    row("forward_c64_rps", "Forwarded call: throughput", NGINX).target(AtLeast(0.9)),
    row("warm_100k_c64_cpu_us", "Call with 100 kB of JSON: CPU time", NGINX).target(AtMost(2.5)),
    row("http_event_100k_c64_rps", "HTTP event of 100 kB: throughput", NGINX).target(AtLeast(0.4)),
    row("tls_round_trips", "TLS handshake with X25519", NGINX).target(AtMost(1.0)),
    row("domain_https_c64_rps", "Website over HTTP/2: throughput", NGINX).target(AtLeast(1.0)),
    row("domain_100k_c64_rps", "Web page of 100 kB: throughput", NGINX).target(AtLeast(0.8)),
    row("pgbench_c8_tps", "PostgreSQL on another node: throughput", HAPROXY).target(AtLeast(0.9)),
    row("proxy_cpu_us", "hearth proxy: CPU time", NGINX).target(AtMost(4.0)),
    row("logs_tail_kb", "hearth logs --tail 10: download", Reference::Own("the API")).target(AtMost(3.0)),
    row("cold_start_python", "Cold start of the Python template", Reference::Own("without bytecode")).target(AtMost(0.35)),
    row("cold_start_second_node", "Its first start on a second node", Reference::Own("first node")).target(AtMost(1.2)),
    row("cold_start_native", "Cold start of a tiny program", Reference::Peer("crun")),
    row("zip_cold_call", "Cold start of a Python zip archive", Reference::Own("an image")).target(AtMost(1.2)),
    row("frozen_call_added", "Frozen instance: added latency", Reference::None).target(AtMost(1.0)),
    row("idle_private_mib", "Private memory of an idle node", Reference::None).target(AtMost(20.0)),
    row("instance_private_mib", "Private memory added to each container", Reference::None).target(AtMost(1.0)),
    row("peer_kill_first_success_ms", "Killed node: time until calls succeed", Reference::None),
    row("peer_kill_retry_ms", "Killed node: time until detected", Reference::None).target(AtMost(1500.0)),
    row("takeover_etcd_first_s", "Killed node: time until deliveries resume", Reference::None).target(AtMost(10.0)),
    row("peer_stop_first_success_ms", "Silent node: time until new calls succeed", Reference::None),
    row("peer_stop_longest_call_ms", "Silent node: longest wait of a call", Reference::None),
    row("capacity_4_nodes_rps", "Four nodes: throughput", Reference::Own("one node")).target(AtLeast(3.5)),
    row("capacity_haproxy_p99", "Four saturated nodes: p99", HAPROXY).target(AtMost(1.1)),
    row("capacity_slow_node_p99", "Four nodes, one of them slow: p99", HAPROXY).target(AtMost(1.0)),
    row("overload_2x_useful", "Twice the capacity: useful responses", Reference::None).target(AtLeast(0.9)),
    row("overload_10x_useful", "Ten times the capacity: useful responses", Reference::None).target(AtLeast(0.8)),
    row("overload_recovery_s", "Retry storm: time until clients succeed", Reference::None).target(AtMost(5.0)),
    row("overload_neighbour_failed", "Failed calls beside a hanging function", Reference::None).target(AtMost(0.0)),
    row("jobs_etcd_rps", "Empty jobs, etcd: throughput", BULLMQ).target(AtLeast(0.9)),
    row("jobs_etcd_200ms_rps", "Jobs of 200 ms, etcd: throughput", BULLMQ).target(AtLeast(0.95)),
    row("jobs_etcd_result_ms", "Empty job, etcd: from enqueue to result", BULLMQ).target(AtMost(2.0)),
    row("batch_600_slots_s", "3,000 jobs of 1 s on 600 slots", Reference::Own("ideal")).target(AtMost(1.3)),
    row("jobs_etcd_groups_rps", "Jobs in 1,000 groups, etcd", NO_GROUPS),
    row("jobs_embedded_groups_rps", "Jobs in 1,000 groups, embedded", NO_GROUPS),
    row("group_backlog_etcd_rps", "One group with 50,000 waiting jobs, etcd", Reference::None),
    row("steps_embedded_rps", "Workflow steps, embedded: throughput", RESTATE).target(AtLeast(1.0)),
    row("steps_etcd_rps", "Workflow steps, etcd: throughput", RESTATE).target(AtLeast(0.8)),
    row("steps_etcd_cpu_us", "Workflow steps, etcd: server CPU time", RESTATE),
    row("waiting_timer_late_ms", "Latest timer among 100,000 workflows", Reference::None).target(AtMost(1000.0)),
    row("unchanged_backup_cpu_ms", "Backup of an unchanged volume: CPU time", Reference::Peer("restic")).target(AtMost(5.0)),
    row("stdio_process_cpu_ms", "stdio call of a process: added CPU time", Reference::None),
    row("stdio_native_cpu_ms", "stdio call of a container: added CPU time", Reference::None),
    row("idle_etcd_reads", "Idle node: reads of etcd each second", Reference::None).target(AtMost(3.0)),
    row("sleep_sites_kept", "FastAPI sites that stay warm in 3 GiB", Reference::Own("without sleep")).target(AtLeast(6.6)),
    row("sleep_warm_share", "40 sleeping sites: warm calls", Reference::None).target(AtLeast(0.95)),
    row("sleep_wake_ms", "First call to a sleeping site", Reference::Own("cold start")).target(AtMost(0.02)),
    row("dev_change_noticed_ms", "hearth dev notices an edit, 3,000 files", Reference::None).target(AtMost(300.0)),
];

const fn row(name: &'static str, title: &'static str, reference: Reference) -> Headline {
    Headline {
        name,
        title,
        reference,
        target: None,
        pgo_target: None,
    }
}

impl Reference {
    pub(super) fn label(self) -> Option<&'static str> {
        match self {
            Self::None => None,
            Self::Peer(label) | Self::Own(label) => Some(label),
        }
    }
}

impl Headline {
    pub(super) fn find(name: &str) -> Option<&'static Self> {
        HEADLINES.iter().find(|headline| headline.name == name)
    }

    /// The target for the measured build.
    pub(super) fn target_for(&self, is_pgo: bool) -> Option<Target> {
        self.pgo_target.filter(|_| is_pgo).or(self.target)
    }

    const fn target(mut self, target: Target) -> Self {
        self.target = Some(target);
        self
    }

    const fn pgo_target(mut self, target: Target) -> Self {
        self.pgo_target = Some(target);
        self
    }
}
