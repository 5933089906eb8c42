//! Code shared by the two runtimes for `container` functions: the Docker engine and the native runtime.

#[cfg(any(feature = "docker", feature = "native"))]
pub(crate) mod bytecode;
pub(crate) mod credentials;
#[cfg(any(feature = "docker", feature = "native"))]
pub(crate) mod diagnosis;
pub(crate) mod disk;
pub(crate) mod firewall;
#[cfg(any(feature = "docker", feature = "native"))]
pub(crate) mod package;
pub(crate) mod probe;
pub(crate) mod programs;
pub(crate) mod reference;
#[cfg(any(feature = "docker", feature = "native"))]
pub(crate) mod registry;
#[cfg(any(feature = "docker", feature = "native"))]
pub(crate) mod sleep;
#[cfg(any(feature = "docker", feature = "native"))]
pub(crate) mod stored;
pub(crate) mod user;
#[cfg(any(feature = "docker", feature = "native"))]
pub(crate) mod volumes;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use blob_store::Packages;
use config::settings::{ContainersSettings, DockerSettings};
use http_client::OutboundPolicy;
use protocol::function::{ContainerProvider, Contract, Provider, SECRETS_VARIABLE};
use protocol::hint::QUOTED_OUTPUT;
use protocol::{Function, Generation, NodeId, Phases};
use providers::{PrivateNames, Secrets};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::firewall::BlockedDestinations;
use crate::callers::{Callers, InstanceToken};
use crate::private_names::{self, HostEntry, NameRuntime, Names};
use crate::{AnswerLimits, Error, Lambda, Outputs, SecretDirs};

pub(crate) use contracts::ready::micros;

/// The settings and dependencies of a container runtime.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The settings of the section `docker`.
    pub settings: DockerSettings,
    /// The settings of the section `containers`.
    pub containers: ContainersSettings,
    /// Destinations on other machines that containers must not reach.
    pub blocked: BlockedDestinations,
    /// Restricts the addresses of registries. `None` allows all.
    pub outbound: Option<Arc<OutboundPolicy>>,
    /// Receives the bridges whose firewall rules could not be set, each with the error.
    pub firewall_failures: watch::Sender<BTreeMap<String, String>>,
    /// The grace period between the stop signal and the kill.
    pub stop_grace: Duration,
    /// Response size limits and idle timeout.
    pub answer_limits: AnswerLimits,
    /// The id of the cluster.
    pub cluster: String,
    /// The id of this node.
    pub node: NodeId,
    /// The incarnation of this node.
    pub generation: Generation,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// Where the output of functions goes.
    pub outputs: Outputs,
    /// Which instances may call the node.
    pub callers: Callers,
    /// Creates and removes the files of secrets.
    pub secrets: SecretDirs,
    /// The node's settings for functions of the `lambda` contract.
    pub lambda: Lambda,
    /// The zip archives of functions; without them, such functions do not start.
    pub packages: Option<Packages>,
    /// Tracks the runtime's background tasks.
    pub tasks: TaskTracker,
    /// Cancels the runtime's background tasks.
    pub stop: CancellationToken,
}

impl Setup {
    pub(crate) fn start_names(&self, relay: Arc<dyn PrivateNames>, runtime: impl NameRuntime) {
        let args = private_names::Args {
            relay,
            inner_port: self.callers.port(),
            data_dir: self.data_dir.clone(),
            outputs: self.outputs.clone(),
            tasks: self.tasks.clone(),
            stop: self.stop.clone(),
        };
        self.callers
            .names()
            .get_or_init(|| Names::start(args, Arc::new(runtime)));
    }

    /// The private names for `/etc/hosts` of a new container.
    pub(crate) async fn private_hosts(&self, function: &Function) -> Result<Vec<HostEntry>, Error> {
        match self.callers.names().get() {
            Some(names) if function.sandbox().network => Box::pin(names.prepare(function)).await,
            _ => Ok(Vec::new()),
        }
    }
}

/// How the names of all bridges begin.
pub(crate) const BRIDGE_PREFIX: &str = "hth";
/// The port an instance listens on when its record names none.
pub(crate) const PORT_DEFAULT: u16 = Function::PORT_DEFAULT;
/// Where a container finds the files of its secrets.
pub(crate) const SECRETS_DIR: &str = "/run/secrets";

/// How often the machine's DNS settings are read.
pub(crate) const NAME_SERVERS_INTERVAL: Duration = Duration::from_secs(5);

/// The default of a durable function, as on AWS. Python's SDK starts a thread for each item of a map.
const WORKFLOW_THREADS: i64 = 1024;

/// How the C library, Python and Java report that they cannot start a thread or process, in lower case.
const THREAD_ERRORS: [&str; 3] = [
    "resource temporarily unavailable",
    "can't start new thread",
    "unable to create native thread",
];

