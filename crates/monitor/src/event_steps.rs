//! Traces events by merging the event logs of all nodes.

use background::event_log::{Step, StepKind};
use protocol::Space;

use crate::Monitor;
use crate::api::{EventStep, EventSteps};
use crate::requests::ReadEventSteps;

/// The maximum number of steps in a response.
const STEPS_MAX: usize = 300;

impl Monitor {
    /// The last steps of the events of a space, or of the event with this id.
    pub async fn event_steps(&self, space: &Space, id: Option<&str>) -> EventSteps {
        let request = ReadEventSteps {
            space: space.clone(),
            id: id.map(str::to_owned),
        };
        let parts = self
            .gather(request, async { self.event_steps_here(space, id) })
            .await;
        let missing = parts.missing();
        let mut steps: Vec<_> = parts
            .answers
            .into_iter()
            .flat_map(|(_, steps)| steps)
            .collect();
        // `queued` is added when the queue has confirmed it, which may be after the first attempt began.
        steps.sort_by_key(|step| (step.at_ms, step.state != "queued"));
        steps.drain(..steps.len().saturating_sub(STEPS_MAX));
        EventSteps { steps, missing }
    }

    pub(crate) fn event_steps_here(&self, space: &Space, id: Option<&str>) -> Vec<EventStep> {
        let steps = self.emitter.event_log().read(space, id, STEPS_MAX);
        steps
            .into_iter()
            .rev()
            .map(|step| to_api(step, &self.control.node_name))
            .collect()
    }
}

fn to_api(step: Step, node: &str) -> EventStep {
    let mut next_attempt_at_ms = None;
    let mut payload = None;
    let (state, invocation, message) = match step.kind {
        StepKind::Unmatched => ("unmatched", None, None),
        StepKind::Queued => ("queued", None, None),
        StepKind::Started(invocation) => ("started", Some(invocation.to_string()), None),
        StepKind::Delivered => ("delivered", None, None),
        StepKind::Retrying(retry) => {
            next_attempt_at_ms = Some(retry.next_attempt_at_ms);
            payload = retry.input.map(|input| input.to_content());
            ("retrying", None, Some(retry.reason.into()))
        }
        StepKind::Failed(reason) => ("failed", None, Some(reason.into())),
    };
    let (delivery, function_id) = step.delivery.unzip();
    EventStep {
        at_ms: step.at_ms,
        node: node.to_owned(),
        event_id: step.event_id.into(),
        event_type: step.event_type.into(),
        state: state.to_owned(),
        delivery: delivery.map(|id| id.to_string()),
        function_id,
        invocation,
        message,
        next_attempt_at_ms,
        payload,
    }
}
