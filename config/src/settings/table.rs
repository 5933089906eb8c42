//! Generates the settings table of the documentation from the sections.

use std::fmt::Write;

use super::Settings;
use super::field::{Field, Kind, Setting};
use super::load::VARIABLE_PREFIX;

/// The settings that operators usually change, which are listed first.
const COMMON: [&str; 22] = [
    "node.name",
    "node.data_dir",
    "node.advertise",
    "listen.functions",
    "listen.events",
    "listen.config",
    "listen.http",
    "listen.https",
    "listen.peer",
    "listen.trusted_proxies",
    "tls.cert_file",
    "tls.key_file",
    "auth.mode",
    "auth.admin_token_file",
    "auth.sign_up",
    "store.etcd.endpoints",
    "cluster.secret_file",
    "executor.memory_max",
    "containers.runtime",
    "queue.backend",
    "logs.level",
    "logs.format",
];

const TABLE_HEAD: &str = "| key | variable | default | description |\n|---|---|---|---|\n";

/// Returns the page with all settings, the common ones first: key, variable, default and description.
pub fn table() -> String {
    let mut page = String::from(
        "# Settings\n\n\
         This page is generated from the code. Set a setting in the TOML file of `hearth node`, in an environment variable, or with a flag.\n\
         Flags override environment variables, which override the file. Unknown keys are rejected. Variables that Kubernetes and Docker set\n\
         for services whose names begin with `hearth` are ignored. `hearth settings` prints the effective settings.\n\
         Write a list in a variable as `a,b` or `[\"a\", \"b\"]`.\n",
    );
    let defaults = toml::Table::try_from(Settings::default())
        .expect("settings are tables of texts, numbers and lists");
    let Kind::Section(sections) = Settings::KIND else {
        return page;
    };
    page.push_str("\n## Common settings\n\nMost installations change only these.\n\n");
    page.push_str(TABLE_HEAD);
    let mut tuning = String::from(
        "\n## Tuning\n\nThe other settings adjust limits and timeouts, or set up optional features.\n",
    );
    for section in sections {
        let name = section.name;
        let mut rows = Rows::default();
        add_rows(&mut rows, name, &section.kind, defaults.get(name));
        let _ = writeln!(tuning, "\n### [{name}]\n\n{}", section.doc.trim());
        if !rows.common.is_empty() {
            page.push_str(&rows.common);
            tuning.push_str("See also the [common settings](#common-settings).\n");
        }
        let _ = write!(tuning, "\n{TABLE_HEAD}{}", rows.tuning);
    }
    page + &tuning
}

/// The keys of all settings that have their own variable.
pub(super) fn keys() -> Vec<String> {
    fn add(keys: &mut Vec<String>, key: &str, kind: &Kind) {
        let Kind::Section(fields) = kind else {
            return keys.push(key.to_owned());
        };
        for field in *fields {
            let key = match key {
                "" => field.name.to_owned(),
                section => format!("{section}.{}", field.name),
            };
            add(keys, &key, &field.kind);
        }
    }
    let mut keys = Vec::new();
    add(&mut keys, "", &Settings::KIND);
    keys
}

/// The table rows of a section, for each part of the page.
#[derive(Default)]
struct Rows {
    common: String,
    tuning: String,
}

fn add_rows(rows: &mut Rows, key: &str, kind: &Kind, default: Option<&toml::Value>) {
    match kind {
        Kind::Section(fields) => {
            for field in *fields {
                let key = format!("{key}.{}", field.name);
                let default = default.and_then(|table| table.get(field.name));
                match &field.kind {
                    Kind::Section(_) | Kind::Map(Kind::Section(_)) => {
                        add_rows(rows, &key, &field.kind, default);
                    }
                    Kind::Map(_) => {
                        let key = format!("{key}.<NAME>");
                        add_row(rows, &key, &variable(&key), field, None);
                    }
                    _ => {
                        add_row(rows, &key, &variable(&key), field, default);
                        add_rows(rows, &key, &field.kind, None);
                    }
                }
            }
        }
        // List items have no environment variables of their own.
        Kind::Sections(fields) => {
            for field in *fields {
                let item_key = format!("{key}[].{}", field.name);
                add_row(rows, &item_key, &variable(key), field, None);
            }
        }
        Kind::Map(kind) => add_rows(rows, &format!("{key}.<HOST>"), kind, None),
        _ => {}
    }
}

fn add_row(
    rows: &mut Rows,
    key: &str,
    variable: &str,
    field: &Field,
    default: Option<&toml::Value>,
) {
    let default = default_cell(default, &field.kind);
    let doc = field.doc.trim().replace('|', "\\|");
    let part = if COMMON.contains(&key) {
        &mut rows.common
    } else {
        &mut rows.tuning
    };
    let _ = writeln!(part, "| `{key}` | `{variable}` | {default} | {doc} |");
}

pub(super) fn variable(key: &str) -> String {
    format!(
        "{VARIABLE_PREFIX}{}",
        key.to_ascii_uppercase().replace('.', "__")
    )
}

fn default_cell(default: Option<&toml::Value>, kind: &Kind) -> String {
    match (default, kind) {
        (None, _) => "none".into(),
        (Some(toml::Value::Array(items)), _) if items.is_empty() => "none".into(),
        (Some(toml::Value::String(text)), _) => format!("`{text}`"),
        (Some(value), _) => format!("`{value}`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The page in the documentation must match this table. `HEARTH_REGENERATE=1` writes it.
    #[test]
    fn the_documentation_has_the_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/settings.md");
        if std::env::var_os("HEARTH_REGENERATE").is_some() {
            std::fs::create_dir_all(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs")).unwrap();
            std::fs::write(path, table()).unwrap();
        }
        let written = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            written == table(),
            "docs/reference/settings.md is old: run this test with HEARTH_REGENERATE=1"
        );
    }

    #[test]
    fn common_settings_come_first_and_only_once() {
        let page = table();
        let (common, tuning) = page.split_once("\n## Tuning\n").unwrap();
        for key in COMMON {
            let row = format!("\n| `{key}` |");
            assert!(common.contains(&row) && !tuning.contains(&row), "{key}");
        }
    }

    #[test]
    fn every_setting_is_described() {
        for line in table().lines().filter(|line| line.starts_with("| `")) {
            let cells: Vec<_> = line.split(" | ").collect();
            assert!(
                cells.len() == 4 && cells[3].trim_end_matches(" |").ends_with('.'),
                "{line}"
            );
        }
    }
}
