//! The task that adopts an instance.

use catalog::registry::RegisteredFunction;
use protocol::Failure;
use providers::{Error as ProviderError, FoundInstance};
use tokio::time::Instant;

use super::{Incarnation, Kind, Message, state};
use crate::health::{HealthProbe, ProbeTarget};

impl Incarnation {
    pub(super) fn adopt(&self, kind: Kind, found: FoundInstance, registered: &RegisteredFunction) {
        let Some(launch) = self.args.launchers.get(kind).cloned() else {
            return;
        };
        let actor = self.mailbox.clone();
        let function = state::function_of(registered);
        // Skip the check if the instance has passed before. Its database may be down, and then no replacement would
        // pass either.
        let health = HealthProbe::of(&function, &self.args.registry.load())
            .filter(|_| !self.args.journal.was_pooled(&found.id));
        let registered = registered.clone();
        let resolver = self.args.secrets.clone();
        let ready_by = Instant::now() + registered.start_timeout(self.args.start_timeout);
        self.spawn(async move {
            let adopted = async {
                let invoke = launch.adopt(&found, function).await?;
                let Some(health) = health else {
                    return Ok(invoke);
                };
                let secrets = health.secrets(&resolver, &registered).await?;
                let target = ProbeTarget {
                    launch: &*launch,
                    id: &found.id,
                    invoke: &*invoke,
                    secrets: &secrets,
                };
                let checked = match health {
                    HealthProbe::Request(_) => health.check(target).await.map_err(|failed| failed.why),
                    // A database may still be in its first start, which must not be interrupted.
                    HealthProbe::Command(_) => health.wait_until_passed(target, ready_by).await,
                };
                checked.map_err(|why| ProviderError::StartFailed { why })?;
                Ok::<_, ProviderError>(invoke)
            };
            let result = adopted.await;
            match &result {
                Ok(_) => tracing::info!(instance = %found.id, function = %found.function_id, "instance adopted"),
                Err(error) => tracing::info!(instance = %found.id, %error, "instance cannot be adopted and is removed"),
            }
            let result = result.map_err(|error| Failure::from(&error));
            actor.cast(Message::InstanceAdopted(kind, Box::new(found), result));
        });
    }
}
