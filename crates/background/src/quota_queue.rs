//! Applies the quotas of spaces to the node's queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use limits::ExternalUsage;
use protocol::{Failure, Space};
use queue::{Delivery, DeliveryGuarantee, Queue};

use crate::node::Node;

/// A queue that rejects deliveries beyond the quota of their space. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct QuotaQueue {
    node: Arc<dyn Node>,
    queue: Arc<dyn Queue>,
}

impl QuotaQueue {
    pub(crate) fn new(node: Arc<dyn Node>, queue: Arc<dyn Queue>) -> Self {
        Self { node, queue }
    }

    /// The underlying queue, which checks no quotas.
    pub(crate) fn inner(&self) -> &dyn Queue {
        self.queue.as_ref()
    }

    /// Whether deliveries survive the loss of their node.
    pub(crate) fn is_durable(&self) -> bool {
        self.queue.guarantee() == DeliveryGuarantee::AtLeastOnce
    }

    /// Queues all deliveries or none, within the quotas of their spaces.
    ///
    /// # Errors
    /// When a space exceeds its quota, or the queue does not accept them.
    pub(crate) async fn enqueue(&self, deliveries: Vec<Delivery>) -> Result<(), Failure> {
        let _permits = self.admit_queued(&deliveries).await?;
        let queued = self.queue.enqueue(deliveries).await;
        queued.map_err(|error| Failure::from(&error))
    }

    /// Checks the quotas of the spaces for these deliveries. Keep the result until they are queued.
    pub(crate) async fn admit_queued(
        &self,
        deliveries: &[Delivery],
    ) -> Result<impl Send + use<>, Failure> {
        let mut permits = Vec::new();
        if let Some(quotas) = self.node.quotas() {
            let mut counts: BTreeMap<&Space, usize> = BTreeMap::new();
            for delivery in deliveries {
                *counts.entry(&delivery.space).or_default() += 1;
            }
            for (space, count) in counts {
                let admission = quotas.admit_queued(space, count, || self.waiting_of(space));
                permits.extend(
                    admission
                        .await
                        .map_err(|exceeded| Failure::from(&exceeded))?,
                );
            }
        }
        Ok(permits)
    }

    fn waiting_of(&self, space: &Space) -> ExternalUsage {
        let queue = Arc::clone(&self.queue);
        let space = space.clone();
        Arc::new(move || queue.waiting_of(&space) as u64)
    }
}
