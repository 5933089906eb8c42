//! Replies that are too large for a link, until their callers collect them over HTTP.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::HashMap;
use http::Response;
use parking_lot::Mutex;

use super::answer::AnswerBody;

/// The replies that wait, by ticket.
#[derive(Default)]
pub(super) struct HeldReplies {
    next_number: AtomicU64,
    replies: Mutex<HashMap<u64, Response<AnswerBody>>>,
}

/// Identifies a held reply. Dropping it discards the reply, unless it was collected.
pub(super) struct Ticket {
    held: Arc<HeldReplies>,
    number: u64,
}

impl HeldReplies {
    pub(super) fn hold(self: &Arc<Self>, reply: Response<AnswerBody>) -> Ticket {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.replies.lock().insert(number, reply);
        Ticket {
            held: Arc::clone(self),
            number,
        }
    }

    /// Takes the reply of an encoded ticket.
    pub(super) fn take(&self, ticket: &[u8]) -> Option<Response<AnswerBody>> {
        let number = u64::from_be_bytes(ticket.try_into().ok()?);
        self.replies.lock().remove(&number)
    }
}

impl Ticket {
    pub(super) fn encode(&self) -> [u8; 8] {
        self.number.to_be_bytes()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.held.take(&self.encode());
    }
}
