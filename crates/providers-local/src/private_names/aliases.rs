//! The further spellings of private names that `sandbox.shortNames` adds. See docs/adr/0017.

use std::collections::HashSet;
use std::net::Ipv4Addr;

use protocol::Function;
use protocol::function::RESERVED_HOSTS;

use super::HostEntry;

/// Returns all entries for a container of `function`, given the private names of its space.
pub(super) fn with_aliases(function: &Function, names: &[HostEntry]) -> Vec<HostEntry> {
    let mut entries = names.to_vec();
    if !function.has_short_names() {
        return entries;
    }
    entries.extend(names.iter().filter_map(|entry| short_name(function, entry)));
    // URL parsers convert a host to lower case, and musl compares names exactly.
    let mut taken: HashSet<_> = entries.iter().map(|entry| entry.name.clone()).collect();
    let lower_case = entries.iter().filter_map(|entry| {
        let name = entry.name.to_ascii_lowercase();
        let address = entry.address;
        taken
            .insert(name.clone())
            .then_some(HostEntry { name, address })
    });
    let lower_case: Vec<_> = lower_case.collect();
    entries.extend(lower_case);
    entries
}

fn short_name(function: &Function, entry: &HostEntry) -> Option<HostEntry> {
    let name = entry.name.strip_suffix(".internal")?;
    // A name with a dot could capture the connections to a public host.
    if name.contains('.')
        || RESERVED_HOSTS
            .iter()
            .any(|reserved| reserved.eq_ignore_ascii_case(name))
    {
        return None;
    }
    let is_alias = function
        .aliases()
        .iter()
        .any(|alias| alias.as_str() == name);
    let is_own = is_alias || name == function.function_id.as_str();
    if is_own && function.has_volumes() && name.eq_ignore_ascii_case(&function.default_hostname()) {
        // The runtime has written it as the container's host name.
        return None;
    }
    // Programs listen on their own name, and check their health through it before they are ready. The unspecified address
    // serves both. A command's record has no private name, so a command reaches the running instances.
    let address = if is_own && function.has_private_name() {
        Ipv4Addr::UNSPECIFIED
    } else {
        entry.address
    };
    Some(HostEntry {
        name: name.to_owned(),
        address,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The aliases that the function `db` gets for these names, each with the last byte of its address.
    fn aliases(mut record: Value, ids: &[&str]) -> Vec<String> {
        record["type"] = json!("container");
        record["provider"]["image"] = json!("a");
        let function = Function::parse("default", Some("db"), record.to_string().as_bytes());
        let names = ids.iter().zip(1..).map(|(id, number)| HostEntry {
            name: format!("{id}.internal"),
            address: Ipv4Addr::new(240, 0, 0, number),
        });
        let names: Vec<_> = names.collect();
        let entries = with_aliases(&function.unwrap(), &names);
        assert_eq!(entries[..ids.len()], names);
        let describe = |entry: &HostEntry| format!("{} {}", entry.name, entry.address.octets()[3]);
        entries[ids.len()..].iter().map(describe).collect()
    }

    fn with_short_names(mut record: Value) -> Value {
        record["sandbox"] = json!({"shortNames": true});
        record
    }

    #[test]
    fn short_names_shadow_no_other_host() {
        for (ids, expected) in [
            (&["my_cache-1"][..], &["my_cache-1 1"][..]),
            (&["Api"], &["Api 1", "api.internal 1", "api 1"]),
            (&["Api", "api"], &["Api 1", "api 2"]),
            (&["example.com", "localhost", "sandbox"], &[]),
        ] {
            assert_eq!(aliases(with_short_names(json!({})), ids), expected);
            assert_eq!(aliases(json!({}), ids), [""; 0]);
        }
    }

    #[test]
    fn own_short_name_leads_to_the_instance_itself() {
        let volumes = json!({"data": {"path": "/data", "sizeMb": 64}});
        for (record, expected) in [
            (json!({"provider": {"ports": [80]}}), &["db 0"][..]),
            (json!({"provider": {"contract": "stdio"}}), &["db 1"]),
            (
                json!({"provider": {"ports": [80]}, "volumes": volumes}),
                &[],
            ),
        ] {
            assert_eq!(aliases(with_short_names(record), &["db"]), expected);
        }
    }
}
