//! Cancels a delivery on any node. The request is forwarded to the holder, because only that node has the delivery in
//! memory and may be running it.

use std::sync::Arc;

use bytes::Bytes;

use super::api::{Head, RequestError};
use super::persist::Lost;
use super::session::SessionState;
use super::streams::BatchKey;
use super::{Shared, run, unavailable};
use crate::backend::{DeliveryId, Error};

const DONE: &str = "true";
const NONE: &str = "false";

impl Shared {
    /// Cancels a delivery that waits or is leased on any node; false when there is none with this id.
    pub(super) async fn cancel(self: &Arc<Self>, id: DeliveryId) -> Result<bool, Error> {
        if self.cancel_held(id).await? {
            return Ok(true);
        }
        let Some(owner) = self.owner(id).await.map_err(unavailable)? else {
            return Ok(false);
        };
        match self.sessions.state_of(&owner) {
            SessionState::Own => {}
            SessionState::Alive => return self.request_cancel(&owner, id).await,
            SessionState::Dead | SessionState::Ended => {
                self.sweep().await.map_err(unavailable)?;
            }
        }
        self.cancel_held(id).await
    }

    /// Handles a cancellation request from another node.
    pub(super) async fn answer_cancel_request(self: &Arc<Self>, id: &[u8]) -> Bytes {
        let id = std::str::from_utf8(id).ok().and_then(|id| id.parse().ok());
        let Some(id) = id else {
            return Bytes::from_static(NONE.as_bytes());
        };
        match self.cancel_held(id).await {
            Ok(true) => Bytes::from_static(DONE.as_bytes()),
            Ok(false) => Bytes::from_static(NONE.as_bytes()),
            Err(error) => Bytes::from(error.to_string()),
        }
    }

    async fn cancel_held(self: &Arc<Self>, id: DeliveryId) -> Result<bool, Error> {
        let cancelled = self.held.lock().cancel(id);
        let Some(batch) = cancelled else {
            return Ok(false);
        };
        // The function may now be eligible for another lease.
        self.notify_if_waiting();
        fault_point!("jetstream.cancel.noted");
        match self.persist(batch).await {
            Ok(()) => {
                fault_point!("jetstream.cancel.told");
                Ok(true)
            }
            Err(Lost) => Ok(false),
        }
    }

    /// The session that holds a delivery.
    async fn owner(&self, id: DeliveryId) -> Result<Option<String>, RequestError> {
        let subject = self.names.batch(BatchKey { id, is_one: true });
        if let Some(stored) = self.api.last(&self.names.held, &subject).await? {
            return Ok(Some(stored.owner));
        }
        // The subject of a record with several deliveries has only the id of the first one.
        let subject = self.names.batches_of_many();
        let name = id.to_string();
        let holds = |names: &str| names.split(',').any(|entry| entry == name);
        let mut owner = None;
        let look = |head: Head| {
            if head.deliveries.as_deref().is_some_and(holds) {
                owner = Some(head.owner);
            }
        };
        self.api
            .heads(&self.names.held, Some(&subject), look)
            .await?;
        Ok(owner)
    }

    async fn request_cancel(&self, owner: &str, id: DeliveryId) -> Result<bool, Error> {
        let answer = run::request(self, self.names.cancel(owner), id.to_string()).await;
        let answer = answer.map_err(|failed| {
            unavailable(format!(
                "session {owner} holds the delivery, and cannot be asked to cancel it: {failed}; try again when it is back or taken over"
            ))
        })?;
        match std::str::from_utf8(&answer) {
            Ok(DONE) => Ok(true),
            Ok(NONE) => Ok(false),
            other => Err(unavailable(other.unwrap_or("the answer is not UTF-8"))),
        }
    }
}
