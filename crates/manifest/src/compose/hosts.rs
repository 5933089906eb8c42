//! Finds where services name each other as hosts, and the further names that each one has.

use protocol::FunctionId;
use protocol::function::{ALIAS_BYTES_MAX, ALIASES_MAX, RESERVED_HOSTS};

use std::collections::BTreeMap;
use std::ops::Range;

use super::credentials::{has_word, occurrences, words};
use super::report::Report;
use super::service::{Build, Service};
use super::storage::Mounts;
use super::variables::MARK;
use crate::Error;

const HOST_WORDS: &str = "HOSTNAME HOSTS SERVER SERVERS ADDR ADDRESS ENDPOINT URL URI";
const HOST_FLAGS: [&str; 5] = ["-h ", "--host ", "host=", "server=", "data source="];

/// A host name in a text.
#[derive(Debug)]
pub(super) struct Mention {
    range: Range<usize>,
    pub(super) port: Option<u16>,
}

/// Finds `host` in URLs, before a port, and after a flag such as `--host`. With `is_host`, it can be the whole text.
pub(super) fn mentions(text: &str, host: &str, is_host: bool) -> Vec<Mention> {
    let found = occurrences(text, host).into_iter().filter_map(|range| {
        let before = &text[..range.start];
        let after = &text[range.end..];
        let written = after.strip_prefix(':').map(|rest| {
            let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '@' && c != MARK);
            &rest[..end.unwrap_or(rest.len())]
        });
        // This is a scheme, or the user name of a URL.
        if after.starts_with("://")
            || after.starts_with('@')
            || written.is_some_and(|text| text.contains('@'))
        {
            return None;
        }
        // A smaller number is more likely the tag of an image.
        let port = written
            .and_then(|port| port.parse().ok())
            .filter(|port| *port > 20);
        let follows = |flag: &&str| {
            before
                .get(before.len().saturating_sub(flag.len())..)
                .is_some_and(|end| end.eq_ignore_ascii_case(flag))
        };
        let is_mention = before.ends_with("//")
            || (before.ends_with('@') && before.contains("://"))
            || (port.is_some() && !before.ends_with('/'))
            || HOST_FLAGS.iter().any(follows)
            || (is_host && text == host);
        let of_scheme = (before.ends_with("http://") && written.is_none()).then_some(80);
        is_mention.then_some(Mention {
            range,
            port: port.or(of_scheme),
        })
    });
    found.collect()
}

fn is_host_variable(name: &str) -> bool {
    words(name)
        .any(|word| has_word(HOST_WORDS, word) || word.to_ascii_uppercase().ends_with("HOST"))
}

/// The ports at which a service connects to `host`. An entry is `None` if the service names no port.
pub(super) fn ports_used(service: &Service, configs: &[&str], host: &str) -> Vec<Option<u16>> {
    let mut ports = Vec::new();
    for (name, variable) in &service.env {
        // `DB_PORT` belongs to `DB_HOST`.
        let sibling = ["HOSTNAME", "HOST", "SERVER"].iter().find_map(|word| {
            let sibling = service.env.get(&name.replace(word, "PORT"))?;
            sibling.value.parse().ok()
        });
        let found = mentions(&variable.value, host, is_host_variable(name));
        ports.extend(found.iter().map(|mention| mention.port.or(sibling)));
    }
    let lines = service.commands().map(|command| command.words.join(" "));
    for text in lines
        .iter()
        .map(String::as_str)
        .chain(configs.iter().copied())
    {
        ports.extend(
            mentions(text, host, false)
                .iter()
                .map(|mention| mention.port),
        );
    }
    ports
}

/// The name by which other functions reach a service. A name with a dot has no short form.
pub(super) fn private_name(service: &Service) -> String {
    let name = &service.name;
    if name.contains('.') || has_word("localhost sandbox", name) {
        format!("{name}.internal")
    } else {
        name.clone()
    }
}

