//! Attributes a failed start to either the node or the function. Engines report both with status 500, so the message
//! decides. Only its beginning and end are matched, because it quotes the function's commands and paths.

use crate::Error;

/// The texts of the kernel's errors that no limit of a container causes.
const DISK_ERRORS: [&str; 3] = [
    "no space left on device",
    "disk quota exceeded",
    "input/output error",
];

/// Within the OCI runtime, the limits or the sandbox of the container cause these too.
const RESOURCE_ERRORS: [&str; 7] = [
    "read-only file system",
    "cannot allocate memory",
    "resource temporarily unavailable",
    "too many open files",
    "too many open files in system",
    "address already in use",
    "port is already allocated",
];

/// How the errors of a container's network begin, in Docker and in Podman.
const NETWORK_ERRORS: [&str; 7] = [
    "failed to set up container networking",
    "failed to create endpoint",
    "driver failed programming external connectivity",
    "no available ipv4 addresses",
    "no available addresses",
    "ipam error",
    "netavark",
];

/// Returns a node fault if the engine's error was caused by the node, or `None` if the function may be at fault.
pub(super) fn of_node(status: u16, message: &str) -> Option<Error> {
    let text = message.to_lowercase();
    // Docker and Podman append these to the errors of the OCI runtime.
    let text = text
        .trim_end_matches(": unknown")
        .trim_end_matches(": oci runtime error");
    let is_of_runtime = message.contains("OCI runtime");
    let ends_with_any = |errors: &[&str]| errors.iter().any(|error| text.ends_with(*error));
    let step = text.split_once("unable to start container process: ");
    let is_cgroup = text.starts_with("failed to create")
        && step.is_some_and(|(_, step)| step.starts_with("unable to apply cgroup configuration"));
    let is_fault = ends_with_any(&DISK_ERRORS)
        || (ends_with_any(&RESOURCE_ERRORS) && !is_of_runtime)
        || NETWORK_ERRORS.iter().any(|error| text.starts_with(*error))
        || is_cgroup;
    // With a status from 400 to 499, the engine found the request invalid.
    (is_fault && !(400..500).contains(&status))
        .then(|| Error::node_fault(format!("the container engine reports: {message}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUNC: &str = "failed to create task for container: failed to create shim task: OCI runtime create failed: \
                        runc create failed: unable to start container process:";

    #[test]
    fn exhausted_machine_is_a_fault_of_the_node() {
        for message in [
            "mkdir /var/lib/docker/overlay2/1-init: no space left on device",
            "mkdir /var/lib/docker/containers/1: read-only file system",
            "failed to start shim: fork/exec /usr/bin/containerd-shim: resource temporarily unavailable: unknown",
            "no available IPv4 addresses on this network's address pools: hearth (1)",
            "driver failed programming external connectivity on endpoint a (1): iptables failed",
            "crun: write to `/run/a`: No space left on device: OCI runtime error",
            format!("{RUNC} unable to apply cgroup configuration: mkdir /sys/fs/cgroup/a: permission denied").as_str(),
        ] {
            assert!(of_node(500, message).is_some(), "{message}");
        }
    }

    #[test]
    fn command_limits_and_sandbox_are_no_fault_of_the_node() {
        for step in [
            "exec: \"no space left on device\": executable file not found in $PATH: unknown",
            "exec: \"unable to apply cgroup configuration\": executable file not found in $PATH",
            "container init was OOM-killed (memory limit too low?): unknown",
            "error during container init: mkdir /opt/a: read-only file system: unknown",
            "error during container init: cannot allocate memory: unknown",
        ] {
            assert!(of_node(500, &format!("{RUNC} {step}")).is_none(), "{step}");
        }
        assert!(of_node(400, "invalid signal: no space left on device").is_none());
    }
}