/// The variables of the `lambda` contract that describe the image and not the instance.
const LAMBDA_DEFAULTS: [&str; 4] = [
    "TZ",
    "LAMBDA_TASK_ROOT",
    "LAMBDA_RUNTIME_DIR",
    "AWS_LAMBDA_NODEJS_WORKER_COUNT",
];

/// Whether an interface of this machine is the bridge of a network of function containers, of any cluster.
pub fn is_bridge(interface: &str) -> bool {
    interface.starts_with(BRIDGE_PREFIX)
}

/// The part of a function's record that describes its container.
///
/// # Errors
/// When the function is of another type.
pub(crate) fn provider(function: &Function) -> Result<&ContainerProvider, Error> {
    match &function.provider {
        Provider::Container(container) => Ok(container),
        _ => Err(Error::StartFailed {
            why: format!(
                "a function of type {} does not run in a container",
                function.type_name()
            ),
        }),
    }
}

/// The port on which the instances of a function listen.
pub(crate) fn port(function: &Function) -> u16 {
    match &function.provider {
        Provider::Container(container) => container.port.unwrap_or(PORT_DEFAULT),
        _ => PORT_DEFAULT,
    }
}

/// The most processes and threads of an instance.
pub(crate) fn pids_max(setup: &Setup, function: &Function) -> i64 {
    threads_of(function, setup.settings.pids_max, setup.lambda.threads_max)
}

fn threads_of(function: &Function, default: i64, threads_max: u32) -> i64 {
    let allowed = default.max(threads_max.into());
    match function.threads() {
        Some(threads) => allowed.min(threads.into()),
        None if function.is_durable() => WORKFLOW_THREADS.clamp(default, allowed),
        None => default,
    }
}