/// Replaces the names of services that have no short name, and reports the hosts that will not resolve.
pub(super) fn check_hosts(services: &mut [Service], mounts: &[Mounts], report: &mut Report) {
    let renamed = services
        .iter()
        .map(|service| (service.name.clone(), private_name(service)));
    let renamed: Vec<_> = renamed.filter(|(name, private)| name != private).collect();
    for (service, mounts) in services.iter_mut().zip(mounts) {
        for (name, private) in &renamed {
            if service.name == *name {
                report.note(
                    &service.node.at,
                    format!("other functions reach this one as {private}"),
                );
            }
            replace_host(service, name, private);
            if let Some((at, _)) = mounts
                .configs
                .iter()
                .find(|(_, text)| !mentions(text, name, false).is_empty())
            {
                report.problem(at, format!("a file names the host {name}, which does not resolve; replace it by {private}"));
            }
        }
        let copied = service
            .build
            .as_ref()
            .map(Build::copied_files)
            .unwrap_or_default();
        let mut configs = mounts.configs.iter().map(|(_, text)| text).chain(&copied);
        if configs.any(|text| text.contains("127.0.0.11")) {
            let message = "a file names Docker's DNS server, 127.0.0.11, but private names are only in /etc/hosts";
            report.problem(&service.at("volumes"), message);
        }
        if !ports_used(service, &[], "host.docker.internal").is_empty() {
            let message = "host.docker.internal does not resolve; use the machine's address, and add the port to docker.host_ports";
            report.problem(&service.at("environment"), message);
        }
        if service.node.get("extra_hosts").is_some() {
            report.note(
                &service.at("extra_hosts"),
                "these names do not resolve; use DNS names or addresses instead",
            );
        }
    }
}

fn replace_host(service: &mut Service, old: &str, new: &str) {
    let replace = |text: &mut String, is_host: bool| {
        for mention in mentions(text, old, is_host).into_iter().rev() {
            text.replace_range(mention.range, new);
        }
    };
    for (key, variable) in &mut service.env {
        replace(&mut variable.value, is_host_variable(key));
    }
    for command in service.commands_mut() {
        let mut is_host = false;
        for word in &mut command.words {
            replace(word, is_host);
            is_host = word == "-h" || word == "--host";
        }
    }
}

/// Returns the further names of each service: its network aliases, container name and host name, and those in `links`.
///
/// # Errors
/// When a name is not a string.
pub(super) fn aliases(
    services: &[Service],
    report: &mut Report,
) -> Result<Vec<Vec<String>>, Error> {
    let mut named = Vec::new();
    for (index, service) in services.iter().enumerate() {
        let node = &service.node;
        let networks = node.entries_at("networks")?;
        let own = networks
            .iter()
            .flat_map(|(_, network)| network.items_at("aliases"));
        for alias in own
            .chain(node.get("container_name"))
            .chain(node.get("hostname"))
        {
            named.push((alias.text()?, index, &alias.at));
        }
        for link in node.items_at("links") {
            named.extend(link.text()?.split_once(':').and_then(|(name, alias)| {
                Some((
                    alias,
                    services.iter().position(|other| other.name == name)?,
                    &link.at,
                ))
            }));
        }
    }
    let mut aliases = vec![Vec::new(); services.len()];
    let mut owners: BTreeMap<_, _> = services
        .iter()
        .map(|service| service.name.to_lowercase())
        .zip(0..)
        .collect();
    for (alias, index, at) in named {
        let is_valid = alias.parse::<FunctionId>().is_ok()
            && !alias.contains('.')
            && alias.len() <= ALIAS_BYTES_MAX;
        match owners.get(&alias.to_lowercase()) {
            _ if alias.is_empty()
                || services[index].is_one_shot
                || RESERVED_HOSTS.contains(&alias) => {}
            Some(owner) if *owner == index => {}
            Some(owner) => report.note(
                at,
                format!("the name {alias} stands for {} only", services[*owner].name),
            ),
            None if !is_valid || aliases[index].len() == ALIASES_MAX => {
                let message = format!(
                    "the name {alias} does not resolve; other functions reach this one as {}",
                    private_name(&services[index])
                );
                // A host name with a dot is often the public domain, which the service only puts into links.
                let mut others = services
                    .iter()
                    .filter(|other| other.name != services[index].name);
                if others.any(|other| !ports_used(other, &[], alias).is_empty()) {
                    report.problem(at, message);
                } else {
                    report.note(at, message);
                }
            }
            None => {
                owners.insert(alias.to_lowercase(), index);
                aliases[index].push(alias.to_owned());
            }
        }
    }
    Ok(aliases)
}
