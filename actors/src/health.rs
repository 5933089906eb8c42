//! Checks the health of instances, with a request or a command. See docs/adr/0075.

mod command;

use std::sync::Arc;
use std::time::Duration;

use catalog::Registry;
use catalog::registry::RegisteredFunction;
use protocol::invocation::{Body, Call, TraceContext};
use protocol::{Deadline, Domain, Function, Hop, InstanceId, Invocation, InvocationId, Reply};
use providers::{Error, Invoke, Launch, LaunchSpec, LaunchedInstance, Secrets, StartActivity};
use support::Backoff;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::secrets::SecretResolver;

/// The timeout for checking a running instance with a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a request that passed.
pub(crate) const REQUEST_INTERVAL: Duration = Duration::from_secs(5);

/// How long a new instance may fail in a way that is unlikely to change.
const MISCONFIGURED_PATIENCE: Duration = Duration::from_secs(2);

const PAUSES: Backoff = Backoff::capped(Duration::from_millis(20), Duration::from_millis(500));

const EVICTED: &str =
    "it was evicted before it became ready, because another space needed capacity on the node";

/// The health check of a function.
#[derive(Debug, Clone)]
pub(crate) enum HealthProbe {
    Request(HealthRequest),
    /// Runs the `healthCommand` of this record.
    Command(Arc<Function>),
}

/// The instance that a probe checks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProbeTarget<'a> {
    pub(crate) launch: &'a dyn Launch,
    pub(crate) id: &'a InstanceId,
    pub(crate) invoke: &'a dyn Invoke,
    /// See [`HealthProbe::secrets`].
    pub(crate) secrets: &'a Arc<Secrets>,
}

/// The request to a function's `health` path.
#[derive(Debug, Clone)]
pub(crate) struct HealthRequest {
    function: Arc<Function>,
    call: Arc<Call>,
}

/// What [`start_healthy`] reports before it returns.
#[derive(Debug, Clone, Copy)]
pub(crate) enum StartProgress {
    /// The start has stopped or resumed using the CPU.
    Activity(StartActivity),
    /// The instance accepts connections, and waits for its first health check to pass.
    Listening,
}

/// Why a check failed.
#[derive(Debug)]
pub(crate) struct Unhealthy {
    pub(crate) why: String,
    pub(crate) kind: UnhealthyKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnhealthyKind {
    /// The instance may pass later.
    NotReady,
    /// The check itself seems to be wrong: its status is not one of a starting server, or its program cannot be run.
    Misconfigured,
    /// The command did not exit in time.
    TimedOut,
    /// The node could not run the check, which says nothing about the instance.
    Inconclusive,
}

impl HealthProbe {
    /// `None` for a function without a health check.
    pub(crate) fn of(function: &Arc<Function>, registry: &Registry) -> Option<Self> {
        if function.health_command.is_empty() {
            HealthRequest::of(function, registry).map(Self::Request)
        } else {
            Some(Self::Command(Arc::clone(function)))
        }
    }

    /// The pause after a check that passed.
    pub(crate) fn interval(&self) -> Duration {
        match self {
            Self::Request(_) => REQUEST_INTERVAL,
            Self::Command(_) => command::INTERVAL,
        }
    }

    /// Decrypts the secrets that the check needs.
    pub(crate) async fn secrets(
        &self,
        resolver: &SecretResolver,
        registered: &RegisteredFunction,
    ) -> Result<Arc<Secrets>, Error> {
        match self {
            Self::Request(_) => Ok(Arc::default()),
            Self::Command(_) => resolver.open(registered).await,
        }
    }

    /// Checks a running instance once.
    pub(crate) async fn check(&self, target: ProbeTarget<'_>) -> Result<(), Unhealthy> {
        let timeout = match self {
            Self::Request(_) => REQUEST_TIMEOUT,
            Self::Command(_) => command::TIMEOUT,
        };
        self.check_until(target, Instant::now() + timeout).await
    }

    async fn check_until(&self, target: ProbeTarget<'_>, until: Instant) -> Result<(), Unhealthy> {
        match self {
            Self::Request(request) => request.send(target.invoke, until).await,
            Self::Command(function) => command::run(function, target, until).await,
        }
    }

    /// Repeats the check until a new instance passes.
    pub(crate) async fn wait_until_passed(
        &self,
        target: ProbeTarget<'_>,
        mut until: Instant,
    ) -> Result<(), String> {
        let deadline = until;
        let mut pauses = PAUSES;
        let mut last = None;
        loop {
            let Err(unhealthy) = self.check_until(target, deadline).await else {
                return Ok(());
            };
            if unhealthy.kind == UnhealthyKind::Misconfigured {
                until = until.min(Instant::now() + MISCONFIGURED_PATIENCE);
            }
            // A command that the deadline or the instance's exit has cut short explains less than the one before it.
            let has_stopped = !target.invoke.is_listening();
            let is_late = unhealthy.kind == UnhealthyKind::TimedOut && Instant::now() >= deadline;
            let is_command = matches!(self, Self::Command(_));
            let mut why = match last {
                Some(last) if is_late || (has_stopped && is_command) => last,
                _ => unhealthy.why,
            };
            if has_stopped && is_command {
                why.insert_str(0, "the instance exited before it became healthy; ");
            }
            let next = Instant::now() + pauses.next_pause();
            if next + PAUSES.exact_pause_at(u32::MAX) >= until || has_stopped {
                return Err(why);
            }
            last = Some(why);
            sleep_until(next).await;
        }
    }
}

impl HealthRequest {
    /// `None` for a function without `health`.
    fn of(function: &Arc<Function>, registry: &Registry) -> Option<Self> {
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
    async fn send(&self, instance: &dyn Invoke, until: Instant) -> Result<(), Unhealthy> {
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
                    !self.function.may_be_starting(reply.status),
                ),
                // The provider would blame `limits.timeoutMs` for the deadline of the check.
                Ok(Err(Error::TimedOut { .. })) | Err(_) => {
                    (format!("GET {path} got no answer in time"), false)
                }
                Ok(Err(error)) => (format!("GET {path} failed: {error}"), false),
            };
        let kind = if is_wrong_status {
            UnhealthyKind::Misconfigured
        } else {
            UnhealthyKind::NotReady
        };
        Err(Unhealthy { why, kind })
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
}

/// Starts an instance and waits `until` a deadline for its health check to pass, if it has one. `cancel` evicts the
/// start.
///
/// # Errors
/// Returns the cause, and the instance if it is running. The caller must stop that instance.
pub(crate) async fn start_healthy(
    launch: &dyn Launch,
    spec: LaunchSpec,
    health: Option<HealthProbe>,
    until: Instant,
    cancel: &CancellationToken,
    report: impl Fn(StartProgress) + Send + Sync,
) -> Result<LaunchedInstance, (Error, Option<Box<LaunchedInstance>>)> {
    let secrets = Arc::clone(&spec.secrets);
    let observer = |activity| report(StartProgress::Activity(activity));
    let start = launch.start_observed(spec, &observer);
    let Some(started) = cancel.run_until_cancelled(start).await else {
        let why = EVICTED.to_owned();
        return Err((Error::StartFailed { why }, None));
    };
    let mut launched = started.map_err(|error| (error, None))?;
    let Some(health) = health else {
        return Ok(launched);
    };
    report(StartProgress::Listening);
    let began = Instant::now();
    let target = ProbeTarget {
        launch,
        id: &launched.id,
        invoke: &*launched.invoke,
        secrets: &secrets,
    };
    let passed = cancel
        .run_until_cancelled(health.wait_until_passed(target, until))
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
