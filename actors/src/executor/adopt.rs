//! The task that adopts an instance.

use catalog::registry::RegisteredFunction;
use protocol::Failure;
use providers::{Error as ProviderError, FoundInstance};
use tokio::time::Instant;

use super::{Incarnation, Kind, Message, state};
use crate::health::{CHECK_TIMEOUT, HealthRequest};

impl Incarnation {
    pub(super) fn adopt(&self, kind: Kind, found: FoundInstance, registered: &RegisteredFunction) {
        let Some(launch) = self.args.launchers.get(kind).cloned() else {
            return;
        };
        let actor = self.mailbox.clone();
        let function = state::function_of(registered);
        // Skip the check if the instance has passed before. Its database may be down, and then no replacement would
        // pass either.
        let health = HealthRequest::of(&function, &self.args.registry.load())
            .filter(|_| !self.args.journal.was_pooled(&found.id));
        self.spawn(async move {
            let mut result = launch.adopt(&found, function).await;
            if let (Ok(invoke), Some(health)) = (&result, health) {
                let checked = health.send(&**invoke, Instant::now() + CHECK_TIMEOUT).await;
                if let Err(unhealthy) = checked {
                    result = Err(ProviderError::StartFailed { why: unhealthy.why });
                }
            }
            match &result {
                Ok(_) => tracing::info!(instance = %found.id, function = %found.function_id, "instance adopted"),
                Err(error) => tracing::info!(instance = %found.id, %error, "instance cannot be adopted and is removed"),
            }
            let result = result.map_err(|error| Failure::from(&error));
            actor.cast(Message::InstanceAdopted(kind, Box::new(found), result));
        });
    }
}
