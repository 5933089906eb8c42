//! Hints at the cause of a failure, for all places that report a function's output.

use crate::function::{Function, Provider};

const HOST_PORTS: &str = "; if it connects to a service on the node's machine, the firewall refuses that unless the node's setting docker.host_ports lists the port";

/// Appends a hint about `docker.host_ports`, at most once, if a container's output shows a refused connection.
pub fn add_host_ports(message: &mut String, function: &Function, output: &str) {
    let output = output.to_lowercase();
    if matches!(function.provider, Provider::Container(_))
        && function.sandbox().network
        && (output.contains("connection refused") || output.contains("econnrefused"))
        && !message.contains(HOST_PORTS)
    {
        message.push_str(HOST_PORTS);
    }
}
