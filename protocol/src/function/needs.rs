//! Service discovery: the ports at which a function accepts connections from its space, `needs`, and the default of
//! `sandbox.shortNames`. See docs/adr/0017.

use super::{Contract, Function, Invalid, Provider};
use crate::id::FunctionId;

const NEEDS_MAX: usize = 16;
const PORTS_MAX: usize = 64;
/// The most aliases of one function.
pub const ALIASES_MAX: usize = 16;
/// The longest label of a DNS name.
pub const ALIAS_BYTES_MAX: usize = 63;

/// Names that `/etc/hosts` already has in one of the runtimes.
pub const RESERVED_HOSTS: [&str; 4] = ["localhost", "ip6-localhost", "ip6-loopback", "sandbox"];

impl Function {
    /// The port on which a container with the `http` contract listens if its record names none.
    pub const PORT_DEFAULT: u16 = 8080;

    /// The `port` of a container worker. It is the private port that shows when the worker is ready.
    pub fn private_port(&self) -> Option<u16> {
        match &self.provider {
            Provider::Container(container) if self.worker => container.port,
            _ => None,
        }
    }

    /// `provider.ports`. Empty for other types than `container`.
    pub fn ports(&self) -> &[u16] {
        match &self.provider {
            Provider::Container(container) => &container.ports,
            _ => &[],
        }
    }

    /// Whether every TCP port of the function is a private port.
    pub fn has_all_ports(&self) -> bool {
        self.container()
            .is_some_and(|container| container.all_ports)
    }

    /// The function's further private names.
    pub fn aliases(&self) -> &[FunctionId] {
        self.container().map_or(&[], |container| &container.aliases)
    }

    /// Whether the node sets `$PORT` for the function's instances.
    pub fn has_port_variable(&self) -> bool {
        self.container()
            .is_none_or(|container| container.port_variable != Some(false))
    }

    /// The private ports that the record lists.
    pub fn private_ports(&self) -> impl Iterator<Item = u16> {
        let listed = self.ports();
        let unlisted = self.private_port().filter(|port| !listed.contains(port));
        unlisted.into_iter().chain(listed.iter().copied())
    }

    /// Whether the function is reachable as `NAME.internal` on this port.
    pub fn has_private_port(&self, port: u16) -> bool {
        self.has_all_ports() || self.private_ports().any(|private| private == port)
    }

    /// Whether the function is reachable as `NAME.internal`.
    pub fn has_private_name(&self) -> bool {
        self.has_all_ports() || self.private_ports().next().is_some()
    }

    /// Validates `needs`, and the function's private ports and names.
    pub(super) fn check_needs(&self) -> Result<(), Invalid> {
        let id = &self.function_id;
        let count = self.needs.len();
        if count > NEEDS_MAX {
            return Err(Invalid(format!(
                "needs has {count} entries, expected at most {NEEDS_MAX}"
            )));
        }
        if self.needs.contains(id) {
            return Err(Invalid(format!(
                "needs has \"{id}\", but a function cannot depend on itself"
            )));
        }
        self.check_ports()?;
        self.check_aliases()
    }

    fn check_aliases(&self) -> Result<(), Invalid> {
        let aliases = self.aliases();
        let reject = |why: String| Err(Invalid(format!("provider.aliases {why}")));
        if !aliases.is_empty() && !self.has_private_name() {
            return reject("is set, but the function has no private ports; set `ports`".to_owned());
        }
        if aliases.len() > ALIASES_MAX {
            let count = aliases.len();
            return reject(format!(
                "has {count} entries, expected at most {ALIASES_MAX}"
            ));
        }
        for (index, alias) in aliases.iter().enumerate() {
            let name = alias.as_str();
            let is_same = |other: &str| other.eq_ignore_ascii_case(name);
            // A name with a dot could capture the connections to a public host.
            if name.contains('.')
                || name.len() > ALIAS_BYTES_MAX
                || RESERVED_HOSTS.into_iter().any(is_same)
            {
                return reject(format!(
                    "has \"{name}\", expected at most {ALIAS_BYTES_MAX} characters without a dot, and none of {}",
                    RESERVED_HOSTS.join(", ")
                ));
            }
            let mut earlier = aliases[..index].iter().chain([&self.function_id]);
            if earlier.any(|other| is_same(other.as_str())) {
                return reject(format!(
                    "has \"{name}\", which already is a name of this function"
                ));
            }
        }
        Ok(())
    }

