//! Decides in which order the instances of a space stop with their node, so that none loses a private name that it uses.

use protocol::{Function, InstanceKey, Workload};

/// When the instances of a function stop, relative to others in its space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StopStage {
    /// A worker without a private name. Nothing can connect to it, so it can stop while the node still serves requests.
    Worker,
    /// A function, or a server without a private name.
    Callee,
    /// A worker or a server with a private name.
    Service,
    /// A worker with a private name and volumes. Other services may use it without declaring it in `needs`.
    Database,
}

impl StopStage {
    pub(super) fn of(function: &Function) -> Self {
        let workload = Workload::of(function);
        match (function.has_private_name(), workload.takes_calls()) {
            (true, false) if workload.is_pinned() => Self::Database,
            (true, _) => Self::Service,
            (false, true) => Self::Callee,
            (false, false) => Self::Worker,
        }
    }
}

/// Selects the next ones to stop among the running services and databases of one space.
pub(super) fn next_to_stop(running: &[(InstanceKey, &Function)]) -> Vec<InstanceKey> {
    // Stages only order the functions that no other one needs. In a cycle of `needs`, they order all.
    let rank = |function: &Function| {
        let id = &function.function_id;
        let is_needed = running.iter().any(|(_, user)| user.needs.contains(id));
        (is_needed, StopStage::of(function))
    };
    let first = running.iter().map(|(_, function)| rank(function)).min();
    let next = running
        .iter()
        .filter(|(_, function)| Some(rank(function)) == first);
    next.map(|(key, _)| *key).collect()
}
