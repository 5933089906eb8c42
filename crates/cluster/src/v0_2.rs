//! What a node of version 0.2 needs to hear from its peers. Delete this module once 0.2 cannot share a cluster with
//! this version.

use protocol::ClusterVersion;

/// The first counter of a gossip session. A 0.2 node splits long messages into parts only for a peer whose counters
/// have the high bit set.
pub(crate) const FIRST_COUNTER: u64 = 1 << 63;

/// A gossip key without a value. A 0.2 node slows its gossip in a large cluster only if all peers have this key.
pub(crate) const THROTTLE_KEY: &str = "throttle";

/// The features of version 0.2. Its nodes reject a record that uses a feature which a peer does not gossip, and its CLI
/// looks for them in `GET /v1/capabilities`.
pub const FEATURES: [&str; 75] = [
    "limits.diskMb",
    "images.stored",
    "delivery.hopsMax",
    "keys.sealedSecret",
    "delivery.retryOn",
    "jobs.start",
    "eventType.separators",
    "provider.headers",
    "schedule.overlap",
    "package.outsideLinks",
    "sandbox.user",
    "limits.threads",
    "alias.latest",
    "delivery.arn",
    "delivery.qualifier",
    "placement",
    "node.drain",
    "backups.schedule",
    "backups.retention",
    "backups.from",
    "targets.alias",
    "domains",
    "certificates",
    "applications",
    "spaces.viewers",
    "requests.streamed",
    "durable",
    "keys.rotation",
    "limits.startTimeoutSeconds",
    "limits.stopTimeoutSeconds",
    "applications.releases",
    "applications.large",
    "health",
    "affinity",
    "worker",
    "instances.oneOff",
    "workflows.summaries",
    "workflows.resume",
    "workflows.destinations",
    "executions.timers",
    "paused",
    "delivery.backoff",
    "oidc",
    "delivery.concurrentPerGroup",
    "sandbox.userNamespace",
    "volumes",
    "needs",
    "alerts",
    "alerts.options",
    "alerts.silences",
    "volumes.complex",
    "provider.templates",
    "healthCommand",
    "instances.exec",
    "limits.shmMb",
    "sandbox.init",
    "provider.ports",
    "sandbox.shortNames",
    "volumes.shared",
    "logOutput",
    "jwt.options",
    "domains.options",
    "trust.triggers",
    "groups.backlog",
    "instances.standby",
    "applications.startCheck",
    "domains.buffer",
    "alerting",
    "provider.allPorts",
    "provider.aliases",
    "provider.portVariable",
    "secrets.paths",
    "volumes.seed",
    "applications.releaseArguments",
    "secrets.mergedGuards",
];

/// The version of a node that gossips only features. Builds before the release of 0.2 lack some of them.
pub(crate) fn version_with(features: &[String]) -> ClusterVersion {
    let is_supported = |name: &&str| features.iter().any(|feature| feature == name);
    if FEATURES.iter().all(is_supported) {
        ClusterVersion::V0_2
    } else {
        ClusterVersion::V0_1
    }
}
