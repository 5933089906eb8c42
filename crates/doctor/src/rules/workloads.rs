//! The rule about workers, databases and servers that are down or do not stay in service. See docs/adr/0091.

use std::time::Duration;

use actors::availability::{CRASH_WINDOW, Cause, CauseKind};
use protocol::api::Severity::{self, Error, Warning};

use super::Problem;
use crate::facts::{NodeView, WorkloadFacts};

/// How long instances may be missing. A crash, a failover or a restart of a node is repaired sooner.
const GRACE: Duration = Duration::from_secs(30);
/// The same during a release, a first attempt to start, or an operation on a volume.
const PLANNED_GRACE: Duration = Duration::from_secs(50);
/// A function that has no instance for this long is an error, even if the outage was planned.
const PLANNED_OUTAGE_MAX: Duration = Duration::from_mins(15);
/// This many crashes within [`CRASH_WINDOW`] are a crash loop.
const LOOP_CRASHES: usize = 3;
/// Crashes within this time count as one, because replicas often fail together.
const CRASH_GAP_MIN: Duration = Duration::from_secs(5);
/// A crash loop is over after this time without a crash, or after twice the time between its crashes if that is longer.
const LOOP_QUIET_MIN: Duration = Duration::from_mins(1);
/// The same as [`CRASH_GAP_MIN`] for lapses. Replicas notice a common cause only at their next health checks.
const LAPSE_GAP_MIN: Duration = Duration::from_secs(12);
/// Older lapses do not count, because restarts of a dependency cause some now and then.
const LAPSE_WINDOW: Duration = Duration::from_mins(5);
/// Limits text that functions control.
const CAUSE_CHARS_MAX: usize = 800;

/// Why a function lacks instances, and what to do about it.
struct Diagnosis {
    cause: String,
    remedy: String,
    /// Whether the shortfall is expected to end by itself.
    is_planned: bool,
}

pub(super) fn find(facts: &WorkloadFacts<'_>) -> Option<Problem> {
    let (severity, state, diagnosis) = outage(facts)
        .or_else(|| crash_loop(facts))
        .or_else(|| lapse_loop(facts))?;
    let (space, id) = facts.name;
    let noun = facts.noun;
    let application = facts.application.as_ref();
    let application = application.map(|name| format!(" of application {name}"));
    let application = application.unwrap_or_default();
    let cause = support::printable::last_line_first(&diagnosis.cause);
    let cause = String::from_iter(cause.chars().take(CAUSE_CHARS_MAX));
    let text = format!("{noun} {id}{application} in space {space} {state}: {cause}");
    // The finding names no node, so that it stays the same one while nodes take turns to start the function.
    let problem = Problem::new(severity, text, diagnosis.remedy).caused_by(blocking_node(facts));
    Some(problem.in_space(space).about(format!("function/{id}")))
}

fn outage(facts: &WorkloadFacts<'_>) -> Option<(Severity, String, Diagnosis)> {
    let reports = || facts.views.iter().map(|view| view.availability);
    let min = reports().map(|report| report.min).max()?;
    // Gossip omits some functions of a node that runs very many, so add up the nodes' own counts too.
    let own_counts = reports().map(|report| report.running_here);
    let running = reports().map(|report| report.running).max()?;
    let running = running.max(own_counts.fold(0, u32::saturating_add));
    if running >= min.max(1) {
        return None;
    }
    let short_for = if min == 0 {
        // Only the nodes that received calls know that an instance is needed.
        reports().map(|report| report.short_for).max()?
    } else {
        let witnesses = facts.views.iter().filter(|view| view.is_witness);
        let times = Vec::from_iter(witnesses.map(|view| view.availability.short_for));
        let is_unanimous = times.len() == facts.witnesses;
        times.into_iter().min().filter(|_| is_unanimous)?
    };
    let diagnosis = diagnose(facts, short_for);
    let is_planned = diagnosis.is_planned || facts.is_in_release;
    if short_for < if is_planned { PLANNED_GRACE } else { GRACE } {
        return None;
    }
    let state = match running {
        0 => "is down".to_owned(),
        _ => format!("has only {running} of {min} instances"),
    };
    // A node that has rebooted has timed only a part of the outage.
    let is_overdue = reports().any(|report| report.short_for >= PLANNED_OUTAGE_MAX);
    let is_drained = blocking_node(facts).is_some_and(|node| facts.drained_nodes.contains(node));
    let is_expected = (is_planned || is_drained) && !is_overdue;
    let is_error = (running == 0 && !is_expected) || (min > 0 && count_loop(facts).is_some());
    Some((if is_error { Error } else { Warning }, state, diagnosis))
}

