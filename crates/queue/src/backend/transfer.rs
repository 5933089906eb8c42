//! Migrates an embedded queue to a shared one. [`super::embedded::export()`] reads the contents, and the `import`
//! function of the etcd or NATS backend writes them.

use bytes::Bytes;
use protocol::{FunctionId, Space};

use super::limits::room;
use super::record::{Death, Put, Record, micros};
use super::{Delivery, DeliveryId, DlqEntry};

/// All deliveries and dead letters of a queue, with their attempts, ages and due times.
#[derive(Debug, Default)]
pub struct Export {
    /// Oldest first.
    pub(super) waiting: Vec<ExportedDelivery>,
    /// In the order of their positions.
    pub(super) dead: Vec<ExportedDeadLetter>,
}

/// A delivery with its state.
#[derive(Debug)]
pub(super) struct ExportedDelivery {
    pub(super) id: DeliveryId,
    space: Space,
    function_id: FunctionId,
    /// A `p` record with only this delivery.
    pub(super) record: Bytes,
}

#[derive(Debug)]
pub(super) struct ExportedDeadLetter {
    pub(super) delivery: ExportedDelivery,
    pub(super) position: u64,
    /// The size that counts towards the retention limit.
    pub(super) bytes: u64,
}

/// Why the content of a queue was not exported or imported.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The target accepts no record of this size; nothing was written.
    #[error(
        "delivery {id} to function {function_id} of space {space} has {bytes} bytes, and the new queue accepts at most {max}: \
         set queue.backend = \"embedded\" to keep the queue on this node's disk"
    )]
    TooLarge {
        /// The delivery, which may be a dead letter.
        id: DeliveryId,
        space: Space,
        function_id: FunctionId,
        /// The size of its record.
        bytes: usize,
        /// The largest size that is accepted.
        max: usize,
    },
    /// The target did not respond. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The source is unreadable, or the target rejected a write.
    #[error("{0}")]
    Failed(String),
}

impl Export {
    /// The number of deliveries that wait, including those that wait for a start time or another attempt.
    pub fn waiting_len(&self) -> usize {
        self.waiting.len()
    }

    /// The number of dead letters.
    pub fn dead_len(&self) -> usize {
        self.dead.len()
    }

    pub(super) fn add_waiting(&mut self, delivery: &Delivery, attempts: u32, since: u64, due: u64) {
        let mut put = Put::accepted(std::slice::from_ref(delivery), since);
        for row in &mut put.deliveries {
            (row.attempts, row.due) = (attempts, due);
        }
        self.waiting.push(ExportedDelivery::new(delivery, put));
    }

    /// Appends a dead letter. Its time of death becomes its position, because the etcd backend derives the age from the
    /// position.
    pub(super) fn add_dead(&mut self, letter: &DlqEntry) {
        let delivery = &letter.delivery;
        let at = micros(letter.died_at);
        let position = at.max(self.dead.last().map_or(0, |last| last.position) + 1);
        let since = micros(delivery.accepted_at);
        let mut put = Put::accepted(std::slice::from_ref(delivery), since);
        for row in &mut put.deliveries {
            row.attempts = letter.attempts;
            row.death = Some(Death {
                position,
                at,
                reason: letter.reason.clone(),
                answer: letter.answer.clone(),
            });
        }
        self.dead.push(ExportedDeadLetter {
            delivery: ExportedDelivery::new(delivery, put),
            position,
            bytes: (room(delivery) + letter.answer.len() + letter.reason.message.len()) as u64,
        });
    }

    /// Checks that no record has more than `max` bytes.
    pub(super) fn check_sizes(&self, max: usize) -> Result<(), Error> {
        let dead = self.dead.iter().map(|letter| &letter.delivery);
        let mut all = self.waiting.iter().chain(dead);
        match all.find(|delivery| delivery.record.len() > max) {
            None => Ok(()),
            Some(delivery) => Err(Error::TooLarge {
                id: delivery.id,
                space: delivery.space.clone(),
                function_id: delivery.function_id.clone(),
                bytes: delivery.record.len(),
                max,
            }),
        }
    }
}

impl ExportedDelivery {
    fn new(delivery: &Delivery, put: Put<'_>) -> Self {
        Self {
            id: delivery.id,
            space: delivery.space.clone(),
            function_id: delivery.function_id.clone(),
            record: Record::Put(put).write().into(),
        }
    }
}
