//! Builds the request that creates a container.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;

use bollard::models::{
    ContainerCreateBody, HostConfig, HostConfigLogConfig, Mount, MountType, ResourcesUlimits,
    RestartPolicy, RestartPolicyNameEnum,
};
use container::ReadOnlyDir;
use protocol::Function;
use protocol::function::Contract;

use super::{Docker, name, reach, seconds, volumes};
use crate::callers::InstanceToken;
use crate::containers::{SECRETS_DIR, environment, pids_max, port, provider};
use crate::private_names::HostEntry;
use crate::secrets::SecretDir;
use crate::{Error, LaunchSpec};

/// Size of each of the two files in which the engine keeps the end of a container's output, for error messages.
const LOG_FILE_SIZE: &str = "1m";
/// The capability to listen on ports below 1024.
const LOW_PORTS: &str = "NET_BIND_SERVICE";

/// The parameters of a container that its function's record does not have.
pub(super) struct ContainerParameters<'a> {
    /// The id of its image.
    pub(super) image: String,
    /// The id of its network, or `none`.
    pub(super) network: String,
    /// The name of a sandbox on that network, whose namespace it joins.
    pub(super) sandbox: Option<&'a str>,
    /// Where its port is published, if it is.
    pub(super) published: Option<SocketAddr>,
    /// The container's host name. With `None`, the engine chooses one.
    pub(super) hostname: Option<String>,
    /// The private names of its space.
    pub(super) hosts: &'a [HostEntry],
    /// The token with which it calls the node.
    pub(super) instance_token: Option<&'a InstanceToken>,
    /// The files of its secrets.
    pub(super) secrets: Option<&'a SecretDir>,
    /// The directories of its code and layers.
    pub(super) directories: Vec<ReadOnlyDir>,
    /// A file that replaces `/etc/passwd` of its image.
    pub(super) passwd: Option<&'a Path>,
    /// The environment variables of its contract.
    pub(super) variables: Vec<(&'static str, String)>,
}

/// Builds the request that creates a container.
///
/// # Errors
/// When the function has no container, or the value of a secret variable is not UTF-8.
pub(super) fn body(
    docker: &Docker,
    spec: &LaunchSpec,
    contract: Contract,
    parameters: ContainerParameters<'_>,
) -> Result<ContainerCreateBody, Error> {
    let function = &spec.function;
    let container = provider(function)?;
    let port = port(function);
    let env = environment(
        function,
        &spec.secrets,
        contract,
        parameters.instance_token,
        &parameters.variables,
    )?;
    let setup = &docker.shared.setup;
    let mut labels = name::container_labels(setup, (function, spec.key), contract, port);
    let mut network = parameters.network;
    if let Some(sandbox) = parameters.sandbox {
        labels.insert(name::labels::SANDBOX.to_owned(), sandbox.to_owned());
        network = format!("container:{sandbox}");
    }
    let directories = parameters.directories.iter();
    let mut mounts: Vec<_> = directories
        .map(|dir| mount(&dir.source, &dir.target))
        .collect();
    mounts.extend(parameters.secrets.map(|dir| mount(dir.path(), SECRETS_DIR)));
    for (name, path) in &spec.secrets.mounts {
        mounts.extend(
            parameters
                .secrets
                .map(|dir| mount(&dir.path().join(name), path)),
        );
    }
    mounts.extend(parameters.passwd.map(|file| mount(file, "/etc/passwd")));
    let mut hosts: Vec<_> = parameters
        .hosts
        .iter()
        .map(super::private_names::extra_host)
        .collect();
    // A container in a sandbox has the hosts of the sandbox.
    if contract == Contract::Lambda && parameters.sandbox.is_none() {
        hosts.extend(super::extensions::hosts());
    }
    mounts.extend(
        spec.volumes
            .iter()
            .map(|mount| volumes::mount(&mount.volume.disk, &mount.path)),
    );
    // A container with volumes may outlive the node, in which case the engine stops it at shutdown.
    let stop_timeout = function.stop_timeout().filter(|_| function.has_volumes());
    let is_stdio = contract == Contract::Stdio;
    Ok(ContainerCreateBody {
        image: Some(parameters.image),
        hostname: parameters.hostname,
        entrypoint: (!container.entrypoint.is_empty())
            .then(|| spec.secrets.fill_all(&container.entrypoint)),
        cmd: (!container.command.is_empty()).then(|| spec.secrets.fill_all(&container.command)),
        working_dir: container.working_directory.clone(),
        user: function.user().map(str::to_owned),
        env: Some(env),
        stop_timeout: stop_timeout.map(|timeout| seconds(timeout).into()),
        labels: Some(labels),
        exposed_ports: parameters.published.map(|_| vec![reach::port_name(port)]),
        tty: spec.terminal.map(|_| true),
        open_stdin: Some(is_stdio),
        stdin_once: Some(is_stdio),
        attach_stdin: Some(is_stdio),
        attach_stdout: Some(is_stdio),
        attach_stderr: Some(is_stdio),
        host_config: Some(HostConfig {
            console_size: spec
                .terminal
                .map(|size| vec![size.rows.into(), size.columns.into()]),
            mounts: (!mounts.is_empty()).then_some(mounts),
            extra_hosts: (!hosts.is_empty()).then_some(hosts),
            port_bindings: parameters.published.map(|at| reach::bindings(port, at)),
            ..host_config(docker, function, contract, network)
        }),
        ..ContainerCreateBody::default()
    })
}

