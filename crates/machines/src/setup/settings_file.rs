//! `node.toml` as dotted keys and their values.

use std::collections::BTreeMap;
use std::fmt::Write;

use toml::{Table, Value};

const HEAD: &str = "\
# Settings of this node. `hearth cluster` wrote them, and you can add others: `hearth settings --settings FILE` prints all.
# The cluster knows this machine by node.name, node.advertise and the ports of [machine], so these cannot change.
";

/// Sections that describe one machine. A joining machine takes over all others from the first one.
const OWN_SECTIONS: [&str; 8] = [
    "node",
    "listen",
    "tls",
    "machine",
    "executor",
    "containers",
    "plugins",
    "logs",
];

/// Further settings that differ between machines.
const OWN_KEYS: [&str; 5] = [
    "auth.admin_token_file",
    "cluster.secret_file",
    "cluster.seeds",
    "docker.host",
    "docker.network",
];

pub(super) type Values = BTreeMap<String, Value>;

pub(super) fn flatten(table: Table) -> Values {
    let mut values = Values::new();
    for (name, value) in table {
        let is_bare = !name.is_empty()
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
        let name = if is_bare {
            name
        } else {
            Value::from(name).to_string()
        };
        match value {
            Value::Table(below) => values.extend(
                flatten(below)
                    .into_iter()
                    .map(|(key, value)| (format!("{name}.{key}"), value)),
            ),
            value => drop(values.insert(name, value)),
        }
    }
    values
}

pub(super) fn render(values: &Values) -> String {
    let (mut text, mut last) = (HEAD.to_owned(), "");
    for (key, value) in values {
        let gap = if section(key) == last { "" } else { "\n" };
        let _ = writeln!(text, "{gap}{key} = {value}");
        last = section(key);
    }
    text
}

/// Whether all machines of a cluster get this setting.
pub(super) fn is_shared(key: &str) -> bool {
    !OWN_SECTIONS.contains(&section(key)) && !OWN_KEYS.contains(&key)
}

fn section(key: &str) -> &str {
    key.split('.').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewritten_file_has_the_same_settings() {
        let text = "[docker.registries.\"a.example\"]\npassword = \"x\\\"\\ny\"\n[[plugins.load]]\npath = 'a'\n[node]\nprocessors = 1.5";
        let table: Table = text.parse().unwrap();
        let rendered = render(&flatten(table.clone()));
        assert_eq!(rendered.parse::<Table>().unwrap(), table, "{rendered}");
    }
}
