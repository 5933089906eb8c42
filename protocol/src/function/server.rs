//! The fields of web servers and workers: `health`, `healthCommand`, `affinity` and `worker`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Contract, Function, Invalid};
use crate::id::InstanceKey;
use crate::invocation::Call;

/// The sticky session mechanism that keeps a domain's client on the same instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Affinity {
    /// The node sets a cookie that identifies the instance.
    Cookie,
}

impl Function {
    /// Whether this is a worker that must never have two replicas at once, such as a scheduler.
    pub fn is_single_worker(&self) -> bool {
        self.worker && self.scaling().max == 1
    }

    /// Whether a request or a command checks the health of its instances.
    pub fn has_health_check(&self) -> bool {
        self.health.is_some() || !self.health_command.is_empty()
    }

    /// Whether a check that gets this status should be repeated until the start timeout. A 500 usually means a broken
    /// program, so it counts only if the function asks for time to start.
    pub fn may_be_starting(&self, status: u16) -> bool {
        (502..=504).contains(&status) || (status == 500 && self.own_start_timeout().is_some())
    }

    /// The key under which nodes gossip a worker's replicas, across all its versions.
    pub fn copies_key(&self) -> InstanceKey {
        InstanceKey::hash([
            self.space.as_str().as_bytes(),
            self.function_id.as_str().as_bytes(),
        ])
    }

    pub(super) fn check_server(&self) -> Result<(), Invalid> {
        let refuse = |why: String| Err(Invalid(why));
        let of_servers = [
            ("health", self.health.is_some()),
            ("affinity", self.affinity.is_some()),
        ];
        let mut all = of_servers.into_iter().chain([
            ("worker", self.worker),
            ("healthCommand", !self.health_command.is_empty()),
        ]);
        if let Some((field, _)) =
            all.find(|(_, is_set)| *is_set && self.contract() != Some(Contract::Http))
        {
            return refuse(format!(
                "{field} is set, but is supported only for containers and processes with the http contract"
            ));
        }
        if let Some(path) = self
            .health
            .as_deref()
            .filter(|path| !Call::check(path, None).is_well_formed())
        {
            return refuse(format!(
                "health is {path:?}, expected a path such as /healthz"
            ));
        }
        self.check_health_command()?;
        if !self.has_init() && self.contract() == Some(Contract::Lambda) {
            return refuse(
                "sandbox.init is false, but the lambda contract needs the init process".into(),
            );
        }
        let is_host =
            |host: &str| !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic());
        if let Some(host) = self.health_host.as_deref().filter(|host| !is_host(host)) {
            return refuse(format!(
                "healthHost is {host:?}, expected a host name such as shop.example.com"
            ));
        }
        let scaling = self.scaling();
        let of_calls = [
            ("scaling.idleSeconds", scaling.idle.is_some()),
            ("scaling.freeze", scaling.freeze),
        ];
        match of_servers
            .into_iter()
            .chain(of_calls)
            .find(|(_, is_set)| *is_set && self.worker)
        {
            Some((field, _)) => refuse(format!(
                "{field} is set, but does not apply to a worker, which always runs and takes no calls"
            )),
            None => Ok(()),
        }
    }

    fn check_health_command(&self) -> Result<(), Invalid> {
        let words = &self.health_command;
        let why = match words.first() {
            None => return Ok(()),
            Some(program) if program.as_str().is_empty() => {
                "starts with an empty string, expected a program"
            }
            Some(_) if words.iter().any(|word| word.as_str().contains('\0')) => {
                "has a NUL character"
            }
            Some(_) if self.health.is_some() => "and health are both set, expected only one",
            Some(_) => return Ok(()),
        };
        Err(Invalid(format!("healthCommand {why}")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(contract: &str, mut fields: Value) -> Result<Function, Invalid> {
        (fields["type"], fields["provider"]) = (
            json!("container"),
            json!({"image": "a", "contract": contract}),
        );
        Function::parse("default", Some("f"), fields.to_string().as_bytes())
    }

    #[test]
    fn fields_that_make_no_sense_are_named() {
        for (contract, fields, expected) in [
            ("stdio", json!({"worker": true}), "worker is set"),
            ("lambda", json!({"health": "/"}), "health is set"),
            (
                "stdio",
                json!({"healthCommand": ["a"]}),
                "healthCommand is set",
            ),
            (
                "http",
                json!({"healthCommand": [""]}),
                "healthCommand starts with",
            ),
            (
                "http",
                json!({"healthCommand": ["a", "\0"]}),
                "healthCommand has a NUL",
            ),
            (
                "http",
                json!({"healthCommand": ["a"], "health": "/"}),
                "healthCommand and health",
            ),
            (
                "lambda",
                json!({"sandbox": {"init": false}}),
                "sandbox.init is false",
            ),
            ("http", json!({"health": "up"}), "health is \"up\""),
            (
                "http",
                json!({"health": "/", "healthHost": "a\r\nb"}),
                "healthHost is",
            ),
            (
                "http",
                json!({"affinity": "ip"}),
                "affinity: unknown variant",
            ),
            (
                "http",
                json!({"worker": true, "health": "/"}),
                "health is set",
            ),
            (
                "http",
                json!({"worker": true, "scaling": {"freeze": true}}),
                "scaling.freeze is set",
            ),
        ] {
            let Invalid(why) = parse(contract, fields).unwrap_err();
            assert!(why.starts_with(expected), "{why}");
        }
    }

    #[test]
    fn worker_has_one_copy_by_default() {
        let worker = parse("http", json!({"worker": true})).unwrap();
        assert_eq!(
            (worker.scaling().min, worker.is_single_worker()),
            (1, false)
        );
    }
}