/// A read-only mount of a directory or file of the node.
fn mount(source: &Path, target: &str) -> Mount {
    Mount {
        target: Some(target.into()),
        source: Some(source.to_string_lossy().into_owned()),
        typ: Some(MountType::BIND),
        read_only: Some(true),
        ..Mount::default()
    }
}

fn host_config(
    docker: &Docker,
    function: &Function,
    contract: Contract,
    network: String,
) -> HostConfig {
    let limits = function.limits();
    let sandbox = function.sandbox();
    let memory_bytes = i64::from(limits.memory_mb) * 1024 * 1024;
    #[expect(
        clippy::cast_possible_truncation,
        reason = "at most 1024 processors, so 2^40 at most"
    )]
    let nano_cpus = (docker.shared.engine.cpus(limits.cpus) * 1e9) as i64;
    // Output is read from a connection. The engine's files only keep its end, for the error of a failed start.
    let log_config = match contract {
        Contract::Stdio => HostConfigLogConfig {
            typ: Some("none".into()),
            config: None,
        },
        Contract::Http | Contract::Lambda => HostConfigLogConfig {
            typ: Some("json-file".into()),
            config: Some(HashMap::from([
                ("max-size".into(), LOG_FILE_SIZE.into()),
                ("max-file".into(), "2".into()),
            ])),
        },
    };
    let mut capabilities = sandbox.capabilities;
    // Linux refuses to run a file with a capability that the container lacks, and images give this one to web servers. It only
    // concerns the ports of the container's own network namespace.
    let has_it = capabilities
        .iter()
        .any(|name| name == "ALL" || name.ends_with(LOW_PORTS));
    if !has_it {
        capabilities.push(LOW_PORTS.into());
    }
    let open_files = docker
        .shared
        .engine
        .open_files()
        .map(|limit| ResourcesUlimits {
            name: Some("nofile".into()),
            soft: Some(limit),
            hard: Some(limit),
        });
    HostConfig {
        ulimits: open_files.map(|limit| vec![limit]),
        memory: Some(memory_bytes),
        // Equal to `memory`: no swap.
        memory_swap: Some(memory_bytes),
        shm_size: function.shm_mb().map(|size_mb| i64::from(size_mb) << 20),
        nano_cpus: Some(nano_cpus),
        pids_limit: Some(pids_max(&docker.shared.setup, function)),
        cap_drop: Some(vec!["ALL".into()]),
        cap_add: Some(capabilities),
        security_opt: Some(vec!["no-new-privileges".into()]),
        readonly_rootfs: Some(sandbox.read_only_root),
        tmpfs: sandbox
            .read_only_root
            .then(|| HashMap::from([("/tmp".to_owned(), temporary_files(memory_bytes))])),
        network_mode: Some(network),
        // With an init process, a function without signal handlers, like most, ends at once instead of after the grace period.
        init: Some(function.has_init()),
        restart_policy: Some(RestartPolicy {
            name: Some(RestartPolicyNameEnum::NO),
            maximum_retry_count: None,
        }),
        log_config: Some(log_config),
        ..HostConfig::default()
    }
}

/// The mount options of `/tmp` when the root file system is read-only. Its files count as the container's memory. Its size is
/// half of that, like the kernel's default for a machine, so a function that writes too much gets an error instead of being
/// killed. Programs may run from there, because libraries unpack native code to it.
fn temporary_files(memory_bytes: i64) -> String {
    format!("rw,exec,nosuid,nodev,mode=1777,size={}", memory_bytes / 2)
}
