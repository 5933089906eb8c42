//! Writes TOML as a person would, with dotted keys and comments.

use std::fmt::{self, Display};

/// Longer arrays get a line for each item.
const ARRAY_WIDTH_MAX: usize = 100;

/// The lines of a table.
#[derive(Debug, Default)]
pub(super) struct Table(Vec<String>);

impl Table {
    /// Adds a line. `value` is in TOML syntax.
    pub(super) fn set(&mut self, key: &str, value: impl Display) {
        self.0.push(format!("{key} = {value}"));
    }

    /// Adds an array, unless it is empty.
    pub(super) fn set_array(&mut self, key: &str, items: impl IntoIterator<Item = impl Display>) {
        let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
        let line = items.join(", ");
        if line.len() > ARRAY_WIDTH_MAX {
            self.set(key, format!("[\n  {},\n]", items.join(",\n  ")));
        } else if !items.is_empty() {
            self.set(key, format!("[{line}]"));
        }
    }

    pub(super) fn comment(&mut self, text: &str) {
        self.0
            .push(format!("# {}", text.replace(char::is_control, " ")));
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}

pub(super) fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

/// Appends a name to a dotted key, in quotes if necessary.
pub(super) fn key(table: &str, name: &str) -> String {
    let is_bare = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if !name.is_empty() && name.chars().all(is_bare) {
        return format!("{table}.{name}");
    }
    // A JSON string is a TOML string on one line, as a key must be.
    format!("{table}.{}", serde_json::Value::from(name))
}

pub(super) fn shell_word(text: &str) -> String {
    shlex::try_quote(text).unwrap_or_default().into_owned()
}
