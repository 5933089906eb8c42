//! The rule about the probe that runs a container.

use protocol::api::Severity::{Error, Warning};

use super::{Outcome, Problem};
use crate::containers::{Demand, ProbeStep};
use crate::facts::Facts;

pub(super) fn probe(facts: &Facts<'_>) -> Outcome {
    let probed = facts.containers.as_ref()?;
    let Err(failure) = &probed.outcome else {
        return Some(Vec::new());
    };
    // A new node that was started by hand may be meant for webhooks, or use an engine that has no private names.
    let may_be_unneeded = probed.demand == Demand::Expected && !facts.settings.machine.managed;
    let severity = match failure.step {
        // The node is meant to run only processes.
        ProbeStep::Runtime if probed.has_peer_with_runtime && facts.settings.process.allow => {
            return None;
        }
        ProbeStep::Runtime if probed.has_peer_with_runtime => Warning,
        ProbeStep::Runtime | ProbeStep::PrivateNames if may_be_unneeded => Warning,
        _ => Error,
    };
    let subject = match failure.step {
        ProbeStep::Runtime | ProbeStep::Start => "runtime",
        ProbeStep::Node => "node",
        ProbeStep::PrivateNames => "private-names",
        ProbeStep::Forwarding => "forwarding",
    };
    let problem = Problem::new(severity, &failure.text, &failure.remedy);
    Some(vec![problem.here(facts).about(subject)])
}

#[cfg(test)]
mod tests {
    use config::Settings;

    use super::*;
    use crate::containers::{ContainerProblem, Probed};
    use crate::rules::tests::healthy;

    #[test]
    fn failed_probe_is_an_error_unless_it_may_be_intended() {
        use Demand::{Containers, Expected};
        use ProbeStep::{Node, PrivateNames, Runtime, Start};
        let plain = Settings::default();
        let mut managed = Settings::default();
        managed.machine.managed = true;
        let mut processes = Settings::default();
        processes.process.allow = true;
        for (settings, demand, step, has_peer_with_runtime, expected) in [
            (&plain, Expected, Runtime, false, Some(Warning)),
            (&plain, Expected, PrivateNames, false, Some(Warning)),
            (&plain, Expected, Node, false, Some(Error)),
            (&managed, Expected, Runtime, false, Some(Error)),
            (&plain, Containers, Runtime, true, Some(Warning)),
            (&processes, Containers, Runtime, true, None),
            (&processes, Containers, Runtime, false, Some(Error)),
            (&processes, Containers, Start, true, Some(Error)),
        ] {
            let mut facts = healthy(settings);
            let outcome = Err(ContainerProblem {
                step,
                text: String::new(),
                remedy: String::new(),
            });
            facts.containers = Some(Probed {
                demand,
                outcome,
                has_peer_with_runtime,
            });
            let severity = probe(&facts).map(|problems| problems[0].severity);
            assert_eq!(severity, expected, "{:?}", facts.containers);
        }
    }
}
