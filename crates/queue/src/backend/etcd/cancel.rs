//! Cancels a delivery on any node.
//!
//! Only the node that holds a delivery can locate it. Another node therefore writes a request to etcd, and every peer
//! responds under its own key whether it held and cancelled the delivery.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::answered;
use super::cluster_view::{CancelRequest, View};
use super::keys::SessionId;
use super::shared::{Job, Shared, State, unavailable};
use super::transaction::{Changes, Guard, Op};
use crate::backend::{Change, DeliveryId, Error};

/// How often to poll for responses.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Shared {
    /// Cancels a delivery that this node holds; false when it does not.
    pub(super) async fn cancel_locally(&self, id: DeliveryId) -> Result<bool, Error> {
        {
            let mut state = self.state.lock();
            state.accepting()?;
            if state.held.is_in_handover(id) {
                return Err(unavailable("it is being handed over to another node"));
            }
            if state.held.cancel(id).is_none() {
                return Ok(false);
            }
            state.ledger.note(Change::Cancelled, 1);
            self.update_meters(&mut state);
        }
        fault_point!("etcd.cancel.noted");
        self.wake.notify_one();
        // Cancelling a lease may make its function eligible for another.
        self.changed.notify_one();
        self.wait_until_written().await?;
        fault_point!("etcd.cancel.told");
        Ok(true)
    }

    /// Cancels a delivery that another node holds; false when none does.
    pub(super) async fn cancel_remotely(&self, id: DeliveryId) -> Result<bool, Error> {
        let session = self.state.lock().accepting()?;
        let view = self.view().await?;
        if view.sessions.iter().all(|seen| seen.id == session) {
            return no_orphans(&view).map(|()| false);
        }
        let number = rand::random();
        let request = Op::PutLeased(
            self.keys.cancel_request(number),
            CancelRequest::write(id, session),
        );
        self.write_now(None, request).await?;
        let is_cancelled = self.wait_for_answers(number, session).await;
        // If this fails, the request is removed with the session.
        let _ = self
            .write_now(None, Op::DeleteAll(self.keys.cancel_request_range(number)))
            .await;
        is_cancelled
    }

    async fn wait_for_answers(&self, number: u64, session: SessionId) -> Result<bool, Error> {
        let deadline = Instant::now() + self.options.operation_timeout;
        loop {
            let view = self.view().await?;
            let request = view.cancel_requests.get(&number);
            let answers = request.map(|request| &request.answers);
            let answer_of = |session| answers.and_then(|answers| answers.get(&session)).copied();
            if answers.is_some_and(|answers| answers.values().any(|has| *has)) {
                return Ok(true);
            }
            let mut others = view.sessions.iter().filter(|seen| seen.id != session);
            let Some(silent) = others.find(|seen| answer_of(seen.id).is_none()) else {
                return no_orphans(&view).map(|()| false);
            };
            if Instant::now() >= deadline {
                let node = &silent.status.node;
                return Err(unavailable(format!(
                    "node {node} did not respond to the request to cancel the delivery"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Answers the requests of other nodes.
    pub(super) async fn answer_cancel_requests(&self, view: &View, session: SessionId) {
        for (number, request) in &view.cancel_requests {
            let is_answered =
                request.asker == Some(session) || request.answers.contains_key(&session);
            let Some(id) = request.id.filter(|_| !is_answered) else {
                continue;
            };
            let answered = match self.cancel_locally(id).await {
                Ok(is_cancelled) => {
                    let answer = if is_cancelled {
                        CancelRequest::YES
                    } else {
                        CancelRequest::NO
                    };
                    let key = self.keys.answer(*number, session);
                    // The other node may have removed its request. Without the guard the answer would stay until this session ends.
                    let guard = Guard {
                        key: self.keys.cancel_request(*number),
                        revision: request.revision,
                    };
                    self.write_now(Some(guard), Op::PutLeased(key, answer.to_vec()))
                        .await
                }
                Err(error) => Err(error),
            };
            if let Err(error) = answered {
                tracing::debug!(%error, delivery = %id, "answering a cancel request failed");
            }
        }
    }

    /// Writes one change at once, if the guarded key has not changed.
    async fn write_now(&self, guard: Option<Guard>, op: Op) -> Result<(), Error> {
        let job = Job {
            changes: Changes {
                guards: guard.into_iter().collect(),
                ops: vec![op],
            },
            batches: Vec::new(),
            handovers: Vec::new(),
            has_room: false,
            dead: 0,
            reply: None,
        };
        let written = {
            let mut state = self.state.lock();
            State::accepting(&state)?;
            self.push(&mut state, job)
        };
        answered(written).await.map(|_| ())
    }
}

impl CancelRequest {
    pub(super) const YES: &[u8] = b"1";
    pub(super) const NO: &[u8] = b"0";

    fn write(id: DeliveryId, asker: SessionId) -> Vec<u8> {
        format!("{id} {asker}").into_bytes()
    }

    pub(super) fn read(value: &[u8]) -> (Option<DeliveryId>, Option<SessionId>) {
        let text = std::str::from_utf8(value).unwrap_or_default();
        let (id, asker) = text.split_once(' ').unwrap_or_default();
        let asker = u64::from_str_radix(asker, 16).ok();
        (id.parse().ok(), asker.map(SessionId))
    }
}

/// Fails while a dead node's deliveries are being taken over, because no node can respond for them.
fn no_orphans(view: &View) -> Result<(), Error> {
    match view.orphans().next() {
        None => Ok(()),
        Some((_, owner)) => Err(unavailable(format!(
            "the deliveries of node {} are being taken over",
            owner.node
        ))),
    }
}
