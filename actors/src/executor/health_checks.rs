//! The tasks that check the health of running instances.

use catalog::registry::RegisteredFunction;
use tokio::time::Instant;

use super::Incarnation;
use crate::failures::FailureKind;
use crate::health::{CHECK_TIMEOUT, HealthRequest};
use crate::instances::pool::HealthCheck;

impl Incarnation {
    /// The tasks survive an executor restart, because the pool does too and waits for their results.
    pub(super) fn check_health(&self, registered: &RegisteredFunction, checks: Vec<HealthCheck>) {
        let Some(request) = HealthRequest::of(&registered.function, &self.args.registry.load())
        else {
            return;
        };
        for check in checks {
            let request = request.clone();
            let record = registered.function.clone();
            let outputs = self.args.outputs.clone();
            let failures = self.args.site_reader.condition.pool_failures().clone();
            let key = registered.key;
            self.args.tracker.spawn(async move {
                let result = request.send(&*check.invoke, Instant::now() + CHECK_TIMEOUT).await;
                let instance = check.id.clone();
                if !check.finish(result.is_ok()) {
                    return;
                }
                let space = &record.space;
                let function = &record.function_id;
                let text = match result {
                    Ok(()) => {
                        tracing::info!(%space, %function, %instance, "instance is healthy again");
                        failures.clear(key);
                        "the instance is healthy again".to_owned()
                    }
                    Err(unhealthy) => {
                        let why = unhealthy.why;
                        tracing::warn!(%space, %function, %instance, cause = why, "instance is unhealthy");
                        let text = format!("the instance is unhealthy: {why}");
                        failures.add(key, FailureKind::HealthCheck, why);
                        text
                    }
                };
                outputs.add_notice(&record, Some(&instance), None, &text);
            });
        }
    }
}
