//! The fields that a member may change on a privileged function. All others, including any that are added later, are for admins.

use protocol::Function;

use crate::diff::changed_fields;

/// These fields decide when a function is called and how many resources it gets. A field does not belong here if it affects the
/// code or files of an instance, the machines that it runs on (`placement`), or whether it accepts calls at all (`worker`).
const MEMBER_FIELDS: &[&str] = &[
    "affinity",
    "alerting.enabled",
    "alerting.failedPercent",
    "alerting.failuresMin",
    "delivery.attempts",
    "delivery.backoff",
    "delivery.concurrentPerGroup",
    "delivery.hopsMax",
    "delivery.idempotent",
    "delivery.maxAgeSeconds",
    "delivery.onFailure",
    "delivery.onSuccess",
    "delivery.retryInWorkflows",
    "delivery.retryOn",
    "durable.executionTimeoutSeconds",
    "durable.retentionDays",
    "eventFormat",
    "health",
    "healthHost",
    "limits.bodyBytes",
    "limits.concurrency",
    "limits.concurrent",
    "limits.cpus",
    "limits.diskMb",
    "limits.memoryMb",
    "limits.rate",
    "limits.shmMb",
    "limits.startTimeoutSeconds",
    "limits.stopTimeoutSeconds",
    "limits.threads",
    "limits.timeoutMs",
    "needs",
    "scaling.freeze",
    "scaling.idleSeconds",
    "scaling.max",
    "scaling.min",
    "scaling.sleep",
];

/// Returns the path of the first field that differs from the previous record and that only admins may change.
pub(super) fn changed_admin_field(function: &Function, previous: &Function) -> Option<String> {
    changed_fields(&comparable(previous), &comparable(function))
        .into_iter()
        .find(|field| !MEMBER_FIELDS.contains(&field.as_str()))
}

/// Spells out defaults, and clears the fields that the node sets. Also clears metadata and volume sizes, which members may change
/// but which have no fixed path.
fn comparable(function: &Function) -> Function {
    let mut record = function.clone().without_pause();
    record.version = None;
    record.metadata = None;
    for volume in record.volumes.values_mut() {
        volume.size_mb = 0;
    }
    record.alerting.get_or_insert_default();
    record.delivery.get_or_insert_default();
    record.durable.get_or_insert_default();
    record.limits.get_or_insert_default();
    record.scaling.get_or_insert_default();
    let effective = function.sandbox();
    let sandbox = record.sandbox.get_or_insert_default();
    sandbox.capabilities = Some(effective.capabilities);
    sandbox.network = Some(effective.network);
    sandbox.read_only_root = Some(effective.read_only_root);
    record
}
