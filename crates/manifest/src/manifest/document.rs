//! Parses a manifest into JSON values, and tracks each field's line for error messages.

use std::collections::BTreeMap;

use protocol::function::LimitsSpec;
use protocol::json::fields;
use serde::de::DeserializeOwned;
use serde_json::{Map, Number, Value};
use toml::de::{DeTable, DeValue};

use super::mismatch;
use crate::Error;

/// Finds the line of the field that a message begins with.
#[derive(Debug, Clone)]
pub(super) struct Locator {
    /// The name of the file in messages.
    shown: String,
    /// The lines by path, such as `functions.web.routes[0].path`.
    lines: BTreeMap<String, usize>,
    /// The environment that was merged into the values.
    environment: Option<String>,
}

/// Parses TOML.
///
/// # Errors
/// When the text is not TOML, or has a value that JSON cannot represent.
pub(super) fn parse(shown: String, text: &str) -> Result<(Locator, Map<String, Value>), Error> {
    // Normalize line endings, so that multi-line strings such as scripts do not depend on the editor.
    let text = text.replace("\r\n", "\n");
    let text = text.as_str();
    let table = DeTable::parse(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let line = line_at(text, offset);
        let mut failure = Error::new(format!("{shown}:{line}: {}", error.to_string().trim_end()));
        failure.hints.extend(lookalike_hint(text, offset));
        failure
    })?;
    let mut locator = Locator {
        shown,
        lines: BTreeMap::new(),
        environment: None,
    };
    let values = locator.read_table(text, "", table.get_ref())?;
    Ok((locator, values))
}

/// Merges tables recursively. Any other value replaces the existing one.
pub(super) fn merge(base: &mut Map<String, Value>, changes: Map<String, Value>) {
    for (name, change) in changes {
        match (base.entry(name).or_insert(Value::Null), change) {
            (Value::Object(table), Value::Object(change)) => merge(table, change),
            (value, change) => *value = change,
        }
    }
}

/// Formats the error for an unknown field. `path` ends with `name`.
pub(super) fn unknown_field(path: &str, name: &str, known: &[&str]) -> String {
    if known.contains(&"limits") && fields::<LimitsSpec>().contains(&name) {
        return format!("{path}: unknown field; the nearest is \"limits.{name}\"");
    }
    match protocol::nearest(name, known.iter().copied()) {
        Some(nearest) => format!("{path}: unknown field; the nearest is \"{nearest}\""),
        None => format!(
            "{path}: unknown field, expected one of {}",
            known.join(", ")
        ),
    }
}

impl Locator {
    /// Returns a locator for values that include this environment's overrides.
    pub(super) fn in_environment(&self, name: &str) -> Self {
        Self {
            environment: Some(name.to_owned()),
            ..self.clone()
        }
    }

    /// Gives the fields below `to` that have no line the lines of the same fields below `from`.
    pub(super) fn inherit_lines(&mut self, from: &str, to: &str) {
        let inherited = self
            .lines
            .iter()
            .filter_map(|(path, line)| Some((format!("{to}{}", path.strip_prefix(from)?), *line)));
        for (path, line) in Vec::from_iter(inherited) {
            self.lines.entry(path).or_insert(line);
        }
    }

    /// Deserializes the values of the whole file.
    ///
    /// # Errors
    /// When a field is unknown, missing, or of another type.
    pub(super) fn read<T: DeserializeOwned>(&self, values: Map<String, Value>) -> Result<T, Error> {
        serde_path_to_error::deserialize(Value::Object(values)).map_err(|error| {
            let path = error.path().to_string();
            let why = error.inner().to_string();
            // serde quotes the unknown name, and then the known ones.
            let quoted: Vec<_> = why.split('`').skip(1).step_by(2).collect();
            self.error(&match quoted.split_first() {
                Some((name, known)) if why.starts_with("unknown field") => {
                    unknown_field(&path, name, known)
                }
                _ if path == "." => why.clone(),
                _ => {
                    let message = format!("{path}: {why}");
                    mismatch::describe(&message).unwrap_or(message)
                }
            })
        })
    }

