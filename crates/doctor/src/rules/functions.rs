//! The rules about functions.

use protocol::api::Severity::Warning;

use super::machine::missing_isolation;
use super::{Outcome, Problem, format_time};
use crate::facts::Facts;

/// The maximum number of functions to report.
pub(super) const LISTED_MAX: usize = 20;

pub(super) fn paused(facts: &Facts<'_>) -> Outcome {
    let listed = facts.paused_functions.iter().take(LISTED_MAX);
    let problems = listed.map(|paused| {
        let space = &paused.space;
        let id = &paused.function_id;
        let queued = paused.queued;
        let since = format_time(paused.paused_at_ms);
        let grouped = facts.groups.iter().find(|backlog| backlog.space == *space && backlog.function_id == *id);
        let grouped = grouped.map(|backlog| format!(" and {} in its groups", backlog.waiting)).unwrap_or_default();
        let text = format!("function {id} in space {space} has been paused since {since}, with {queued} waiting in the node's queue{grouped}");
        let remedy = format!("run `hearth function resume {id} --space {space}`");
        let problem = Problem::new(Warning, text, remedy).here(facts);
        problem.in_space(space).about(format!("function/{id}"))
    });
    Some(problems.collect())
}

pub(super) fn user_namespaces(facts: &Facts<'_>) -> Outcome {
    if let Err(why) = facts.user_namespaces.as_ref()? {
        let text = format!(
            "containers have no user namespace, so root in a container is root on the machine: {why}"
        );
        let remedy = "allow user namespaces, then restart the node. Check `sysctl user.max_user_namespaces` and the \
         service's RestrictNamespaces=, and do not run the node in a chroot or an unprivileged container";
        let is_required = facts.settings.containers.require_user_namespaces;
        let setting = is_required.then_some("containers.require_user_namespaces");
        return Some(vec![missing_isolation(facts, &text, remedy, setting)]);
    }
    let listed = facts.ineffective_capabilities.iter().take(LISTED_MAX);
    let problems = listed.map(|((space, id), name)| {
        let text = format!("function {id} in space {space} has the capability {name}, which has no effect outside its user namespace");
        let remedy = "remove it from sandbox.capabilities, or set sandbox.userNamespace = false";
        let problem = Problem::new(Warning, text, remedy);
        problem.in_space(space).about(format!("function/{id}"))
    });
    Some(problems.collect())
}