/// The dead or drained node without which the function cannot run.
fn blocking_node<'a>(facts: &'a WorkloadFacts<'_>) -> Option<&'a str> {
    let lacks_instances = facts
        .views
        .iter()
        .any(|view| !view.availability.short_for.is_zero());
    let mut unavailable = facts.down_nodes.iter().chain(facts.drained_nodes);
    let can_run = facts.views.iter().any(|view| view.availability.can_run);
    let node = match &facts.volume_node {
        Some(node) => {
            // Gossip forgets a dead node after a while, but a live one would report the outage.
            let is_forgotten = !can_run && facts.views.iter().all(|view| view.node != node);
            (is_forgotten || unavailable.any(|other| other == node)).then_some(node)
        }
        None => unavailable
            .next()
            .filter(|first| !can_run && unavailable.all(|other| other == *first)),
    };
    node.filter(|_| lacks_instances).map(String::as_str)
}

fn diagnose(facts: &WorkloadFacts<'_>, short_for: Duration) -> Diagnosis {
    let (space, id) = facts.name;
    let unplanned = |cause: String, remedy: String| Diagnosis {
        cause,
        remedy,
        is_planned: false,
    };
    if let Some(node) = &facts.volume_node
        && facts.drained_nodes.contains(node)
    {
        let cause = format!("node {node}, which has its volume, is drained");
        let remedy = format!(
            "when you have finished maintenance, run `hearth cluster undrain {node}`; or move the volume with `hearth volume move`"
        );
        return unplanned(cause, remedy);
    }
    if let Some(node) = &facts.volume_node
        && facts.down_nodes.contains(node)
    {
        let cause = format!("node {node}, which has its volume, is down or unreachable");
        let remedy = format!(
            "start that node; if its machine is lost, restore the volumes that `hearth volume list --space {space}` shows on it"
        );
        return unplanned(cause, remedy);
    }
    let crash = last_crash(facts).filter(|(age, _)| *age <= short_for + GRACE);
    let causes = facts.views.iter().filter_map(|view| {
        let cause = view.availability.cause.as_ref()?;
        Some((view.node, cause))
    });
    let known = causes.min_by_key(|(node, cause)| (cause.kind, *node));
    // After a crash, the crash says more than the start that follows it.
    let known = known.filter(|(_, cause)| cause.kind != CauseKind::Starting || crash.is_none());
    if let Some((node, cause)) = known {
        return describe(facts, node, cause);
    }
    if let Some((_, view)) = crash {
        return describe_crash(facts, view);
    }
    if facts.views.iter().any(|view| view.availability.can_run) {
        let cause = "no node has started the missing instances".to_owned();
        let remedy = format!("run `hearth function scaling {id} --space {space}` to see why");
        return unplanned(cause, remedy);
    }
    let cause = match (&facts.volume_node, facts.down_nodes) {
        (Some(node), _) => {
            format!(
                "node {node}, which has its volume, is down, is drained or cannot run containers"
            )
        }
        (None, []) => "no node can run it".to_owned(),
        (None, down) => format!("no remaining node can run it without {}", down.join(", ")),
    };
    let remedy = "run `hearth cluster` as an admin: a node must be running, not be drained, support the function's type and \
                  have the labels of its `placement`";
    unplanned(cause, remedy.to_owned())
}

