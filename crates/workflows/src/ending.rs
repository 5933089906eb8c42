//! End hook state in the head: whom to notify, and whether the latest completion was handled.

use protocol::Qualifier;
use protocol::destination::QueuedNotification;
use serde::{Deserialize, Serialize};

use crate::{Head, Status};

/// How long a delivery's claim on the hook lasts. Shorter than the delay before a timer is requeued.
const CLAIM_MS: u64 = 15_000;

/// Options set at the start that apply when a workflow finishes: whom to notify, and which group to leave.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CompletionOptions {
    /// The callback URL from the caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub callback: Option<String>,
    /// The version or alias that its caller named, which can have destinations of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub qualifier: Option<Qualifier>,
    /// The length of the notification chain that started the workflow.
    pub depth: u32,
    /// The name of its group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The key of the workflow's group membership, which it keeps until it finishes. A resume replaces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Ending {
    pub(crate) notify: CompletionOptions,
    /// How many of the workflow's completions needed the hook.
    pub(crate) count: u32,
    /// Whether the hook has yet to succeed for the latest completion.
    pub(crate) is_pending: bool,
    /// The delivery that runs the hook, and when another may take over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) claim: Option<(String, u64)>,
    /// The notifications queued for the latest completion.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) told: Vec<QueuedNotification>,
    /// Since when the workflow waits for its turn in its group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) held_at_ms: Option<u64>,
}

impl Ending {
    /// Creates the state for a new workflow, or `None` if there is nothing to store.
    pub(crate) fn new(notify: CompletionOptions) -> Option<Box<Self>> {
        (notify != CompletionOptions::default()).then(|| {
            Box::new(Self {
                notify,
                ..Self::default()
            })
        })
    }

    /// The size of its URLs and names.
    pub(crate) fn bytes(&self) -> u64 {
        let told = self
            .told
            .iter()
            .map(|notified| notified.destination.to_string().len());
        let notify = &self.notify;
        let texts = [&notify.callback, &notify.group, &notify.member];
        let of_start = texts.into_iter().flatten().map(String::len);
        of_start.chain(told).sum::<usize>() as u64
    }
}

impl Head {
    /// The notification options given at the start. A summary keeps only the group.
    pub fn notify(&self) -> CompletionOptions {
        if let Some(summary) = &self.log.summary {
            return CompletionOptions {
                group: summary.group.clone(),
                ..CompletionOptions::default()
            };
        }
        let ending = self.ending.as_ref();
        ending
            .map(|ending| ending.notify.clone())
            .unwrap_or_default()
    }

    /// Whether the workflow has neither been invoked nor joined a group.
    pub fn is_unstarted_outside_group(&self) -> bool {
        self.status == Status::Running && self.invocations == 0 && self.notify().member.is_none()
    }

    /// Since when the workflow waits for its turn in its group. Nothing runs or times out meanwhile.
    pub(crate) fn held_at_ms(&self) -> Option<u64> {
        self.ending.as_ref()?.held_at_ms
    }

    /// Holds the workflow until its group releases the member with this key.
    pub(crate) fn hold(&mut self, member_key: &str, now_ms: u64) {
        let ending = self.ending.get_or_insert_default();
        ending.notify.member = Some(member_key.to_owned());
        ending.held_at_ms = Some(now_ms);
    }

    /// Ends the hold, if any. The time that it lasted does not count towards the timeout.
    pub(crate) fn lift_hold(&mut self, now_ms: u64) {
        let held_at_ms = self
            .ending
            .as_mut()
            .and_then(|ending| ending.held_at_ms.take());
        if let Some(held_at_ms) = held_at_ms.filter(|_| self.status == Status::Running) {
            self.deadline_ms += now_ms.saturating_sub(held_at_ms);
        }
    }

    /// Returns the 1-based number of the completion whose hook is pending.
    pub(crate) fn pending_end(&self) -> Option<u32> {
        let ending = self.ending.as_ref()?;
        ending.is_pending.then_some(ending.count)
    }

    /// Marks the end hook as pending for a new completion.
    pub(crate) fn mark_end_pending(&mut self) {
        let ending = self.ending.get_or_insert_default();
        (ending.count, ending.is_pending) = (ending.count + 1, true);
        ending.told.clear();
        ending.claim = None;
    }

    /// Claims the pending hook for a delivery. Returns `false` while another one has it.
    pub(crate) fn claim_end(&mut self, delivery: &str, now_ms: u64) -> bool {
        let ending = self.ending.get_or_insert_default();
        if let Some((owner, until_ms)) = &ending.claim
            && owner.as_str() != delivery
            && now_ms < *until_ms
        {
            return false;
        }
        ending.claim = Some((delivery.to_owned(), now_ms + CLAIM_MS));
        true
    }

    /// Records that the hook has succeeded for the end with this number.
    pub(crate) fn settle_end(&mut self, number: u32, told: &[QueuedNotification]) {
        if let Some(ending) = self.ending.as_mut().filter(|ending| ending.count == number) {
            (ending.is_pending, ending.told) = (false, told.to_vec());
            ending.claim = None;
        }
    }
}
