//! The parts of a node that jobs depend on.

use std::sync::Arc;
use std::time::Duration;

use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Space};
use queue::Queue;
use workflows::Workflows;

use super::{Completions, DelayTimers, Executions};
use crate::groups::{self, GroupDispatcher, Groups};
use crate::node::Node;
use crate::quota_queue::QuotaQueue;
use crate::run_times::RunTimes;

/// The dependencies for submitting a job: the node, its queue, the execution records and the workflows. Cheap to clone.
#[derive(Debug, Clone)]
pub struct JobContext {
    node: Arc<dyn Node>,
    queue: QuotaQueue,
    executions: Executions,
    completions: Arc<Completions>,
    workflows: Option<Arc<Workflows>>,
    run_times: Arc<RunTimes>,
    durable_age_max: Option<Duration>,
}

impl JobContext {
    pub(crate) fn new(node: Arc<dyn Node>, queue: Arc<dyn Queue>, executions: Executions) -> Self {
        Self {
            completions: Arc::new(Completions::new(Arc::clone(&executions.store))),
            executions: executions.attach(Arc::clone(&node), Arc::clone(&queue)),
            queue: QuotaQueue::new(Arc::clone(&node), queue),
            node,
            workflows: None,
            run_times: Arc::default(),
            durable_age_max: None,
        }
    }

    pub(crate) fn set_workflows(&mut self, workflows: Arc<Workflows>) {
        self.workflows = Some(workflows);
    }

    pub(crate) fn set_durable_age_max(&mut self, age_max: Option<Duration>) {
        self.durable_age_max = age_max;
    }

    /// How long the queue keeps a delivery by default, if it is durable.
    pub(crate) fn durable_age_max(&self) -> Option<Duration> {
        self.durable_age_max
    }

    pub(crate) fn node(&self) -> &dyn Node {
        self.node.as_ref()
    }

    /// Whether a function's jobs and workflows join the group that they name. They need no limit for that, unless the queue can
    /// lose them, which would block the group.
    pub(crate) fn orders_groups_of(&self, space: &Space, function_id: &FunctionId) -> bool {
        self.queue.is_durable() || groups::limit(self.node(), space, function_id).is_some()
    }

    pub(crate) fn queue(&self) -> &QuotaQueue {
        &self.queue
    }

    pub(crate) fn executions(&self) -> &Executions {
        &self.executions
    }

    /// The executions that the requests to this node wait for.
    pub fn completions(&self) -> &Arc<Completions> {
        &self.completions
    }

    /// The durations of scheduled runs on this node.
    pub fn run_times(&self) -> &RunTimes {
        &self.run_times
    }

    pub(crate) fn groups(&self) -> &Groups {
        &self.executions.groups
    }

    pub(crate) fn workflows(&self) -> Result<&Workflows, Failure> {
        self.workflows.as_deref().ok_or_else(|| {
            let code = ErrorCode::NotFound;
            let gateway = Component::Gateway;
            Failure::new(code, gateway, Effect::Refused, "this node has no workflows")
        })
    }

    pub(crate) fn delay_timers(&self) -> DelayTimers {
        DelayTimers::new(
            self.executions.clone(),
            Arc::clone(&self.node),
            self.queue.clone(),
        )
    }

    pub(crate) fn group_dispatcher(&self) -> GroupDispatcher {
        GroupDispatcher::new(
            Arc::clone(&self.executions.groups),
            Arc::clone(&self.node),
            self.queue.clone(),
            Box::new(self.clone()),
        )
    }
}