/// Returns the variables that the node adds to the image's environment, as `NAME=VALUE`. If a name repeats, the last
/// entry wins.
///
/// # Errors
/// Fails if the function is not a container, or a secret variable is not UTF-8.
pub(crate) fn environment(
    function: &Function,
    secrets: &Secrets,
    contract: Contract,
    token: Option<&InstanceToken>,
    lambda_variables: &[(&'static str, String)],
) -> Result<Vec<String>, Error> {
    let configured = provider(function)?.env.iter();
    let identity = crate::callers::identity_variables(function);
    let mut env = Vec::from(identity.map(|(name, value)| format!("{name}={value}")));
    env.extend(configured.map(|(name, value)| format!("{name}={}", secrets.fill(value))));
    let of_token = token.into_iter().flat_map(InstanceToken::variables);
    env.extend(of_token.map(|(name, value)| format!("{name}={value}")));
    match contract {
        Contract::Http | Contract::Stdio if !function.has_port_variable() => {}
        Contract::Http | Contract::Stdio => env.push(format!("PORT={}", port(function))),
        Contract::Lambda => {
            let variables = lambda_variables.iter();
            env.extend(variables.map(|(name, value)| format!("{name}={value}")));
        }
    }
    if !secrets.files.is_empty() {
        env.push(format!("{SECRETS_VARIABLE}={SECRETS_DIR}"));
    }
    for (name, value) in &secrets.env {
        let value = std::str::from_utf8(value.expose()).map_err(|_| Error::StartFailed {
            why: format!(
                "the secret for variable {name} is not valid UTF-8; pass it as a file instead"
            ),
        })?;
        env.push(format!("{name}={value}"));
    }
    Ok(env)
}

/// Removes the node's `lambda` contract variables that the function's own image already sets in its `NAME=VALUE`
/// entries.
pub(crate) fn prefer_image_variables(
    function: &Function,
    variables: &mut Vec<(&'static str, String)>,
    image_env: &[String],
) {
    // The base image of a zip function stands for AWS's environment, and is not the user's.
    if function.package().is_some() {
        return;
    }
    let names = image_env.iter().filter_map(|entry| entry.split_once('='));
    for (name, _) in names.filter(|(name, _)| LAMBDA_DEFAULTS.contains(name)) {
        variables.retain(|(other, _)| *other != name);
    }
}

/// Names the phase that took too long.
pub(crate) fn start_timeout_error(phases: &Phases) -> Error {
    let what = match (phases.create, phases.start) {
        (None, _) => "was not created",
        (Some(_), None) => "was not started",
        (Some(_), Some(_)) => "was not ready",
    };
    Error::StartFailed {
        why: format!("the container {what} in time"),
    }
}

/// Builds the error of a failed start. Names the setting that may be the cause.
pub(crate) fn start_failed(function: &Function, why: &str, tail: &str) -> Error {
    let output = if tail.is_empty() {
        String::new()
    } else {
        format!("{QUOTED_OUTPUT}{tail}")
    };
    let mut hints = String::new();
    let sandbox = function.sandbox();
    let text = format!("{why}{output}").to_lowercase();
    if text.contains("bind source path does not exist") {
        let setting = if text.contains("/packages/trees/") {
            "node.data_dir"
        } else {
            "secrets.dir"
        };
        hints = format!(
            "; the container engine cannot access this node's {setting}: both must see it at the same path"
        );
    }
    if why.starts_with("nothing listened") && !protocol::hint::shows_rejected_login(tail) {
        hints.push_str("; listen on 0.0.0.0:$PORT, not on 127.0.0.1 or localhost, or set the field `port` to the program's port");
    }
    // An engine removes the cgroup of a container that has exited, so only the output is left.
    if !why.contains("limits.threads") && THREAD_ERRORS.iter().any(|error| text.contains(error)) {
        hints.push_str("; the program may have reached limits.threads");
    }
    if why.contains("exit code 0") && function.contract() == Some(Contract::Http) {
        hints.push_str("; the program must stay in the foreground, not become a daemon");
    }
    if tail.contains("$PORT") {
        hints.push_str("; $PORT in a command is expanded only by a shell, such as sh -c");
    }
    if text.contains("permission denied") {
        hints.push_str("; to write a file, the program's user must own its directory");
    }
    let hint = if sandbox.read_only_root && text.contains("read-only file system") {
        Some("sandbox.readOnlyRoot forbids writing")
    } else if text.contains("operation not permitted") || text.contains("permission denied") {
        Some(if function.ineffective_capability().is_some() {
            "in the native runtime, some of the listed sandbox.capabilities need sandbox.userNamespace = false"
        } else {
            "the container has only the capabilities in sandbox.capabilities, and programs such as sudo cannot gain others"
        })
    } else if !sandbox.network
        && (text.contains("network is unreachable") || text.contains("name resolution"))
    {
        Some("sandbox.network is false")
    } else {
        None
    };
    if let Some(hint) = hint {
        hints.push_str("; the sandbox may be the reason: ");
        hints.push_str(hint);
    }
    // Do not search `why`: it may mention the node's own refused connection to the container.
    protocol::hint::add_host_ports(&mut hints, function, tail);
    Error::NotReady {
        why: format!("{why}{hints}{output}"),
        cause: format!("{why}{hints}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn durable_function_gets_the_threads_of_lambda_within_the_limits_of_its_node() {
        for (durable, own, (default, max), expected) in [
            (false, None, (256, 1024), 256),
            (true, None, (256, 1024), 1024),
            (true, None, (256, 9000), 1024),
            (true, None, (256, 300), 300),
            (true, None, (4096, 1024), 4096),
            (true, Some(64), (256, 1024), 64),
        ] {
            let provider = json!({"image": "i", "contract": "lambda"});
            let record = json!({"type": "container", "provider": provider, "durable": durable, "limits": {"threads": own}});
            let record = record.to_string();
            let function = Function::parse("default", Some("f"), record.as_bytes()).unwrap();
            assert_eq!(threads_of(&function, default, max), expected, "{record}");
        }
    }

    #[test]
    fn advice_for_a_failed_start_precedes_the_output() {
        let record = json!({
            "space": "default", "functionId": "f", "type": "container", "provider": {"image": "i"},
        });
        let function: Function = serde_json::from_value(record).unwrap();
        for (why, tail, advice) in [
            ("nothing listened on port 80", "up", "the field `port`"),
            ("it ended with exit code 0", "up", "foreground"),
            ("it ended with exit code 2", "bad port $PORT", "sh -c"),
            ("exit code 1", "can't start new thread", "limits.threads"),
        ] {
            let error = start_failed(&function, why, tail).to_string();
            let (cause, output) = error.split_once("; the end of its output: ").unwrap();
            assert!(cause.contains(advice), "{error}");
            assert_eq!(output, tail);
        }
    }

    #[test]
    fn refused_connection_in_the_output_names_host_ports() {
        let why = "nothing listened on port 8080 in time (Connection refused)";
        for (network, tail, has_hint) in [
            (true, "nc: can't connect: Connection refused", true),
            (true, "Error: connect ECONNREFUSED 192.0.2.1:5432", true),
            (true, "starting", false),
            (false, "Connection refused", false),
        ] {
            let record = json!({
                "space": "default", "functionId": "f", "type": "container",
                "sandbox": {"network": network}, "provider": {"image": "i"},
            });
            let function: Function = serde_json::from_value(record).unwrap();
            let error = start_failed(&function, why, tail).to_string();
            assert_eq!(error.contains("docker.host_ports"), has_hint, "{error}");
        }
    }
}
