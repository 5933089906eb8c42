//! Decides when a pool must drain its instances for a replacement, and when the replacement may start. All functions are pure.
//!
//! Most workloads overlap and never wait. An exclusive worker waits until no node has a replica (docs/adr/0075). A workload
//! with volumes waits until its previous instance is gone (docs/adr/0085). The runtime's lock on the disk is what excludes a
//! second writer; waiting here only keeps starts from blocking on that lock.

use std::time::Duration;

use catalog::registry::Role;
use protocol::{Function, RoutedWorkload, Workload};

use crate::instances::stop_reason::StopReason;

/// How long an instance still accepts calls after a release switches, from nodes that see the switch late and from older requests.
const SWITCH_GRACE: Duration = Duration::from_secs(2);

/// The facts about a pool and its node that a rollout depends on.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PoolView {
    /// Each call gets its own instance. The invoker then holds the volumes itself.
    pub(super) is_single_use: bool,
    pub(super) has_open_instance: bool,
    /// The instance has failed its health check for too long.
    pub(super) is_hung: bool,
    /// A release is starting another version that must run alone.
    pub(super) is_displaced: bool,
    /// A recent start found a replica on a peer.
    pub(super) is_withdrawn: bool,
    /// A replica of any version may be starting, running or stopping on some node.
    pub(super) may_have_replica: bool,
    /// The registry assigns the volumes to another record, or the function was deleted.
    pub(super) has_lost_volumes: bool,
    /// An instance of any version is starting, running or stopping on the volumes.
    pub(super) are_volumes_in_use: bool,
    /// Why a command, a move or a restore holds the volumes.
    pub(super) hold_reason: Option<&'static str>,
    pub(super) is_node_leaving: bool,
    pub(super) is_node_drained: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Decision {
    /// Why all instances of the pool must drain, if they must.
    pub(super) drain: Option<StopReason>,
    pub(super) start: StartRule,
}

/// Whether a pool may start instances.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StartRule {
    Allowed,
    /// The pool already has its only instance, or must stay stopped.
    Forbidden,
    /// Try again as soon as an instance on this node has stopped.
    WaitForVolumes,
    /// Try again in a later sweep, since the replica may be on a peer.
    WaitForReplica,
}

pub(super) fn decide(workload: Workload, view: &PoolView) -> Decision {
    let needs_volumes = workload.is_pinned() && !view.is_single_use;
    let is_worker = !workload.takes_calls();
    let is_exclusive = workload.is_exclusive_worker();
    let volumes_denied = if view.has_lost_volumes {
        Some(StopReason::VolumesReassigned)
    } else if view.is_node_drained {
        Some(StopReason::NodeDrained)
    } else {
        view.hold_reason.map(StopReason::VolumesHeld)
    };

    let drain = if is_worker && view.is_displaced {
        Some(StopReason::NextVersionRunsAlone)
    } else if is_exclusive && !workload.is_pinned() && view.is_node_leaving {
        Some(StopReason::WorkerMoves)
    } else if needs_volumes {
        volumes_denied.or_else(|| view.is_hung.then_some(StopReason::Unhealthy))
    } else {
        (is_exclusive && view.is_hung).then_some(StopReason::Unhealthy)
    };
    let start = if needs_volumes && (view.has_open_instance || volumes_denied.is_some()) {
        StartRule::Forbidden
    } else if needs_volumes && view.are_volumes_in_use {
        StartRule::WaitForVolumes
    } else if (is_worker && (view.is_displaced || view.is_withdrawn))
        || (is_exclusive && view.may_have_replica)
    {
        StartRule::WaitForReplica
    } else {
        StartRule::Allowed
    };
    Decision { drain, start }
}

/// How long instances keep accepting calls after their release is superseded. They do not count for `scaling.max` meanwhile.
///
/// A durable function gets no such time. Its old workflows keep calling the old release, and can wait in the queue for an instance.
pub(super) fn retirement_delay(function: &Function) -> Duration {
    if Workload::of(function).takes_calls() && !function.is_durable() {
        SWITCH_GRACE
    } else {
        Duration::ZERO
    }
}

