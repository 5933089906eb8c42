//! `node.toml` as dotted keys and their values.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use toml::{Table, Value};

use crate::state::SharedSettings;
use crate::{Error, layout};

const HEAD: &str = "\
# Settings of this node. `hearth cluster` wrote them, and you can add others: `hearth settings --settings FILE` prints all.
# The cluster knows this machine by node.name, node.advertise and the ports of [machine], so do not edit these. `hearth cluster recover --advertise` changes the address.
";

/// Machine-specific sections. A joining machine inherits all other sections from the machine that admits it.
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

/// The settings that point at the cluster's managed etcd.
const OWN_ETCD_KEYS: [&str; 4] = [
    "store.etcd.endpoints_file",
    "store.etcd.ca_file",
    "store.etcd.cert_file",
    "store.etcd.key_file",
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
    HEAD.to_owned() + &render_lines(values)
}

pub(super) fn render_lines(values: &Values) -> String {
    let mut text = String::new();
    let mut last = "";
    for (key, value) in values {
        let gap = if section(key) == last { "" } else { "\n" };
        let _ = writeln!(text, "{gap}{key} = {value}");
        last = section(key);
    }
    text
}

/// Reads the settings that a machine gives to those that join through it.
pub(crate) fn read_shared(file: &Path, is_etcd_shared: bool) -> Result<SharedSettings, Error> {
    let table = layout::read(file)?.unwrap_or_default().parse();
    let values = flatten(table.map_err(|error| Error::file("read", file, error))?);
    let is_kept =
        |(key, _): &(&String, &Value)| is_etcd_shared || !OWN_ETCD_KEYS.contains(&key.as_str());
    collect_shared(values.iter().filter(is_kept))
}

/// Collects the settings for other machines, with the files that they name.
pub(super) fn collect_shared<'a>(
    values: impl Iterator<Item = (&'a String, &'a Value)>,
) -> Result<SharedSettings, Error> {
    let mut shared = SharedSettings::default();
    for (key, value) in values.filter(|(key, _)| is_shared(key)) {
        if let Some(path) = value.as_str().filter(|_| key.ends_with("_file")) {
            let content = layout::read(Path::new(path))?.ok_or_else(|| {
                Error::invalid(
                    format!("{key} is {path}, which does not exist"),
                    "correct the setting",
                )
            })?;
            shared.files.insert(key.clone(), content);
        } else {
            shared.values.insert(key.clone(), value.clone());
        }
    }
    Ok(shared)
}

/// Whether all machines of a cluster get this setting.
fn is_shared(key: &str) -> bool {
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
