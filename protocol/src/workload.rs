//! The kinds of workload that Hearth runs, and the policies that differ between them.
//!
//! A [`Workload`] is derived from a function record and is never stored. Matches have no wildcard, so that the compiler lists
//! every policy that a new variant must decide.
//!
//! A record does not say whether a domain routes to it, so the policies that depend on that are on [`RoutedWorkload`].

use crate::function::{Contract, Function};

/// How a function record is run, replaced and placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Workload {
    /// What its instances do.
    pub kind: Kind,
    /// How a new instance replaces an old one.
    pub rollout: Rollout,
    /// Where its instances can run.
    pub placement: Placement,
}

/// A workload of which it is known whether a domain routes to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoutedWorkload {
    /// The workload, with a `kind` that depends on whether the function has a domain.
    workload: Workload,
    has_domain: bool,
    has_private_name: bool,
}

/// What the instances of a workload do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Code that handles invocations and is not a server. This includes all remote functions.
    Function,
    /// An HTTP server with a private name, a health check or volumes. For a [`RoutedWorkload`], a domain is enough.
    Server,
    /// A program that always runs and takes no calls, such as a queue consumer or a database.
    Worker,
}

/// How a new instance replaces an old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rollout {
    /// Both instances may run at the same time.
    Overlap,
    /// The old instance must stop before the new one starts.
    StopFirst,
}

/// Where the instances of a workload can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// On any node that meets the record's requirements.
    AnyNode,
    /// Only on the node that stores its volumes.
    VolumeNode,
}

impl Workload {
    /// Derives the workload from the record alone.
    pub fn of(function: &Function) -> Self {
        let has_volumes = function.has_volumes();
        let kind = if function.worker {
            Kind::Worker
        } else if function.has_private_name() || has_volumes || function.has_health_check() {
            Kind::Server
        } else {
            Kind::Function
        };
        let rollout = if has_volumes || function.is_single_worker() {
            Rollout::StopFirst
        } else {
            Rollout::Overlap
        };
        let placement = if has_volumes {
            Placement::VolumeNode
        } else {
            Placement::AnyNode
        };
        Self {
            kind,
            rollout,
            placement,
        }
    }

    /// Whether clients can invoke it. Otherwise it finds its own work, so an instance without calls is not idle.
    pub fn takes_calls(self) -> bool {
        match self.kind {
            Kind::Function | Kind::Server => true,
            Kind::Worker => false,
        }
    }

    /// Whether its instance and its calls must go to one particular node.
    pub fn is_pinned(self) -> bool {
        match self.placement {
            Placement::AnyNode => false,
            Placement::VolumeNode => true,
        }
    }

    /// Whether the old instance must stop before its replacement starts.
    pub fn stops_first(self) -> bool {
        match self.rollout {
            Rollout::Overlap => false,
            Rollout::StopFirst => true,
        }
    }

    /// Whether it is a worker that may only start while no node runs another instance of it.
    pub fn is_exclusive_worker(self) -> bool {
        match self.kind {
            Kind::Function | Kind::Server => false,
            Kind::Worker => self.stops_first(),
        }
    }

    /// Whether an instance takes work or holds a disk even without calls. Such instances are counted until they have
    /// stopped, and are not started ahead of a release.
    pub fn is_resident(self) -> bool {
        match self.kind {
            Kind::Function | Kind::Server => self.is_pinned(),
            Kind::Worker => true,
        }
    }

    /// Whether a full node keeps its last instance instead of evicting it. `has_released_min` says whether an
    /// application's release gives it a `scaling.min`.
    pub fn is_protected(self, has_released_min: bool) -> bool {
        match self.placement {
            Placement::AnyNode => has_released_min,
            Placement::VolumeNode => true,
        }
    }
}

impl RoutedWorkload {
    /// Derives the workload of a record, given whether a domain routes to it.
    pub fn of(function: &Function, has_domain: bool) -> Self {
        let mut workload = Workload::of(function);
        let serves_domain = has_domain && function.contract() == Some(Contract::Http);
        workload.kind = match workload.kind {
            Kind::Function if serves_domain => Kind::Server,
            kind @ (Kind::Function | Kind::Server | Kind::Worker) => kind,
        };
        Self {
            workload,
            has_domain,
            has_private_name: function.has_private_name(),
        }
    }

