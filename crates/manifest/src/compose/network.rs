//! Decides on which port each function must listen, whether it gets a domain, and what it waits for.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::hosts::{aliases, mentions, ports_used, private_name};
use super::images::{
    KnownImage, is_database_port, is_debug_port, is_side_service, is_tls_port, may_be_http_port,
};
use super::proxies::Routing;
use super::report::Report;
use super::service::{Build, Service};
use super::storage::Mounts;
use super::yaml::{Location, Node};
use crate::Error;

mod isolation;

/// The limit of a function's record.
const NEEDS_MAX: usize = 16;

/// How a function is reached.
#[derive(Debug, Default)]
pub(super) struct Endpoint {
    /// Whether the service is a web server for other machines, so that it can have a domain.
    pub(super) is_server: bool,
    /// Whether it may get that domain without the user's decision.
    pub(super) may_be_public: bool,
    /// The port that must accept connections before the function counts as started.
    pub(super) port: Option<u16>,
    /// The function's further private names.
    pub(super) aliases: Vec<String>,
    /// The indexes of the services that must start or finish first.
    pub(super) needs: Vec<usize>,
}

/// One entry of `ports`.
struct Published {
    targets: std::ops::RangeInclusive<u16>,
    is_tcp: bool,
    /// Whether it listens on all addresses of the host.
    is_public: bool,
    at: Location,
}

/// Returns the endpoint of each service.
///
/// # Errors
/// When a port is malformed, or a service depends on one that does not exist.
pub(super) fn connect(
    project: &Node,
    services: &[Service],
    mounts: &[Mounts],
    report: &mut Report,
) -> Result<Vec<Endpoint>, Error> {
    isolation::check(project, services, report)?;
    let aliases = aliases(services, report)?;
    // For each service and each other one, the ports at which the first connects to the second.
    let mut used = Vec::new();
    for (service, mounts) in services.iter().zip(mounts) {
        let copied = service
            .build
            .as_ref()
            .map(Build::copied_files)
            .unwrap_or_default();
        let configs = mounts.configs.iter().map(|(_, text)| text).chain(&copied);
        let configs: Vec<_> = configs.map(String::as_str).collect();
        let ports = services.iter().zip(&aliases).map(|(other, aliases)| {
            let names = aliases.iter().cloned().chain([private_name(other)]);
            names
                .flat_map(|name| ports_used(service, &configs, &name))
                .collect::<Vec<_>>()
        });
        used.push(ports.collect::<Vec<_>>());
    }
    let mut endpoints = Vec::new();
    for ((index, service), aliases) in services.iter().enumerate().zip(aliases) {
        check_network_mode(service, report)?;
        let callers = used
            .iter()
            .enumerate()
            .filter(|(caller, _)| *caller != index);
        let called: Vec<_> = callers
            .flat_map(|(_, ports)| &ports[index])
            .copied()
            .collect();
        let routing = Routing::read(service, services, report)?;
        let mut endpoint = Endpoint::new(service, &called, &routing, report)?;
        // In a project of one service, that service is the application.
        endpoint.may_be_public &=
            services.len() == 1 || !is_side_service(&service.name, &service.image);
        endpoints.push(Endpoint {
            aliases,
            ..endpoint
        });
    }
    add_declared_needs(project, services, &mut endpoints, report)?;
    for (index, service) in services.iter().enumerate() {
        // A release checks servers and runs commands before it starts the workers that nobody needs.
        let starts_early = endpoints[index].is_server || service.is_one_shot;
        let has_no_needs = endpoints[index].needs.is_empty();
        for (other, ports) in used[index].iter().enumerate() {
            let is_database = services[other].is_database();
            let is_needed = if ports.is_empty() {
                starts_early && has_no_needs && is_database
            } else {
                is_database || (starts_early && !endpoints[other].is_server)
            };
            if is_needed && !services[other].is_one_shot {
                add_need(&mut endpoints, index, other);
            }
        }
    }
    Ok(endpoints)
}

