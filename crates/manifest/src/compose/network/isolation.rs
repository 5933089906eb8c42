//! Reports the isolation that Compose's networks provide, because all functions of a space can reach each other and the
//! internet. Each kind is one problem for the whole project, so that the user decides once.

use std::collections::BTreeSet;

use crate::Error;
use crate::compose::report::Report;
use crate::compose::service::Service;
use crate::compose::yaml::Node;

/// The number of pairs grows with the square of the number of services.
const PAIRS_SHOWN_MAX: usize = 5;

/// A service and the networks that it joins.
struct Member<'a> {
    service: &'a Service,
    networks: BTreeSet<&'a str>,
}

/// # Errors
/// When a service's `networks` is malformed.
pub(super) fn check(
    project: &Node,
    services: &[Service],
    report: &mut Report,
) -> Result<(), Error> {
    let mut members = Vec::new();
    for service in services {
        if service.node.text_at("network_mode")? == Some("none") {
            continue;
        }
        let named = service.node.entries_at("networks")?;
        let mut networks: BTreeSet<_> = named.into_iter().map(|(name, _)| name).collect();
        if networks.is_empty() {
            networks.insert("default");
        }
        members.push(Member { service, networks });
    }
    report_separated(&members, report);
    report_internal(project, &members, report);
    Ok(())
}

fn report_separated(members: &[Member<'_>], report: &mut Report) {
    let mut pairs = members.iter().enumerate().flat_map(|(index, one)| {
        members[index + 1..]
            .iter()
            .filter(|other| one.networks.is_disjoint(&other.networks))
            .map(|other| (one.service, other.service))
    });
    let shown: Vec<_> = pairs.by_ref().take(PAIRS_SHOWN_MAX).collect();
    let Some((first, _)) = shown.first() else {
        return;
    };
    let mut names: Vec<_> = shown
        .iter()
        .map(|(one, other)| format!("{} and {}", one.name, other.name))
        .collect();
    names.extend(pairs.next().map(|_| "others".to_owned()));
    let message = format!(
        "services that share no network can now reach each other ({}); check that the private ones require a password",
        names.join(", ")
    );
    report.problem(&first.at("networks"), message);
}

fn report_internal(project: &Node, members: &[Member<'_>], report: &mut Report) {
    let is_internal = |name: &&str| {
        project
            .get("networks")
            .and_then(|networks| networks.get(name)?.get("internal"))
            .is_some_and(Node::is_true)
    };
    let offline: Vec<_> = members
        .iter()
        .filter(|member| member.networks.iter().all(is_internal))
        .map(|member| member.service)
        .collect();
    let Some(first) = offline.first() else {
        return;
    };
    let names: Vec<_> = offline
        .iter()
        .map(|service| service.name.as_str())
        .collect();
    let message = format!(
        "services that have only internal networks can now reach the internet ({}); check that you trust them with it",
        names.join(", ")
    );
    report.problem(&first.at("networks"), message);
}