    fn check_ports(&self) -> Result<(), Invalid> {
        let ports = self.ports();
        let reject = |why: String| Err(Invalid(format!("provider.ports {why}")));
        if (self.has_all_ports() || !ports.is_empty()) && self.contract() != Some(Contract::Http) {
            return reject(
                "is set, but applies only to servers and workers, which have the http contract"
                    .to_owned(),
            );
        }
        if ports.len() > PORTS_MAX {
            let count = ports.len();
            return reject(format!("has {count} entries, expected at most {PORTS_MAX}"));
        }
        for (index, port) in ports.iter().enumerate() {
            if *port == 0 {
                return reject("has 0, expected ports from 1 to 65535".to_owned());
            }
            if ports[..index].contains(port) {
                return reject(format!("has {port} twice, expected each port once"));
            }
        }
        Ok(())
    }
}

/// Checks that no alias of two different functions of a space equals a name of the other, in any letter case.
///
/// # Errors
/// Names the field of `function` that causes the clash.
pub fn check_alias_clash(function: &Function, other: &Function) -> Result<(), Invalid> {
    let id = &function.function_id;
    let other_id = &other.function_id;
    if id == other_id {
        return Ok(());
    }
    let is_same = |first: &FunctionId, second: &FunctionId| {
        first.as_str().eq_ignore_ascii_case(second.as_str())
    };
    let is_alias_of_other =
        |name: &FunctionId| other.aliases().iter().any(|alias| is_same(alias, name));
    let mut aliases = function.aliases().iter();
    if let Some(alias) = aliases.find(|alias| is_same(alias, other_id) || is_alias_of_other(alias))
    {
        return Err(Invalid(format!(
            "provider.aliases has \"{alias}\", which is a name of function {other_id}; expected a name that is unique in the space"
        )));
    }
    if is_alias_of_other(id) {
        return Err(Invalid(format!(
            "functionId is \"{id}\", which is an alias of function {other_id}; expected a name that is unique in the space"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(mut provider: Value, mut record: Value) -> Result<Function, Invalid> {
        provider["image"] = json!("a");
        record["type"] = json!("container");
        record["provider"] = provider;
        Function::parse("default", Some("f"), record.to_string().as_bytes())
    }

    #[test]
    fn only_a_worker_has_its_port_as_a_private_one() {
        for (worker, provider, expected) in [
            (false, json!({"port": 80}), &[][..]),
            (false, json!({"port": 80, "ports": [81]}), &[81]),
            (true, json!({}), &[]),
            (true, json!({"ports": [81]}), &[81]),
            (true, json!({"port": 80, "ports": [81]}), &[80, 81]),
            (true, json!({"port": 80, "ports": [81, 80]}), &[81, 80]),
        ] {
            let function = parse(provider, json!({"worker": worker})).unwrap();
            assert_eq!(Vec::from_iter(function.private_ports()), expected);
            assert_eq!(function.has_private_name(), !expected.is_empty());
        }
    }

    #[test]
    fn invalid_ports_are_rejected() {
        let many = Vec::from_iter(1..=65);
        for (provider, expected) in [
            (json!({"ports": [80, 0]}), "has 0"),
            (json!({"ports": [80, 81, 80]}), "has 80 twice"),
            (json!({"ports": many}), "has 65 entries"),
            (json!({"ports": [65536]}), "65536"),
            (json!({"ports": [80], "contract": "stdio"}), "is set"),
            (json!({"ports": [80], "contract": "lambda"}), "is set"),
        ] {
            let Invalid(why) = parse(provider, json!({})).unwrap_err();
            assert!(why.contains("ports") && why.contains(expected), "{why}");
        }
    }
}
