//! One attempt at a leased delivery. The attempt counts only once the function is called.

use std::sync::atomic::{AtomicBool, Ordering};

use protocol::{Component, Effect, ErrorCode, Failure};
use tokio::sync::watch;

use super::{Deliver, FunctionState};
use crate::backend::{DeliveryGuarantee, LeasedDelivery, Origin, Queue};

/// An attempt that waits for a slot of its function, or has started.
#[derive(Debug)]
pub struct Attempt<'a> {
    pub leased: &'a LeasedDelivery,
    /// The maximum number of attempts, or `None` in an at-most-once queue.
    pub attempts_max: Option<u32>,
    queue: &'a dyn Queue,
    /// Whether this node has paused deliveries.
    paused: watch::Receiver<bool>,
    /// Knows whether the function is paused.
    deliver: Option<&'a dyn Deliver>,
    /// The function's limit per group when the attempt was created.
    group_limit: Option<u32>,
    is_started: AtomicBool,
}

impl<'a> Attempt<'a> {
    /// An attempt that has not started. It does not start while `paused` is true.
    pub fn new(
        queue: &'a dyn Queue,
        leased: &'a LeasedDelivery,
        attempts_max: u32,
        paused: watch::Receiver<bool>,
    ) -> Self {
        let is_repeated = queue.guarantee() == DeliveryGuarantee::AtLeastOnce;
        Self {
            leased,
            attempts_max: is_repeated.then_some(attempts_max),
            queue,
            paused,
            deliver: None,
            group_limit: None,
            is_started: AtomicBool::new(false),
        }
    }

    /// Keeps the attempt from starting if its function is paused, or gets another limit per group, while it waits for
    /// a slot.
    pub(super) fn made_by(mut self, deliver: &'a dyn Deliver) -> Self {
        self.deliver = Some(deliver);
        self.group_limit = deliver.group_limit(&self.leased.delivery);
        self
    }

    /// Whether the delivery may run more than once.
    pub fn allows_retries(&self) -> bool {
        self.attempts_max.is_some_and(|attempts| attempts > 1)
    }

    /// Counts the attempt. Call this after acquiring a slot, and before the function can see the delivery.
    ///
    /// # Errors
    /// After an error, the function must not be called, and no attempt is used.
    pub async fn start(&self) -> Result<(), Failure> {
        if *self.paused.borrow() {
            return Err(draining());
        }
        if let Some(why) = self.reason_to_wait() {
            let code = ErrorCode::FunctionBusy;
            return Err(Failure::new(code, Component::Queue, Effect::Refused, why));
        }
        self.is_started.store(true, Ordering::Release);
        let started = self
            .queue
            .start(&self.leased.lease, self.must_store())
            .await;
        started.map_err(|error| {
            let code = ErrorCode::StoreUnavailable;
            let queue = Component::Queue;
            Failure::new(code, queue, Effect::Refused, error.to_string())
        })
    }

    /// Whether [`Attempt::start`] must wait for the queue's storage.
    ///
    /// The final attempt is stored so that a crash cannot cause an extra one. Every attempt after a crash is stored so
    /// that an event that kills its nodes runs out of attempts. Executions count attempts in their own records.
    pub fn must_store(&self) -> bool {
        let LeasedDelivery {
            delivery,
            attempts,
            handling,
            ..
        } = self.leased;
        let is_needed = |max| handling.is_suspect || attempts + 1 >= max;
        !matches!(delivery.origin, Origin::Execution(_) | Origin::Workflow(_))
            && self.attempts_max.is_some_and(is_needed)
    }

    fn reason_to_wait(&self) -> Option<&'static str> {
        let deliver = self.deliver?;
        let delivery = &self.leased.delivery;
        if deliver.function_state(delivery) == FunctionState::Paused {
            return Some("the function is paused");
        }
        let is_changed = deliver.group_limit(delivery) != self.group_limit;
        is_changed.then_some("the function's limit per group has changed")
    }

    pub(super) fn is_started(&self) -> bool {
        self.is_started.load(Ordering::Acquire)
    }

    /// Resolves when the node pauses its deliveries before this attempt has started.
    pub(super) async fn interrupted(&self) -> Failure {
        let is_paused = self.paused.clone().wait_for(|paused| *paused).await.is_ok();
        if !is_paused || self.is_started() {
            std::future::pending::<()>().await;
        }
        draining()
    }
}

fn draining() -> Failure {
    let message = "the node is draining, and starts no jobs";
    Failure::new(
        ErrorCode::Draining,
        Component::Queue,
        Effect::Refused,
        message,
    )
}
