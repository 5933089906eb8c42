//! Hints at the cause of a failure, for all places that report a function's output.

use crate::function::{Function, Provider};

/// Begins the message of a failed start. The CLI omits a line of output that only repeats this message.
pub const START_FAILED: &str = "the instance did not start: ";

/// Introduces the output that a message quotes. The CLI omits the quote if it has printed that output.
pub const QUOTED_OUTPUT: &str = "; the end of its output: ";

const HOST_PORTS: &str = "; if it connects to a service on the node's machine, the firewall refuses that unless the node's setting docker.host_ports lists the port";

const REJECTED_LOGIN: &str = "; another service rejected the program's login: check the user and the password, and note that a database keeps the password of its first start";

/// How common databases and brokers report wrong credentials, in lower case.
const LOGIN_ERRORS: [&str; 5] = [
    "authentication failed",
    "access denied for user",
    "access_refused",
    "login failed for user",
    "wrongpass",
];

/// Whether a program's output shows that another service rejected its credentials. Hints about ports would then mislead.
pub fn shows_rejected_login(output: &str) -> bool {
    let output = output.to_lowercase();
    LOGIN_ERRORS.iter().any(|error| output.contains(error))
}

/// Appends a hint, at most once, if the output shows a rejected login, or a container's refused connection.
pub fn add_host_ports(message: &mut String, function: &Function, output: &str) {
    if shows_rejected_login(output) {
        if !message.contains(REJECTED_LOGIN) {
            message.push_str(REJECTED_LOGIN);
        }
        return;
    }
    let output = output.to_lowercase();
    if matches!(function.provider, Provider::Container(_))
        && function.sandbox().network
        && (output.contains("connection refused") || output.contains("econnrefused"))
        && !message.contains(HOST_PORTS)
    {
        message.push_str(HOST_PORTS);
    }
}
