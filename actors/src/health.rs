//! Sends health checks to instances. See docs/adr/0075.

use std::sync::Arc;
use std::time::Duration;

use catalog::Registry;
use protocol::invocation::{Body, Call, TraceContext};
use protocol::{Deadline, Domain, Function, Hop, Invocation, InvocationId, Reply};
use providers::{Error, Invoke, Launch, LaunchSpec, LaunchedInstance};
use support::Backoff;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

/// The timeout for checking a running instance.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a new instance may return an unexpected status. 502, 503 and 504 are exempt, since they mean that it is not
/// ready yet.
const WRONG_STATUS_PATIENCE: Duration = Duration::from_secs(2);

const PAUSES: Backoff = Backoff::capped(Duration::from_millis(20), Duration::from_millis(500));

const EVICTED: &str =
    "it was evicted before it became ready, because another space needed capacity on the node";

/// The health check of a function.
#[derive(Debug, Clone)]
pub(crate) struct HealthRequest {
    function: Arc<Function>,
    call: Arc<Call>,
}

/// Why a check failed.
#[derive(Debug)]
pub(crate) struct Unhealthy {
    pub(crate) why: String,
    is_wrong_status: bool,
}

impl HealthRequest {
    /// `None` for a function without `health`.
    pub(crate) fn of(function: &Arc<Function>, registry: &Registry) -> Option<Self> {
        let path = function.health.as_deref()?;
        let of_domain = || {
            let domains = registry.table::<Domain>().of_space(function.space.as_str());
            let own = domains.filter(|domain| domain.record.function_id == function.function_id);
            own.map(|domain| domain.record.name.host()).min()
        };
        let host = function.health_host.as_deref().or_else(of_domain);
        Some(Self {
            function: Arc::clone(function),
            call: Arc::new(Call::check(path, host)),
        })
    }

    /// Sends one request.
    pub(crate) async fn send(
        &self,
        instance: &dyn Invoke,
        until: Instant,
    ) -> Result<(), Unhealthy> {
        let invocation = Invocation {
            id: InvocationId::random(),
            space: self.function.space.clone(),
            function_id: self.function.function_id.clone(),
            payload: bytes::Bytes::new(),
            content_type: String::new(),
            call: Some(Arc::clone(&self.call)),
            deadline: Deadline::at(until.into_std()),
            hop: Hop::Direct,
            trace: TraceContext::default(),
        };
        let path = &self.call.target;
        let (why, is_wrong_status) =
            match timeout_at(until, instance.invoke(&self.function, &invocation)).await {
                Ok(Ok(reply)) if (200..300).contains(&reply.status) => return Ok(()),
                Ok(Ok(reply)) => (
                    self.describe_wrong_status(&reply),
                    !(502..=504).contains(&reply.status),
                ),
                // The provider would blame `limits.timeoutMs` for the deadline of the check.
                Ok(Err(Error::TimedOut { .. })) | Err(_) => {
                    (format!("GET {path} got no answer in time"), false)
                }
                Ok(Err(error)) => (format!("GET {path} failed: {error}"), false),
            };
        Err(Unhealthy {
            why,
            is_wrong_status,
        })
    }

    fn describe_wrong_status(&self, reply: &Reply) -> String {
        let path = &self.call.target;
        let mut why = format!("GET {path} answered {}, expected 2xx", reply.status);
        if let Body::Whole(body) = &reply.body {
            protocol::hint::add_host_ports(
                &mut why,
                &self.function,
                &String::from_utf8_lossy(body),
            );
        }
        why
    }

    /// Repeats the request until a new instance passes.
    async fn wait_until_passed(
        &self,
        instance: &dyn Invoke,
        mut until: Instant,
    ) -> Result<(), String> {
        let deadline = until;
        let mut pauses = PAUSES;
        loop {
            let Err(unhealthy) = self.send(instance, deadline).await else {
                return Ok(());
            };
            if unhealthy.is_wrong_status {
                until = until.min(Instant::now() + WRONG_STATUS_PATIENCE);
            }
            let next = Instant::now() + pauses.next_pause();
            if next + PAUSES.exact_pause_at(u32::MAX) >= until || !instance.is_listening() {
                return Err(unhealthy.why);
            }
            sleep_until(next).await;
        }
    }
}

/// Starts an instance and waits `until` a deadline for its health check to pass, if it has one. `cancel` evicts the
/// start.
///
/// # Errors
/// Returns the cause, and the instance if it is running. The caller must stop that instance.
pub(crate) async fn start_healthy(
    launch: &dyn Launch,
    spec: LaunchSpec,
    health: Option<HealthRequest>,
    until: Instant,
    cancel: &CancellationToken,
    on_listening: impl FnOnce(),
) -> Result<LaunchedInstance, (Error, Option<Box<LaunchedInstance>>)> {
    let Some(started) = cancel.run_until_cancelled(launch.start(spec)).await else {
        let why = EVICTED.to_owned();
        return Err((Error::StartFailed { why }, None));
    };
    let mut launched = started.map_err(|error| (error, None))?;
    let Some(health) = health else {
        return Ok(launched);
    };
    on_listening();
    let began = Instant::now();
    let passed = cancel
        .run_until_cancelled(health.wait_until_passed(&*launched.invoke, until))
        .await;
    if let Err(why) = passed.unwrap_or_else(|| Err(EVICTED.to_owned())) {
        return Err((
            Error::NotReady {
                cause: why.clone(),
                why,
            },
            Some(Box::new(launched)),
        ));
    }
    *launched.phases.ready.get_or_insert(0) +=
        u64::try_from(began.elapsed().as_micros()).unwrap_or(0);
    Ok(launched)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixtures::function;

    #[test]
    fn refused_connection_in_the_response_names_host_ports() {
        let fields = json!({"type": "container", "provider": {"image": "i"}, "health": "/up"});
        let function = Arc::new(function("web", &fields));
        let request = HealthRequest::of(&function, &Registry::default()).unwrap();
        for (body, has_hint) in [("database: Connection refused", true), ("starting", false)] {
            let why = request.describe_wrong_status(&Reply {
                status: 503,
                body: Body::Whole(body.into()),
                ..Reply::default()
            });
            assert_eq!(why.contains("docker.host_ports"), has_hint, "{why}");
        }
    }
}
