//! The tasks that check the health of running instances.

use std::sync::Arc;

use catalog::registry::RegisteredFunction;
use providers::Launch;

use super::{Incarnation, Kind};
use crate::failures::FailureKind;
use crate::health::{HealthProbe, ProbeTarget, Unhealthy, UnhealthyKind};
use crate::instances::pool::HealthCheck;
use crate::secrets::SecretResolver;

impl Incarnation {
    /// The tasks survive an executor restart, because the pool does too and waits for their results.
    pub(super) fn check_health(
        &self,
        registered: &Arc<RegisteredFunction>,
        checks: Vec<HealthCheck>,
    ) {
        let function = &registered.function;
        let probe = HealthProbe::of(function, &self.args.registry.load());
        let Some((probe, launch)) = probe.zip(self.args.launchers.get(Kind::of(function))) else {
            return;
        };
        for mut check in checks {
            check.interval = probe.interval();
            let probe = probe.clone();
            let launch = Arc::clone(launch);
            let registered = Arc::clone(registered);
            let resolver = self.args.secrets.clone();
            let outputs = self.args.outputs.clone();
            let failures = self.args.site_reader.condition.pool_failures().clone();
            let closing = self.args.site_reader.condition.streams_closing().clone();
            self.args.tracker.spawn(async move {
                // A hung command must not delay the node's shutdown.
                let run = run(&probe, &check, &*launch, &resolver, &registered);
                let Some(result) = closing.run_until_cancelled(run).await.flatten() else {
                    return check.skip();
                };
                let instance = check.id.clone();
                if !check.finish(result.is_ok()) {
                    return;
                }
                let record = &registered.function;
                let space = &record.space;
                let function = &record.function_id;
                let text = match result {
                    Ok(()) => {
                        tracing::info!(%space, %function, %instance, "instance is healthy again");
                        failures.clear(registered.key);
                        "the instance is healthy again".to_owned()
                    }
                    Err(unhealthy) => {
                        let why = unhealthy.why;
                        tracing::warn!(%space, %function, %instance, cause = why, "instance is unhealthy");
                        let text = format!("the instance is unhealthy: {why}");
                        failures.add(registered.key, FailureKind::HealthCheck, why);
outputs.report_lapse((space.clone(), function.clone(), record.version), text.clone());
                        text
                    }
                };
                outputs.add_notice(record, Some(&instance), None, &text);
            });
        }
    }
}

/// Returns `None` if the node could not run the check.
async fn run(
    probe: &HealthProbe,
    check: &HealthCheck,
    launch: &dyn Launch,
    resolver: &SecretResolver,
    registered: &RegisteredFunction,
) -> Option<Result<(), Unhealthy>> {
    let secrets = check
        .secrets
        .get_or_try_init(|| probe.secrets(resolver, registered));
    let target = ProbeTarget {
        launch,
        id: &check.id,
        invoke: &*check.invoke,
        secrets: secrets.await.ok()?,
    };
    match probe.check(target).await {
        Err(Unhealthy {
            why,
            kind: UnhealthyKind::Inconclusive,
        }) => {
            tracing::debug!(instance = %check.id, cause = why, "health check skipped");
            None
        }
        result => Some(result),
    }
}
