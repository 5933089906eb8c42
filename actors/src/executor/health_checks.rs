//! The tasks that check the health of running instances.

use catalog::registry::RegisteredFunction;
use tokio::time::Instant;

use super::Incarnation;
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
            self.args.tracker.spawn(async move {
                let result = request.send(&*check.invoke, Instant::now() + CHECK_TIMEOUT).await;
                let instance = check.id.clone();
                if !check.finish(result.is_ok()) {
                    return;
                }
                let text = match result {
                    Ok(()) => "the instance is healthy again".to_owned(),
                    Err(unhealthy) => format!("the instance is unhealthy: {}", unhealthy.why),
                };
                let space = &record.space;
                let function = &record.function_id;
                tracing::info!(%space, %function, %instance, health = text, "health of instance changed");
                outputs.add_notice(&record, Some(&instance), None, &text);
            });
        }
    }
}