/// Whether instances with an old secret value run until their replacements are ready.
pub(super) fn keeps_old_secret(workload: RoutedWorkload, role: Role) -> bool {
    workload.rotates_secrets_gradually() && role != Role::Superseded
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::StartRule::{Allowed, Forbidden, WaitForReplica, WaitForVolumes};
    use super::*;
    use crate::fixtures::function;

    /// The columns of the tables: function, server, worker, exclusive worker, server with a volume, database.
    fn records() -> [Function; 6] {
        let volumes = json!({"data": {"path": "/data", "sizeMb": 64}});
        [
            json!({}),
            json!({"health": "/"}),
            json!({"worker": true}),
            json!({"worker": true, "scaling": {"max": 1}}),
            json!({"volumes": volumes}),
            json!({"worker": true, "volumes": volumes}),
        ]
        .map(|fields| function("f", &fields))
    }

    fn workloads() -> [Workload; 6] {
        records().map(|record| Workload::of(&record))
    }

    fn decisions(facts: &str) -> [Decision; 6] {
        let view = PoolView {
            is_single_use: facts.contains("single-use"),
            has_open_instance: facts.contains("open"),
            is_hung: facts.contains("hung"),
            is_displaced: facts.contains("displaced"),
            is_withdrawn: facts.contains("withdrawn"),
            may_have_replica: facts.contains("replica"),
            has_lost_volumes: facts.contains("lost"),
            are_volumes_in_use: facts.contains("in-use"),
            is_node_leaving: facts.contains("leaving"),
            is_node_drained: facts.contains("drained"),
            hold_reason: facts.contains("held").then_some("held"),
        };
        workloads().map(|workload| decide(workload, &view))
    }

    #[test]
    fn workload_determines_why_a_pool_drains() {
        const NO: Option<StopReason> = None;
        let alone = Some(StopReason::NextVersionRunsAlone);
        let moves = Some(StopReason::WorkerMoves);
        let hung = Some(StopReason::Unhealthy);
        let held = Some(StopReason::VolumesHeld("held"));
        let drained = Some(StopReason::NodeDrained);
        let lost = Some(StopReason::VolumesReassigned);
        for (facts, expected) in [
            ("open in-use replica withdrawn", [NO; 6]),
            ("displaced", [NO, NO, alone, alone, NO, alone]),
            ("leaving", [NO, NO, NO, moves, NO, NO]),
            ("hung", [NO, NO, NO, hung, hung, hung]),
            ("held hung", [NO, NO, NO, hung, held, held]),
            ("drained held", [NO, NO, NO, NO, drained, drained]),
            ("lost drained", [NO, NO, NO, NO, lost, lost]),
            ("single-use lost held", [NO; 6]),
        ] {
            let reasons = decisions(facts).map(|decision| decision.drain);
            assert_eq!(reasons, expected, "{facts}");
        }
    }

    #[test]
    fn workload_determines_when_a_pool_may_start() {
        const GO: StartRule = Allowed;
        const NO: StartRule = Forbidden;
        const DISK: StartRule = WaitForVolumes;
        const WAIT: StartRule = WaitForReplica;
        for (facts, expected) in [
            ("leaving hung", [GO; 6]),
            ("displaced", [GO, GO, WAIT, WAIT, GO, WAIT]),
            ("withdrawn", [GO, GO, WAIT, WAIT, GO, WAIT]),
            ("replica", [GO, GO, GO, WAIT, GO, WAIT]),
            ("in-use replica", [GO, GO, GO, WAIT, DISK, DISK]),
            ("open in-use", [GO, GO, GO, GO, NO, NO]),
            ("lost", [GO, GO, GO, GO, NO, NO]),
            ("drained", [GO, GO, GO, GO, NO, NO]),
            ("held", [GO, GO, GO, GO, NO, NO]),
            ("single-use held in-use", [GO; 6]),
        ] {
            let rules = decisions(facts).map(|decision| decision.start);
            assert_eq!(rules, expected, "{facts}");
        }
    }

    #[test]
    fn only_instances_that_take_calls_retire_late() {
        let seconds = records().map(|record| retirement_delay(&record).as_secs());
        assert_eq!(seconds, [2, 2, 0, 0, 2, 0]);
    }

    #[test]
    fn only_overlapping_programs_in_service_keep_an_old_secret() {
        let keeps = |role| {
            records().map(|record| keeps_old_secret(RoutedWorkload::of(&record, false), role))
        };
        assert_eq!(keeps(Role::Live), [false, true, true, false, false, false]);
        assert_eq!(keeps(Role::Superseded), [false; 6]);
    }
}
