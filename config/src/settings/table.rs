//! Generates the settings table of the documentation from the sections.

use std::fmt::Write;

use super::Settings;
use super::field::{Field, Kind, Setting};
use super::load::VARIABLE_PREFIX;

/// Returns the page with all settings: key, variable, default and description.
pub fn table() -> String {
    let mut page = String::from(
        "# Settings\n\n\
         This page is generated from the code. Set a setting in the TOML file of `hearth node`, in an environment variable, or with a flag.\n\
         Flags override environment variables, which override the file. Unknown keys are refused. Variables that Kubernetes and Docker set\n\
         for services whose names begin with `hearth` are ignored. `hearth settings` prints the effective settings.\n\
         Write a list in a variable as `a,b` or `[\"a\", \"b\"]`.\n",
    );
    let defaults = toml::Table::try_from(Settings::default())
        .expect("settings are tables of texts, numbers and lists");
    let Kind::Section(sections) = Settings::KIND else {
        return page;
    };
    for section in sections {
        let _ = write!(
            page,
            "\n## [{}]\n\n{}\n\n",
            section.name,
            section.doc.trim()
        );
        page.push_str("| key | variable | default | description |\n|---|---|---|---|\n");
        rows(
            &mut page,
            section.name,
            &section.kind,
            defaults.get(section.name),
        );
    }
    page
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

fn rows(page: &mut String, key: &str, kind: &Kind, default: Option<&toml::Value>) {
    match kind {
        Kind::Section(fields) => {
            for field in *fields {
                let key = format!("{key}.{}", field.name);
                let default = default.and_then(|table| table.get(field.name));
                match &field.kind {
                    Kind::Section(_) | Kind::Map(Kind::Section(_)) => {
                        rows(page, &key, &field.kind, default);
                    }
                    Kind::Map(_) => {
                        let key = format!("{key}.<NAME>");
                        row(page, &key, &variable(&key), field, None);
                    }
                    _ => {
                        row(page, &key, &variable(&key), field, default);
                        rows(page, &key, &field.kind, None);
                    }
                }
            }
        }
        // The items of a list have no own variables.
        Kind::Sections(fields) => {
            for field in *fields {
                let item_key = format!("{key}[].{}", field.name);
                row(page, &item_key, &variable(key), field, None);
            }
        }
        Kind::Map(kind) => rows(page, &format!("{key}.<HOST>"), kind, None),
        _ => {}
    }
}

fn row(page: &mut String, key: &str, variable: &str, field: &Field, default: Option<&toml::Value>) {
    let default = default_cell(default, &field.kind);
    let doc = field.doc.trim().replace('|', "\\|");
    let _ = writeln!(page, "| `{key}` | `{variable}` | {default} | {doc} |");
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