    /// The failure for a message that begins with the path of a field.
    pub(super) fn error(&self, message: &str) -> Error {
        Error::new(self.locate(message))
    }

    /// Prefixes a message that starts with a field path with its file and line. A missing field uses its table's line.
    pub(super) fn locate(&self, message: &str) -> String {
        let shown = &self.shown;
        let (len, line) = self.find(message).unwrap_or((0, 1));
        let Some(name) = &self.environment else {
            return format!("{shown}:{line}: {message}");
        };
        let prefix = format!("environments.{name}.");
        let changed = format!("{prefix}{message}");
        match self.find(&changed) {
            Some((changed_len, line)) if len == 0 || changed_len >= prefix.len() + len => {
                format!("{shown}:{line}: {changed}")
            }
            _ => format!("{shown}:{line}: {message} (in the environment {name})"),
        }
    }

    /// The length and the line of the longest path that a message begins with.
    fn find(&self, message: &str) -> Option<(usize, usize)> {
        let found = self.lines.iter().filter(|(path, _)| {
            let rest = message.strip_prefix(path.as_str());
            rest.is_some_and(|rest| rest.starts_with(['.', '[', ':', ' ']))
        });
        found.map(|(path, line)| (path.len(), *line)).max()
    }

    fn read_table(
        &mut self,
        text: &str,
        prefix: &str,
        table: &DeTable<'_>,
    ) -> Result<Map<String, Value>, Error> {
        let mut values = Map::new();
        for (key, value) in table.iter() {
            let name = key.get_ref().to_string();
            let path = format!("{prefix}{name}");
            let line = line_at(text, key.span().start);
            values.insert(name, self.read_value(text, &path, line, value.get_ref())?);
        }
        Ok(values)
    }

    fn read_value(
        &mut self,
        text: &str,
        path: &str,
        line: usize,
        value: &DeValue<'_>,
    ) -> Result<Value, Error> {
        self.lines.insert(path.to_owned(), line);
        let converted = match value {
            DeValue::String(string) => Ok(Value::String(string.to_string())),
            DeValue::Boolean(is) => Ok(Value::Bool(*is)),
            DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
                .map(Value::from)
                .map_err(|_| number.to_string()),
            DeValue::Float(number) => {
                let finite = number.as_str().parse().ok().and_then(Number::from_f64);
                finite
                    .map(Value::Number)
                    .ok_or_else(|| number.as_str().to_owned())
            }
            DeValue::Datetime(time) => Err(time.to_string()),
            DeValue::Array(items) => {
                let mut values = Vec::new();
                for (index, item) in items.iter().enumerate() {
                    let path = format!("{path}[{index}]");
                    let line = line_at(text, item.span().start);
                    values.push(self.read_value(text, &path, line, item.get_ref())?);
                }
                Ok(Value::Array(values))
            }
            DeValue::Table(table) => {
                let table = self.read_table(text, &format!("{path}."), table)?;
                Ok(Value::Object(table))
            }
        };
        converted.map_err(|shown| {
            self.error(&format!(
                "{path} is {shown}, expected a JSON type: a string, a finite number of 64 bits, true, false, an array or a table"
            ))
        })
    }
}

/// Returns a hint for a pasted Unicode character that looks like TOML syntax.
fn lookalike_hint(text: &str, offset: usize) -> Option<String> {
    let hint = match text.get(offset..)?.chars().next()? {
        '\u{a0}' => "this is a no-break space (U+00A0): replace it with a plain space",
        '“' | '”' | '„' | '‘' | '’' => "this is a typographic quote: replace it with \"",
        _ => return None,
    };
    Some(hint.to_owned())
}

fn line_at(text: &str, offset: usize) -> usize {
    let before = text.bytes().take(offset);
    before.filter(|byte| *byte == b'\n').count() + 1
}
