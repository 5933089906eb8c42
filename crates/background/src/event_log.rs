//! A bounded log of what recently happened to events on this node. When it is full, the space with the most steps loses
//! its oldest.

use parking_lot::Mutex;
use protocol::retention::RetentionIndex;
use protocol::time::duration_ms;
use protocol::{Event, Failure, FunctionId, InvocationId, Space};
use queue::{Delivery, DeliveryId};
use support::clock::now_ms;

use crate::content::InputExcerpt;

/// The capacity of the log. A delivery that succeeds on its first attempt adds three steps.
const STEPS_MAX: usize = 8_192;
/// The maximum length of each string in a step.
const TEXT_BYTES_MAX: usize = 256;

/// The recent steps of events on this node.
#[derive(Debug, Default)]
pub struct EventLog(Mutex<Steps>);

#[derive(Debug, Default)]
struct Steps {
    /// By space and number.
    retained: RetentionIndex<Space, u64, Step>,
    last_number: u64,
}

/// Something that happened to an event.
#[derive(Debug, Clone)]
pub struct Step {
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The subscriber's space or, without a subscriber, the space that the event was sent to.
    pub space: Space,
    pub event_id: Box<str>,
    pub event_type: Box<str>,
    /// The delivery and its function; `None` for an event without subscribers.
    pub delivery: Option<(DeliveryId, FunctionId)>,
    pub kind: StepKind,
}

/// What happened to an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepKind {
    /// The event was accepted, but matched no subscription.
    Unmatched,
    /// A delivery was queued.
    Queued,
    /// An attempt began.
    Started(InvocationId),
    /// The function accepted the event.
    Delivered,
    /// An attempt failed, and another one follows.
    Retrying(Box<Retry>),
    /// The delivery failed permanently for this reason.
    Failed(Box<str>),
}

/// A failed attempt that is not the last one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retry {
    pub reason: Box<str>,
    /// When the next attempt is due, at the earliest.
    pub next_attempt_at_ms: u64,
    pub input: Option<InputExcerpt>,
}

impl EventLog {
    /// Returns the recent steps in a space, newest first, optionally for a single event.
    pub fn read(&self, space: &Space, event_id: Option<&str>, len_max: usize) -> Vec<Step> {
        let event_id = event_id.map(truncate);
        let is_wanted = |step: &&Step| event_id.as_ref().is_none_or(|id| *id == step.event_id);
        let steps = self.0.lock();
        steps
            .retained
            .of(space)
            .rev()
            .filter(is_wanted)
            .take(len_max)
            .cloned()
            .collect()
    }

    /// Adds a step of a delivery. System events are left out: they would displace the events that they are about.
    pub(crate) fn record(&self, event: &Event, delivery: &Delivery, kind: StepKind) {
        if !event.is_system() {
            self.extend([Step::of_delivery(event, delivery, kind)]);
        }
    }

    pub(crate) fn extend(&self, added: impl IntoIterator<Item = Step>) {
        let mut steps = self.0.lock();
        for step in added {
            steps.last_number += 1;
            let space = step.space.clone();
            let number = steps.last_number;
            steps.retained.insert(&space, number, step, 0);
            steps.retained.pop_excess(STEPS_MAX, u64::MAX);
        }
    }
}

impl Step {
    pub(crate) fn unmatched(event: &Event, space: Space) -> Self {
        Self {
            at_ms: now_ms(),
            space,
            event_id: truncate(&event.id),
            event_type: truncate(&event.event_type),
            delivery: None,
            kind: StepKind::Unmatched,
        }
    }

    pub(crate) fn of_delivery(event: &Event, delivery: &Delivery, kind: StepKind) -> Self {
        Self {
            delivery: Some((delivery.id, delivery.function_id.clone())),
            kind,
            ..Self::unmatched(event, delivery.space.clone())
        }
    }
}

impl StepKind {
    pub(crate) fn of_failure(event: &Event, failure: &Failure, outcome: &queue::Outcome) -> Self {
        let reason = truncate(&failure.message);
        match outcome {
            queue::Outcome::Retry { after, .. }
            | queue::Outcome::Wait {
                at_least: after, ..
            } => Self::Retrying(Box::new(Retry {
                reason,
                next_attempt_at_ms: now_ms() + duration_ms(*after),
                input: InputExcerpt::of_event(event),
            })),
            _ => Self::Failed(reason),
        }
    }
}

fn truncate(text: &str) -> Box<str> {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_with_most_steps_loses_its_oldest() {
        let log = EventLog::default();
        let space = Space::default_space();
        let quiet: Space = "quiet".parse().unwrap();
        let id = |number| format!("{number}{}", "é".repeat(TEXT_BYTES_MAX));
        let step = |space: &Space, number: usize| Step {
            at_ms: 0,
            space: space.clone(),
            event_id: truncate(&id(number)),
            event_type: "a".into(),
            delivery: None,
            kind: StepKind::Unmatched,
        };
        log.extend([step(&quiet, 0)]);
        log.extend((0..STEPS_MAX).map(|number| step(&space, number)));
        assert_eq!(log.read(&space, None, usize::MAX).len(), STEPS_MAX - 1);
        assert_eq!(log.read(&space, Some(&id(0)), 9).len(), 0);
        assert_eq!(log.read(&space, Some(&id(1)), 9).len(), 1);
        assert_eq!(log.read(&quiet, None, 9).len(), 1);
    }
}