    /// What its instances do.
    pub fn kind(self) -> Kind {
        self.workload.kind
    }

    /// Whether a release gives it the defaults of a long-running program. A health check alone is not enough.
    pub fn gets_server_defaults(self) -> bool {
        match self.kind() {
            Kind::Function => false,
            Kind::Server => self.has_domain || self.has_private_name || self.workload.is_pinned(),
            Kind::Worker => true,
        }
    }

    /// Whether a new secret value is tried on an extra instance before it is stored. An extra worker would take real work,
    /// and an extra server cannot mount volumes that are in use.
    pub fn needs_secret_trial(self) -> bool {
        match self.kind() {
            Kind::Function | Kind::Worker => false,
            Kind::Server => !self.workload.stops_first(),
        }
    }

    /// Whether instances with an old secret value keep running until their replacements are ready.
    pub fn rotates_secrets_gradually(self) -> bool {
        match self.kind() {
            Kind::Function => self.has_domain,
            Kind::Server | Kind::Worker => !self.workload.stops_first(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn record(contract: &str, mut fields: Value) -> Function {
        fields["type"] = json!("container");
        fields["provider"] = json!({"image": "a", "contract": contract});
        Function::parse("default", Some("f"), fields.to_string().as_bytes()).unwrap()
    }

    fn policies(function: &Function, has_domain: bool) -> String {
        let workload = Workload::of(function);
        let routed = RoutedWorkload::of(function, has_domain);
        let all = [
            ("calls", workload.takes_calls()),
            ("pinned", workload.is_pinned()),
            ("stop-first", workload.stops_first()),
            ("exclusive", workload.is_exclusive_worker()),
            ("resident", workload.is_resident()),
            ("protected", workload.is_protected(false)),
            ("defaults", routed.gets_server_defaults()),
            ("trial", routed.needs_secret_trial()),
            ("gradual", routed.rotates_secrets_gradually()),
        ];
        let names = all
            .into_iter()
            .filter_map(|(name, applies)| applies.then_some(name));
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn private_name_makes_a_server() {
        let record = json!({"type": "container", "provider": {"image": "a", "ports": [80]}});
        let function = Function::parse("default", Some("f"), record.to_string().as_bytes());
        assert_eq!(
            policies(&function.unwrap(), false),
            "calls defaults trial gradual"
        );
    }

    #[test]
    fn record_and_domain_determine_policies() {
        let volumes = json!({"data": {"path": "/data", "sizeMb": 64}});
        let server = "calls defaults trial gradual";
        let stateful = "calls pinned stop-first resident protected defaults";
        let worker = "resident defaults gradual";
        let single = "stop-first exclusive resident defaults";
        let database = "pinned stop-first exclusive resident protected defaults";
        for (contract, fields, without_domain, with_domain) in [
            ("stdio", json!({}), "calls", "calls gradual"),
            ("lambda", json!({}), "calls", "calls gradual"),
            ("http", json!({}), "calls", server),
            ("http", json!({"scaling": {"max": 1}}), "calls", server),
            (
                "http",
                json!({"health": "/"}),
                "calls trial gradual",
                server,
            ),
            ("http", json!({"volumes": volumes}), stateful, stateful),
            (
                "http",
                json!({"volumes": volumes, "health": "/"}),
                stateful,
                stateful,
            ),
            ("http", json!({"worker": true}), worker, worker),
            (
                "http",
                json!({"worker": true, "scaling": {"max": 1}}),
                single,
                single,
            ),
            (
                "http",
                json!({"worker": true, "volumes": volumes}),
                database,
                database,
            ),
        ] {
            let case = format!("{contract} {fields}");
            let function = record(contract, fields);
            assert_eq!(policies(&function, false), without_domain, "{case}");
            assert_eq!(
                policies(&function, true),
                with_domain,
                "{case} with a domain"
            );
        }
    }
}
