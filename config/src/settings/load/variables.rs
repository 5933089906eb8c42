//! Decides which environment variables are settings of a node. Others have the same prefix: variables of Hearth for other purposes, and
//! those that Kubernetes and Docker set for services whose names begin with `hearth`.

use super::super::field::{Kind, Setting};
use super::super::{Settings, table};
use super::VARIABLE_PREFIX;

/// Hearth variables that are not settings: the URL and credentials passed to functions, CLI options, the settings file,
/// and variables of the project's scripts.
const NO_SETTINGS: [&str; 17] = [
    "HEARTH_URL",
    "HEARTH_TOKEN",
    "HEARTH_SECRETS",
    "HEARTH_FUNCTION",
    "HEARTH_API",
    "HEARTH_FUNCTIONS_API",
    "HEARTH_EVENTS_API",
    "HEARTH_CONTEXT",
    "HEARTH_TOKEN_FILE",
    "HEARTH_CREDENTIALS_FILE",
    "HEARTH_CA_FILE",
    "HEARTH_ALLOW_HTTP",
    "HEARTH_SPACE",
    "HEARTH_ENGINE",
    "HEARTH_SETTINGS_FILE",
    "HEARTH_BIN",
    "HEARTH_WORK",
];

/// The prefix of variables for the project's tests.
const TEST_PREFIX: &str = "HEARTH_TEST_";

/// The meaning of a variable for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VariableKind {
    /// A setting, or a misspelled one, which is rejected.
    Setting,
    /// Not a setting, but similar to one, so the node logs it.
    Unused,
    /// Not a setting.
    Other,
}

/// Classifies an environment variable by its name and value.
pub(super) fn classify(name: &str, value: &str) -> VariableKind {
    let Some(rest) = name.strip_prefix(VARIABLE_PREFIX) else {
        return VariableKind::Other;
    };
    if name.starts_with(TEST_PREFIX) || NO_SETTINGS.contains(&name) {
        return VariableKind::Other;
    }
    if is_known(&path(rest)) {
        return VariableKind::Setting;
    }
    if is_service_variable(rest, value) {
        return VariableKind::Unused;
    }
    // A setting with too few underscores, such as `HEARTH_NODE_NAME` for `HEARTH_NODE__NAME`.
    let is_short = || {
        let single = name.replace("__", "_");
        names()
            .iter()
            .any(|known| known.replace("__", "_") == single)
    };
    if rest.is_empty() || rest.contains("__") || is_short() {
        VariableKind::Setting
    } else {
        VariableKind::Unused
    }
}

/// The key of a variable, given without its prefix.
pub(super) fn path(rest: &str) -> Vec<String> {
    rest.split("__").map(str::to_ascii_lowercase).collect()
}

/// The names of the environment variables of all settings.
pub(super) fn names() -> Vec<String> {
    table::keys()
        .iter()
        .map(|key| table::variable(key))
        .collect()
}

fn is_known(path: &[String]) -> bool {
    let kind = path
        .iter()
        .try_fold(&Settings::KIND, |kind: &Kind, name| kind.under(name));
    kind.is_some()
}

/// Whether a variable is one of those that Kubernetes sets for each service
/// (<https://kubernetes.io/docs/concepts/services-networking/service/#environment-variables>), and Docker for each link
/// (<https://docs.docker.com/engine/network/links/#environment-variables>).
fn is_service_variable(rest: &str, value: &str) -> bool {
    // The added underscore makes the variables of a service called `hearth` match the same patterns.
    let name = format!("_{rest}");
    let is_port_of = |part: &str| {
        let (number, protocol) = part.split_once('_').unwrap_or((part, ""));
        let protocol = protocol.split('_').next().unwrap_or_default();
        number.parse::<u16>().is_ok() && matches!(protocol, "TCP" | "UDP" | "SCTP")
    };
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || (name.ends_with("_PORT") && value.contains("://"))
        || name
            .match_indices("_PORT_")
            .any(|(index, separator)| is_port_of(&name[index + separator.len()..]))
        || name.contains("_ENV_")
        || (name.ends_with("_NAME") && value.starts_with('/') && value[1..].contains('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_of_services_are_no_settings() {
        for (name, value) in [
            ("HEARTH_PORT", "tcp://10.0.0.11:3000"),
            ("HEARTH_PORT", "3000"),
            ("HEARTH_PORT_3000_TCP", "tcp://10.0.0.11:3000"),
            ("HEARTH_PORT_3000_TCP_PROTO", "tcp"),
            ("HEARTH_PORT_3000_TCP_PORT", "3000"),
            ("HEARTH_PORT_3000_TCP_ADDR", "10.0.0.11"),
            ("HEARTH_SERVICE_HOST", "10.0.0.11"),
            ("HEARTH_SERVICE_PORT", "3000"),
            ("HEARTH_SERVICE_PORT_HTTP", "3000"),
            ("HEARTH_NAME", "/web/hearth"),
            ("HEARTH_ENV_PATH", "/bin"),
            ("HEARTH_ENV_HEARTH_NODE__NAME", "n1"),
            ("HEARTH_FUNCTIONS_SERVICE_HOST", "10.0.0.12"),
            ("HEARTH_FUNCTIONS_PORT", "tcp://10.0.0.12:3000"),
            // Services named hearth-node, hearth-listen-inner and hearth--x.
            ("HEARTH_NODE_NAME", "/web/hearth-node"),
            ("HEARTH_LISTEN_INNER_PORT", "tcp://10.0.0.13:1"),
            ("HEARTH__X_SERVICE_HOST", "10.0.0.14"),
            ("HEARTH_VERSION", "1.2.3"),
        ] {
            assert_eq!(
                classify(name, value),
                VariableKind::Unused,
                "{name}={value}"
            );
        }
    }

    #[test]
    fn settings_and_misspelled_settings_are_recognised() {
        for (name, expected) in [
            ("HEARTH_NODE__NAME", VariableKind::Setting),
            ("HEARTH_LISTEN__INNER_PORT", VariableKind::Setting),
            ("HEARTH_DOCKER__REGISTRIES", VariableKind::Setting),
            ("HEARTH_NODE__NAMEN", VariableKind::Setting),
            ("HEARTH_AUHT__MODE", VariableKind::Setting),
            ("HEARTH_NODE_NAME", VariableKind::Setting),
            ("HEARTH_STORE_ETCD_ENDPOINTS", VariableKind::Setting),
            ("HEARTH_", VariableKind::Setting),
            ("HEARTH_URL", VariableKind::Other),
            ("HEARTH_TEST_SEED", VariableKind::Other),
            ("HEARTHS_PORT", VariableKind::Other),
            ("PATH", VariableKind::Other),
        ] {
            assert_eq!(classify(name, "x"), expected, "{name}");
        }
    }
}