impl Endpoint {
    /// `called` has the ports at which other services connect to this one.
    fn new(
        service: &Service,
        called: &[Option<u16>],
        routing: &Routing,
        report: &mut Report,
    ) -> Result<Self, Error> {
        let published = service.node.items_at("ports").iter().map(Published::read);
        let published = published.collect::<Result<Vec<_>, _>>()?;
        if service.is_one_shot {
            return Ok(Self::default());
        }
        let health = service.health.words.join(" ");
        let checked = local_port(&health);
        let known = service.known.map_or(&[][..], |known| known.ports);
        let bound = bound_port(service);
        let public = public_port(service, &published, checked, report)
            .or_else(|| routing.port.filter(|_| routing.is_routed));
        let called = called.iter().flatten().copied();
        // A URL without a port suggests port 80, but the client of a database has its own default.
        let called: Vec<_> = called
            .filter(|port| *port != 80 || !service.is_database())
            .collect();
        let targets = published
            .iter()
            .filter(|port| port.is_tcp)
            .map(|port| *port.targets.start());
        let targets: Vec<_> = targets.filter(|port| !is_debug_port(*port)).collect();
        let exposed = exposed_port(service)?;
        // Images can be configured to listen elsewhere.
        let is_listed = !called.is_empty() || !targets.is_empty() || exposed.is_some();
        let usual = known
            .first()
            .copied()
            .filter(|_| service.is_database() || !is_listed);
        let usual =
            usual.filter(|_| called.is_empty() || called.iter().any(|port| known.contains(port)));
        let likely = [
            public,
            bound.filter(|_| service.is_database()),
            usual.filter(|_| service.is_database()),
            checked,
            bound,
        ];
        let port = likely
            .into_iter()
            .flatten()
            .chain(called)
            .chain(targets)
            .chain(usual)
            .chain(exposed)
            .next();
        Ok(Self {
            is_server: public.is_some() || (routing.is_routed && !service.is_database()),
            may_be_public: !routing.is_protected,
            port,
            ..Self::default()
        })
    }
}

impl Published {
    fn read(node: &Node) -> Result<Self, Error> {
        let (address, target) = if node.is_map() {
            let protocol = node.text_at("protocol")?.unwrap_or("tcp");
            let address = node.text_at("host_ip")?.unwrap_or_default();
            (
                address,
                format!("{}/{protocol}", node.required_text_at("target")?),
            )
        } else {
            let mut parts = node.text()?.rsplitn(3, ':');
            let target = parts.next().unwrap_or_default().to_owned();
            (parts.nth(1).unwrap_or_default(), target)
        };
        let (targets, is_tcp) = port_range(&target).ok_or_else(|| invalid_port(node))?;
        let address = address.trim_matches(['[', ']']);
        Ok(Self {
            targets,
            is_tcp,
            is_public: address.is_empty()
                || address
                    .parse()
                    .is_ok_and(|address: IpAddr| address.is_unspecified()),
            at: node.at.clone(),
        })
    }
}

fn invalid_port(node: &Node) -> Error {
    node.at.error("the port is not valid, expected [[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL] with numbers from 1 to 65535")
}

/// Parses `80`, `53/udp` or `8000-8010`, and returns whether the protocol is TCP.
fn port_range(text: &str) -> Option<(std::ops::RangeInclusive<u16>, bool)> {
    let (range, protocol) = text
        .trim()
        .split_once('/')
        .unwrap_or_else(|| (text.trim(), "tcp"));
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let range = first.parse().ok()?..=last.parse().ok()?;
    (*range.start() > 0 && !range.is_empty()).then(|| (range, protocol.eq_ignore_ascii_case("tcp")))
}

/// Chooses the published port that a domain would serve, and reports what becomes of the others.
fn public_port(
    service: &Service,
    published: &[Published],
    checked: Option<u16>,
    report: &mut Report,
) -> Option<u16> {
    // An unusual command does not make a database public.
    let is_database = KnownImage::find(&service.image).is_some_and(|known| known.is_database);
    let is_private = |port: u16| is_database || is_database_port(port) || is_debug_port(port);
    let single = published
        .iter()
        .filter(|port| port.is_public && port.is_tcp && port.targets.len() == 1);
    let candidates = single.map(|port| *port.targets.start());
    let candidates = candidates.filter(|port| !is_private(*port) && may_be_http_port(*port));
    let usual = service.known.and_then(|known| known.ports.first().copied());
    let chosen =
        candidates.min_by_key(|port| (*port != 80, Some(*port) != checked, Some(*port) != usual));
    for Published {
        targets,
        is_tcp,
        is_public,
        at,
    } in published
    {
        let port = *targets.start();
        let shown = if targets.len() == 1 {
            format!("port {port}")
        } else {
            format!("the port range {port}-{}", targets.end())
        };
        if !is_public {
            report.note(
                at,
                format!(
                    "{shown} stays private, because it is bound to one address, such as loopback"
                ),
            );
        } else if is_private(port) {
            report.note(
                at,
                format!("{shown} stays private, because it belongs to a database or debugger"),
            );
        } else if is_tls_port(port) && chosen.is_some() {
            report.note(at, format!("{shown} stays private, because Hearth terminates TLS; turn off the server's own redirect to HTTPS"));
        } else if Some(port) != chosen || !is_tcp {
            let protocol = if *is_tcp { "TCP" } else { "UDP" };
            report.problem(at, format!("{protocol} port {port} cannot be public: Hearth publishes one plain HTTP port per function"));
        }
    }
    chosen
}

