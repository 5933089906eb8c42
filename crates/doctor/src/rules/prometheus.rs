//! Keeps the rules for Prometheus and the built-in checks together, so that users without Prometheus miss no alert.

use std::collections::BTreeSet;

use self::Counterpart::{Checks, Reason};
use super::CHECKS;

const RULES_FILE: &str = include_str!("../../../../deploy/prometheus/rules.yml");

enum Counterpart {
    /// The checks that report the same problem.
    Checks(&'static [&'static str]),
    /// Why no check of this crate does.
    Reason(&'static str),
}

#[rustfmt::skip]
const COUNTERPARTS: &[(&str, Counterpart)] = &[
    ("HearthNodeDown", Checks(&["nodes"])),
    ("HearthStoreUnreachable", Checks(&["etcd_members"])),
    ("HearthRecordDamaged", Checks(&["records"])),
    ("HearthEngineDown", Checks(&["containers"])),
    ("HearthFunctionFailing", Checks(&["calls", "background_work"])),
    ("HearthInstancesLost", Checks(&["workloads"])),
    ("HearthQueueBehind", Checks(&["background_work", "groups", "paused_functions"])),
    ("HearthQueueStorageFilling", Checks(&["queue"])),
    ("HearthEventsRefused", Checks(&["queue"])),
    ("HearthNodeCannotDeliver", Checks(&["queue"])),
    ("HearthSubscriberOverflows", Checks(&["background_work"])),
    ("HearthDeadLetters", Checks(&["background_work", "schedules"])),
    ("HearthWorkflowsFailed", Checks(&["background_work", "schedules"])),
    ("HearthQueueDrift", Checks(&["maintenance"])),
    ("HearthQueueNotAudited", Checks(&["maintenance"])),
    ("HearthScheduleMissed", Checks(&["schedules"])),
    ("HearthWrongClusterSecret", Reason("anyone can send such a datagram, and `nodes` reports a member that cannot gossip")),
    ("HearthActorRestarted", Reason("the restart is the repair, and other checks report any lasting effect")),
    ("HearthCertificateExpires", Checks(&["certificates", "domain_certificates"])),
    ("HearthCheckFails", Reason("it forwards the findings of all checks")),
    ("HearthVolumeAtRisk", Reason("it forwards the findings of the checks in the crate `volumes`")),
    ("HearthCheckWarns", Reason("it forwards the findings of all checks")),
];

#[test]
fn every_rule_has_a_built_in_check_or_a_reason() {
    let rules = RULES_FILE
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let listed = COUNTERPARTS.iter().map(|(rule, _)| *rule);
    assert_eq!(BTreeSet::from_iter(rules), BTreeSet::from_iter(listed));
    for (rule, counterpart) in COUNTERPARTS {
        let is_valid = match counterpart {
            Checks(checks) => {
                !checks.is_empty() && checks.iter().all(|check| CHECKS.contains(check))
            }
            Reason(reason) => !reason.is_empty(),
        };
        assert!(is_valid, "{rule}");
    }
}