fn describe(facts: &WorkloadFacts<'_>, node: &str, cause: &Cause) -> Diagnosis {
    let detail = &cause.detail;
    let (text, remedy) = match cause.kind {
        CauseKind::Held => (
            format!("it is stopped on node {node}, because {detail}"),
            "wait until that has finished".to_owned(),
        ),
        CauseKind::Starting => (
            format!("it is still starting on node {node}"),
            read_logs(facts),
        ),
        CauseKind::Unhealthy => (
            format!("it fails its health check on node {node}: {detail}"),
            read_logs(facts),
        ),
        CauseKind::NoCapacity => (
            format!("node {node} has no free memory for an instance of {detail}, or is at its instance limit"),
            "lower limits.memoryMb or scaling.min of this or other functions, add a node, or raise executor.memory_max or \
             executor.instances_max"
                .to_owned(),
        ),
        CauseKind::StartFailed | CauseKind::Other => {
            (format!("on node {node}, {detail}"), read_logs(facts))
        }
    };
    Diagnosis {
        cause: text,
        remedy,
        is_planned: matches!(cause.kind, CauseKind::Held | CauseKind::Starting),
    }
}

fn crash_loop(facts: &WorkloadFacts<'_>) -> Option<(Severity, String, Diagnosis)> {
    let count = count_loop(facts)?;
    let (_, view) = last_crash(facts)?;
    let minutes = CRASH_WINDOW.as_secs() / 60;
    let state = format!("keeps crashing ({count} times in {minutes} minutes)");
    // Without `scaling.min`, the next call starts a new instance anyway, and the crashes may concern only a few calls.
    let must_run = facts.views.iter().any(|view| view.availability.min > 0);
    let severity = if must_run { Error } else { Warning };
    Some((severity, state, describe_crash(facts, view)))
}

/// Finds instances that keep becoming unhealthy or exiting with code 0, but return before that counts as an outage.
fn lapse_loop(facts: &WorkloadFacts<'_>) -> Option<(Severity, String, Diagnosis)> {
    let ages = facts
        .views
        .iter()
        .flat_map(|view| view.availability.lapses.iter().copied());
    let count = count_repeats(
        ages.filter(|age| *age < LAPSE_WINDOW).collect(),
        LAPSE_GAP_MIN,
    )?;
    let last = facts
        .views
        .iter()
        .filter_map(|view| Some((view.availability.lapses.last()?, view)));
    let (_, view) = last.min_by_key(|(age, _)| **age)?;
    let minutes = LAPSE_WINDOW.as_secs() / 60;
    let state = format!("does not stay in service ({count} times in {minutes} minutes)");
    let diagnosis = Diagnosis {
        cause: format!("on node {}, {}", view.node, view.availability.lapse_cause),
        remedy: read_logs(facts),
        is_planned: false,
    };
    Some((Warning, state, diagnosis))
}

/// Counts the crashes of a crash loop; `None` if there is none, or it is over.
fn count_loop(facts: &WorkloadFacts<'_>) -> Option<usize> {
    let all = facts.views.iter();
    let ages = all.flat_map(|view| view.availability.crashes.iter().copied());
    count_repeats(ages.collect(), CRASH_GAP_MIN)
}

/// Counts events that are at least `gap_min` apart; `None` if they are too few, or have stopped.
fn count_repeats(mut ages: Vec<Duration>, gap_min: Duration) -> Option<usize> {
    ages.sort();
    ages.dedup_by(|older, newer| *older - *newer < gap_min);
    let last = ages.get(..LOOP_CRASHES)?;
    let gap = last.windows(2).map(|pair| pair[1] - pair[0]).max()?;
    (last[0] < LOOP_QUIET_MIN.max(gap.saturating_mul(2))).then_some(ages.len())
}

/// Returns the age of the last crash, and the node that saw it.
fn last_crash<'a>(facts: &'a WorkloadFacts<'_>) -> Option<(Duration, &'a NodeView<'a>)> {
    let all = facts.views.iter();
    let last = all.filter_map(|view| Some((*view.availability.crashes.last()?, view)));
    last.min_by_key(|(age, _)| *age)
}

fn describe_crash(facts: &WorkloadFacts<'_>, view: &NodeView<'_>) -> Diagnosis {
    Diagnosis {
        cause: format!("on node {}, {}", view.node, view.availability.crash_cause),
        remedy: read_logs(facts),
        is_planned: false,
    }
}

fn read_logs(facts: &WorkloadFacts<'_>) -> String {
    let (space, id) = facts.name;
    let logs = format!("run `hearth logs {id} --space {space}`, and fix the cause");
    match &facts.application {
        Some(name) => {
            format!("{logs}; to undo a release, run `hearth rollback {name} --space {space}`")
        }
        None => logs,
    }
}

#[cfg(test)]
mod tests;