/// The port at which a health check connects to its own container.
fn local_port(command: &str) -> Option<u16> {
    let hosts = ["localhost", "127.0.0.1", "0.0.0.0"].into_iter();
    hosts
        .flat_map(|host| mentions(command, host, false))
        .find_map(|mention| mention.port)
}

/// The port that the command or a variable tells the program to listen on.
fn bound_port(service: &Service) -> Option<u16> {
    let mut line = service.command_line();
    if let (true, Some(build)) = (line.is_empty(), &service.build) {
        line = build
            .all("CMD")
            .next_back()
            .unwrap_or_default()
            .replace(['"', ',', ']'], " ");
    }
    let words: Vec<_> = line
        .split([' ', '='])
        .filter(|word| !word.is_empty())
        .collect();
    let is_client =
        words.iter().any(|word| matches!(*word, "-h" | "--host")) && !line.contains("0.0.0.0");
    let flagged = words
        .windows(2)
        .filter(|pair| pair[0] == "--port" && !is_client);
    let flagged = flagged.filter_map(|pair| pair[1].parse().ok());
    let addresses = mentions(&line, "0.0.0.0", false)
        .into_iter()
        .filter_map(|mention| mention.port);
    let variables = ["PGPORT", "MYSQL_TCP_PORT"]
        .iter()
        .filter(|_| service.is_database());
    let variables = variables.filter_map(|name| service.env.get(*name)?.value.parse().ok());
    flagged
        .chain(addresses)
        .chain(variables)
        .find(|port| *port > 0 && !is_debug_port(*port))
}

/// The port in `expose`, if it lists exactly one.
fn exposed_port(service: &Service) -> Result<Option<u16>, Error> {
    let mut ranges = Vec::new();
    for node in service.node.items_at("expose") {
        let target = node.text()?.rsplit(':').next().unwrap_or_default();
        ranges.push(port_range(target).ok_or_else(|| invalid_port(node))?);
    }
    // Workers often inherit `expose` from the server whose image they share.
    let is_server = !service.command_line().contains("worker") && !service.name.contains("worker");
    Ok(match &ranges[..] {
        [(range, true)] if range.len() == 1 && is_server => Some(*range.start()),
        _ => None,
    })
}

fn check_network_mode(service: &Service, report: &mut Report) -> Result<(), Error> {
    match service.node.text_at("network_mode")? {
        None | Some("bridge" | "default" | "none") => {}
        Some(_) => report.problem(
            &service.at("network_mode"),
            "containers cannot use the network of the host or of each other",
        ),
    }
    Ok(())
}

fn add_declared_needs(
    project: &Node,
    services: &[Service],
    endpoints: &mut [Endpoint],
    report: &mut Report,
) -> Result<(), Error> {
    let defined = project.entries_at("services")?;
    for (index, service) in services.iter().enumerate() {
        let mut declared = service.node.entries_at("depends_on")?;
        for link in service.node.items_at("links") {
            declared.push((link.text()?.split(':').next().unwrap_or_default(), link));
        }
        for (name, node) in declared {
            let why = match services.iter().position(|other| other.name == name) {
                None if defined.iter().all(|(other, _)| *other != name)
                    && node.get("required").is_none_or(Node::is_true) =>
                {
                    return Err(node.at.error(format!("the service {name} does not exist")));
                }
                None => "it is left out",

                Some(other) if add_need(endpoints, index, other) => continue,
                Some(_) => "`needs` would have a cycle or too many entries",
            };
            report.note(
                &node.at,
                format!("the function does not wait for {name}, because {why}"),
            );
        }
    }
    Ok(())
}

/// Makes `user` wait for `needed`. Returns false if that would form a cycle or exceed the limit.
fn add_need(endpoints: &mut [Endpoint], user: usize, needed: usize) -> bool {
    let mut reached = BTreeSet::new();
    let mut waiting = vec![needed];
    while let Some(next) = waiting.pop() {
        if reached.insert(next) {
            waiting.extend(&endpoints[next].needs);
        }
    }
    let needs = &mut endpoints[user].needs;
    if !needs.contains(&needed) && !reached.contains(&user) && needs.len() < NEEDS_MAX {
        needs.push(needed);
    }
    needs.contains(&needed)
}
