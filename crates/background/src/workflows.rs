//! Connects workflows to background work: starts them for events, invokes their functions, and handles their
//! completion.

use actors::invoker::{CompletedInvocation, Request, StartGate};
use boxed_async::boxed_async;
use protocol::destination::QueuedNotification;
use protocol::event::cloudevents::PARTITION_KEY;
use protocol::execution::check_group;
use protocol::workflow::hashed_name;
use protocol::{Effect, Event, ExecutionId, Failure};
use queue::{Attempt, Completion, Delivery, LeasedDelivery};
use workflows::{CompletionOptions, EndHook, EndedWorkflow, Error, Head, StartOptions};

use crate::callee::{Callee, alias_of};
use crate::destinations;
use crate::emit::Emitter;
use crate::groups::{EventMember, requeue};
use crate::node::{Node, admit};
use crate::scheduler::overlap;

mod grouped;

/// Calls functions for the delivery of a workflow.
struct Functions<'a> {
    node: &'a dyn Node,
    leased: &'a LeasedDelivery,
}

#[boxed_async]
impl workflows::FunctionCaller for Functions<'_> {
    async fn call(
        &self,
        request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Failure> {
        let current = Callee::of(&self.node.registry(), &self.leased.delivery)?.current;
        let _admitted = admit(self.node, &current, self.leased).await?;
        let outcome = self.node.invoke_job(request, gate).await;
        outcome.map_err(|failed| failed.failure)
    }
}

#[boxed_async]
impl EndHook for Emitter {
    fn is_needed(&self, head: &Head) -> bool {
        head.notify().member.is_some() || destinations::workflow::is_wanted(self, head)
    }

    async fn run(&self, ended: EndedWorkflow) -> Result<Vec<QueuedNotification>, Failure> {
        if let Some(member) = ended.head.notify().member {
            self.leave_group(&member).await?;
        }
        destinations::workflow::notify_end(self, ended).await
    }

    async fn leave_group(&self, member_key: &str) -> Result<(), Failure> {
        let left = self.jobs().groups().leave(member_key).await;
        left.map_err(|error| requeue(&error))
    }
}

/// Runs the due work of a workflow, unless it must wait for its group.
///
/// # Errors
/// Fails if the store fails, or the function has no free slot.
pub(crate) async fn deliver(
    emitter: &Emitter,
    attempt: &Attempt<'_>,
    id: ExecutionId,
) -> Result<Completion, Failure> {
    let leased = attempt.leased;
    if leased.delivery.group_ticket.is_some() {
        Box::pin(grouped::take_turn(emitter, leased, id)).await?;
        return Ok(Completion::Void);
    }
    let is_new = leased.delivery.ordinal == Delivery::NEW_WORKFLOW;
    if is_new && Box::pin(grouped::adopt(emitter, &leased.delivery, id)).await? {
        return Ok(Completion::Void);
    }
    let node = emitter.node();
    let functions = Functions { node, leased };
    emitter.workflows()?.deliver(attempt, id, &functions).await
}

/// Starts exactly one workflow for an event, however often the event is delivered or emitted. The workflow takes over
/// the event's group membership.
///
/// # Errors
/// Fails if the start is not confirmed.
pub(crate) async fn start(
    emitter: &Emitter,
    delivery: &Delivery,
    event: &Event,
    request: &Request,
    member: Option<&EventMember<'_>>,
) -> Result<CompletedInvocation, Failure> {
    let workflows = emitter.workflows()?;
    // Include the data in the name, so that a sender that reuses event IDs loses nothing.
    let origin = delivery.origin.to_string();
    let data = event.plain().data.bare_bytes(&event.data_type);
    let parts = [
        origin.as_bytes(),
        event.source().as_bytes(),
        event.id.as_bytes(),
        &data[..],
    ];
    let partition_key = event.attributes.extensions.get(PARTITION_KEY);
    let start = StartOptions {
        name: Some(hashed_name("event", &parts)),
        not_before: None,
        notify: CompletionOptions {
            callback: None,
            qualifier: alias_of(delivery),
            depth: destinations::depth_of(event),
            group: partition_key
                .filter(|name| check_group(name).is_ok())
                .cloned(),
            member: member.map(EventMember::key),
        },
    };
    let started = match member.filter(|member| !member.has_workflow()) {
        // One commit stores the workflow and hands over the membership, so a cancelled event starts no workflow.
        Some(member) => {
            let id = ExecutionId::at(support::clock::now());
            let started = workflows.start_with(id, request, start, member.handover(id));
            started.await.inspect(|_| member.note_handed_over())
        }
        None => workflows.start(request, start).await,
    };
    let head = match started {
        Ok(head) => head,
        // The time of an event can differ between its copies.
        Err(Error::NameTaken { id, .. }) => workflows.head(&request.space, id).await?,
        Err(error) => return Err(error.into()),
    };
    let id = head.id;
    // Otherwise an earlier copy of the event has started the workflow.
    let is_own = |member: &&EventMember<'_>| head.notify().member == Some(member.key());
    if let Some(member) = member
        .filter(is_own)
        .filter(|member| !member.is_handed_over())
    {
        member.hand_over(id).await?;
    }
    let extended = overlap::extend_run(emitter.jobs(), delivery, id).await;
    extended.map_err(|error| Failure {
        effect: Effect::Refused,
        ..Failure::from(&error)
    })?;
    let body = serde_json::json!({"execution": id}).to_string();
    Ok(workflows.completed(body.into()))
}

#[cfg(test)]
mod tests;
