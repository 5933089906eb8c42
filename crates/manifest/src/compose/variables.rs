//! Interpolation, and `.env` files in Compose's dialect, which allows references, repeated names and names without a value.
//!
//! A variable that is secret or unset is not replaced by its value, but by a *placeholder*: the index of a
//! [`Reference`] between two NUL characters. No input contains NUL, so commands and URLs can be taken apart as plain
//! strings, and `secrets` decides later what each placeholder becomes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;

use super::credentials::{is_secret, is_secret_name};
use super::harmless::is_harmless;
use super::report::Report;
use super::yaml::{Location, Source};
use crate::{Error, env_file};

pub(super) const MARK: char = '\0';

/// The most text that all substitutions together may produce, because variables can double each other.
const EXPANDED_BYTES_MAX: usize = 1 << 20;
const NESTING_MAX: usize = 16;

#[derive(Debug, Clone)]
pub(super) struct Variable {
    /// The value, which may contain placeholders.
    pub(super) value: String,
    pub(super) origin: Origin,
}

/// Where the user finds a value.
#[derive(Debug, Clone)]
pub(super) enum Origin {
    Shell,
    /// A line of a Compose file.
    Line(Location),
    /// A line of a `.env` file.
    EnvLine(Location),
    /// A line of a `.env` file that `hearth secret import` reads in the same way.
    ImportableLine(Location),
    /// The default in a reference such as `${NAME:-DEFAULT}`.
    Default(Location),
    /// A whole file.
    File(PathBuf),
}

impl Origin {
    /// Whether the whole value of a variable is secret. People keep `.env` files out of Git, so there the burden of proof is reversed.
    pub(super) fn is_secret(&self, name: &str, value: &str) -> bool {
        let is_in_env_file = matches!(self, Self::EnvLine(_) | Self::ImportableLine(_));
        is_secret(name, value) || (is_in_env_file && !is_harmless(name, value))
    }
}

/// One use of a variable that is secret or unset.
#[derive(Debug, Clone)]
pub(super) struct Reference {
    pub(super) name: String,
    /// The value without placeholders, or `None` if the variable is unset.
    pub(super) value: Option<String>,
    pub(super) origin: Origin,
    pub(super) usage: Usage,
    /// Whether the variable is present but empty, as in a copied `.env.example`. It then counts as unset.
    pub(super) is_blank: bool,
}

/// What a reference does if its variable has no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    /// `${NAME}` is empty.
    Plain,
    /// `${NAME:?}` makes Compose reject the file.
    Required,
    /// `${NAME:-}` is empty on purpose, so it gets a secret only if another reference needs one.
    Optional,
    /// `${NAME:+TEXT}` drops its text, which a secret cannot bring back.
    Condition,
}

/// A part of an interpolated text.
pub(super) enum Piece<'a> {
    Literal(&'a str),
    Placeholder(usize),
}

#[derive(Debug, Default)]
pub(super) struct Variables {
    pub(super) values: BTreeMap<String, Variable>,
    pub(super) references: Vec<Reference>,
    /// The variables that some service uses as a password or key. Such a variable is a secret in all its uses.
    pub(super) credentials: BTreeSet<String>,
    /// The names of the services, which are never secret by their origin alone.
    pub(super) service_names: BTreeSet<String>,
    expanded_bytes: usize,
}

pub(super) fn placeholder(index: usize) -> String {
    format!("{MARK}{index}{MARK}")
}

pub(super) fn pieces(text: &str) -> impl Iterator<Item = Piece<'_>> {
    let parts = text.split(MARK).enumerate();
    parts
        .filter(|(_, part)| !part.is_empty())
        .map(|(position, part)| match part.parse() {
            Ok(index) if position % 2 == 1 => Piece::Placeholder(index),
            _ => Piece::Literal(part),
        })
}

/// The indexes of the text's placeholders.
pub(super) fn placeholders(text: &str) -> impl Iterator<Item = usize> {
    pieces(text).filter_map(|piece| match piece {
        Piece::Literal(_) => None,
        Piece::Placeholder(index) => Some(index),
    })
}

/// Replaces placeholders by their values, as Compose would.
pub(super) fn reveal(text: &str, references: &[Reference]) -> String {
    pieces(text)
        .map(|piece| match piece {
            Piece::Literal(text) => text,
            Piece::Placeholder(index) => references[index].value.as_deref().unwrap_or_default(),
        })
        .collect()
}

impl Variables {
    pub(super) fn new(shell: &BTreeMap<String, String>) -> Self {
        let values = shell.iter().map(|(name, value)| {
            let variable = Variable {
                value: value.clone(),
                origin: Origin::Shell,
            };
            (name.clone(), variable)
        });
        Self {
            values: values.collect(),
            ..Self::default()
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        Some(reveal(&self.values.get(name)?.value, &self.references))
    }

    /// Substitutes the variables in a value that may contain secrets.
    ///
    /// # Errors
    /// When a reference is malformed, or the result is too large.
    pub(super) fn interpolate(&mut self, text: &str, at: &Location) -> Result<String, Error> {
        self.expand(text, at, 0)
    }

    /// Remembers the variable that a text uses as a password or key. `key` is empty for an item of a list.
    pub(super) fn note_credential(&mut self, key: &str, text: &str) {
        self.credentials
            .extend(credential_variable(text, key).map(str::to_owned));
    }

    /// Returns the value of a variable that a service lists by name only.
    pub(super) fn inherit(&mut self, name: &str, at: &Location) -> String {
        self.refer(name, self.values.get(name).cloned(), Usage::Plain, at)
    }

    /// Replaces the placeholders in a value that cannot refer to a secret, such as a port or a path.
    ///
    /// # Errors
    /// When a required variable is unset.
    pub(super) fn resolve(
        &self,
        text: &str,
        at: &Location,
        report: &mut Report,
    ) -> Result<String, Error> {
        let used = placeholders(text).map(|index| &self.references[index]);
        for Reference { name, usage, .. } in used.filter(|used| used.value.is_none()) {
            if *usage == Usage::Required {
                return Err(at
                    .error(format!("the required variable {name} is not set"))
                    .hint(
                        "set it in .env or in your shell, or name another file with --env-file",
                    ));
            }
            if *usage == Usage::Plain {
                report.unset(name);
            }
        }
        Ok(reveal(text, &self.references))
    }

    /// Parses a `.env` file. Its values can refer to the project's variables and to earlier lines.
    ///
    /// # Errors
    /// When a line is malformed. The message never quotes it.
    pub(super) fn parse_env_file(
        &mut self,
        file: &EnvFile,
    ) -> Result<BTreeMap<String, Variable>, Error> {
        let outer = self.values.clone();
        let mut parsed = BTreeMap::new();
        let entries = env_file::parse(&file.text, file.is_raw)
            .map_err(|(number, why)| Location::new(&file.source, number).error(why))?;
        for entry in entries {
            let name = entry.name;
            let at = Location::new(&file.source, entry.number);
            let value = match entry.value {
                None => {
                    let inherited = self.values.get(name).cloned();
                    parsed.extend(inherited.map(|variable| (name.to_owned(), variable)));
                    continue;
                }
                Some(value) if file.is_raw => value.text,
                Some(value) => self.interpolate(&value.template, &at)?,
            };
            // The user will find the line with `grep`, and import it alone.
            let is_importable = file.is_plain_utf8
                && !parsed.contains_key(name)
                && entry.line.starts_with(&format!("{name}="))
                && env_file::secrets(entry.line).is_ok_and(|secrets| secrets.values().eq([&value]));
            let origin = if is_importable {
                Origin::ImportableLine(at)
            } else {
                Origin::EnvLine(at)
            };
            let variable = Variable { value, origin };
            if !outer.contains_key(name) {
                self.values.insert(name.to_owned(), variable.clone());
            }
            parsed.insert(name.to_owned(), variable);
        }
        self.values = outer;
        Ok(parsed)
    }

    fn expand(&mut self, mut text: &str, at: &Location, depth: usize) -> Result<String, Error> {
        if depth > NESTING_MAX {
            return Err(at.error(format!("variables are nested more than {NESTING_MAX} deep")));
        }
        let mut result = String::new();
        while let Some((before, after)) = text.split_once('$') {
            result.push_str(before);
            let (expression, rest) = match after.strip_prefix('{') {
                Some(inner) => split_at_closing_brace(inner).ok_or_else(|| {
                    at.error("${ has no closing brace; write $$ for a dollar sign")
                })?,
                None if name_len(after) > 0 => after.split_at(name_len(after)),
                None => {
                    result.push('$');
                    text = after.trim_prefix('$');
                    continue;
                }
            };
            result += &self.substitute(expression, at, depth)?;
            text = rest;
        }
        Ok(result + text)
    }

    /// Evaluates what stands between `${` and `}`.
    fn substitute(
        &mut self,
        expression: &str,
        at: &Location,
        depth: usize,
    ) -> Result<String, Error> {
        let (name, modifier) = expression.split_at(name_len(expression));
        let mut variable = self.values.get(name).cloned();
        self.expanded_bytes += variable.as_ref().map_or(0, |variable| {
            reveal(&variable.value, &self.references)
                .len()
                .max(variable.value.len())
        });
        if self.expanded_bytes > EXPANDED_BYTES_MAX {
            let mib = EXPANDED_BYTES_MAX >> 20;
            return Err(at.error(format!("the variables expand to more than {mib} MiB")));
        }
        if modifier.starts_with(':') {
            variable.take_if(|variable| reveal(&variable.value, &self.references).is_empty());
        }
        let operation = modifier.trim_prefix(':');
        let usage = if operation.starts_with('?') {
            Usage::Required
        } else {
            Usage::Plain
        };
        if name.is_empty() || !(modifier.is_empty() || operation.starts_with(['-', '+', '?'])) {
            return Err(at.error(
                "the reference is not valid, expected ${NAME} or ${NAME:-DEFAULT}; write $$ for a dollar sign",
            ));
        }
        if let Some(replacement) = operation.strip_prefix('+') {
            if variable.is_some() {
                return self.expand(replacement, at, depth + 1);
            }
            self.refer(name, None, Usage::Condition, at);
            return Ok(String::new());
        }
        if let (None, Some(default)) = (&variable, operation.strip_prefix('-')) {
            if default.is_empty() {
                return Ok(self.refer(name, None, Usage::Optional, at));
            }
            variable = Some(Variable {
                value: self.expand(default, at, depth + 1)?,
                origin: Origin::Default(at.clone()),
            });
        }
        Ok(self.refer(name, variable, usage, at))
    }

    fn is_secret(&self, name: &str, value: &str, origin: &Origin) -> bool {
        let is_credential = self.credentials.contains(name) && is_secret("PASSWORD", value);
        let is_service = self.service_names.contains(value);
        is_credential || is_secret(name, value) || (!is_service && origin.is_secret(name, value))
    }

    /// Returns the value, or a placeholder if it is secret or missing.
    fn refer(
        &mut self,
        name: &str,
        variable: Option<Variable>,
        usage: Usage,
        at: &Location,
    ) -> String {
        let is_blank = is_secret_name(name)
            && variable
                .as_ref()
                .is_some_and(|variable| variable.value.is_empty());
        let (value, origin) = match variable.filter(|_| !is_blank) {
            Some(Variable { value, origin })
                if value.contains(MARK) || !self.is_secret(name, &value, &origin) =>
            {
                return value;
            }
            Some(Variable { value, origin }) => (Some(value), origin),
            None => (None, Origin::Line(at.clone())),
        };
        self.references.push(Reference {
            name: name.to_owned(),
            value,
            origin,
            usage,
            is_blank,
        });
        placeholder(self.references.len() - 1)
    }
}

/// The content of a `.env` file.
pub(super) struct EnvFile {
    pub(super) source: Rc<Source>,
    /// The decoded text, which contains no NUL.
    pub(super) text: String,
    /// Whether the file has neither a byte order mark nor another encoding, so that `grep` finds its lines.
    pub(super) is_plain_utf8: bool,
    /// Whether quotes and dollar signs have no meaning.
    pub(super) is_raw: bool,
}

/// The variable that a text assigns to a secret name, or uses as the password of a URL.
fn credential_variable<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let assignment = text.split_at(name_len(text));
    let (target, value) = match assignment.1.strip_prefix('=') {
        Some(value) => (assignment.0, value),
        None => (key, text),
    };
    let in_url = || {
        let (user, _) = value.split_once("://")?.1.rsplit_once('@')?;
        Some(user.rsplit_once(":$")?.1)
    };
    let reference = value
        .strip_prefix('$')
        .filter(|_| is_secret_name(target))
        .or_else(in_url)?;
    let reference = reference.trim_start_matches('{');
    Some(&reference[..name_len(reference)]).filter(|name| !name.is_empty())
}

fn name_len(text: &str) -> usize {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return 0;
    }
    text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .unwrap_or(text.len())
}

fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    let mut open = 0_usize;
    for (index, character) in text.char_indices() {
        match character {
            '{' => open += 1,
            '}' if open == 0 => return Some((&text[..index], &text[index + 1..])),
            '}' => open -= 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn source() -> Rc<Source> {
        Rc::new(Source {
            shown: ".env".to_owned(),
            base: PathBuf::new(),
        })
    }

    fn variables() -> Variables {
        let shell = [("A", "a"), ("EMPTY", ""), ("PASSWORD", "hunter2")];
        Variables::new(
            &shell
                .map(|(name, value)| (name.into(), value.into()))
                .into(),
        )
    }

    fn interpolated(text: &str) -> Result<String, Error> {
        let mut variables = variables();
        let text = variables.interpolate(text, &Location::new(&source(), 1))?;
        assert!(!text.contains("hunter2"), "{text}");
        Ok(reveal(&text, &variables.references))
    }

    fn env_file(text: &str) -> EnvFile {
        EnvFile {
            source: source(),
            text: text.to_owned(),
            is_plain_utf8: true,
            is_raw: false,
        }
    }

    fn env_value(text: &str) -> Result<Option<String>, Error> {
        let mut variables = variables();
        let parsed = variables.parse_env_file(&env_file(text))?;
        Ok(parsed
            .get("X")
            .map(|x| reveal(&x.value, &variables.references)))
    }

    #[test]
    fn line_is_importable_only_if_the_import_gives_the_same_value() {
        for (text, expected) in [
            ("X=abc\t#d", true),
            ("X='$A'\r\n", true),
            ("X=$A", false),
            ("X=a$$b", false),
            ("X=`a`", false),
            ("X='1\n2'", false),
            ("export X=1", false),
            ("X=1\nX=2", false),
        ] {
            let parsed = variables().parse_env_file(&env_file(text)).unwrap();
            let is_importable = matches!(parsed["X"].origin, Origin::ImportableLine(_));
            assert_eq!(is_importable, expected, "{text}");
        }
    }

    #[test]
    fn references_follow_the_specification() {
        for (text, expected) in [
            ("$A/${A}b $UNSET.", "a/ab ."),
            ("${EMPTY:-d} ${EMPTY-d} ${UNSET-d}", "d  d"),
            ("${A:+r} ${EMPTY:+r} ${EMPTY+r} ${UNSET+r}", "r  r "),
            ("${UNSET:-}${UNSET:-::1}", "::1"),
            ("${UNSET:-${EMPTY:-$A}}", "a"),
            (r#"${UNSET:-{"a":1}}"#, r#"{"a":1}"#),
            ("$${A:+--flag \"$$A\"}", "${A:+--flag \"$A\"}"),
            ("cost$ $1 $(id) $", "cost$ $1 $(id) $"),
            ("u:${PASSWORD:?set it}@db", "u:hunter2@db"),
        ] {
            assert_eq!(interpolated(text).unwrap(), expected, "{text}");
        }
        for text in ["${A", "${}", "${A:}", "${A/b/c}", &"${B:-".repeat(9999)] {
            assert!(
                interpolated(text)
                    .unwrap_err()
                    .message
                    .starts_with(".env:1: ")
            );
        }
    }

    #[test]
    fn env_files_are_read_as_compose_reads_them() {
        for (text, expected) in [
            ("# about\r\n export X = b c # why\r\n", Some("b c")),
            ("X=1\nX=p#w", Some("p#w")),
            ("B=b\nX=$A${B}", Some("ab")),
            (r"X='$A \n it\'s'", Some(r"$A \n it's")),
            (r#"X="\$A $A\n\"" # why"#, Some("$A a\n\"")),
            ("X=\"1\r\n2\"", Some("1\n2")),
            ("X=abc\t#d", Some("abc")),
            ("X: 1", Some("1")),
            ("X", None),
        ] {
            assert_eq!(env_value(text).unwrap().as_deref(), expected, "{text}");
        }
        for text in ["\nX='hunter3", "\nhunter3 hunter3"] {
            let message = env_value(text).unwrap_err().message;
            assert!(message.starts_with(".env:2: ") && !message.contains("hunter3"));
        }
    }

    #[test]
    fn variables_that_double_each_other_are_rejected() {
        let text = format!("X=12345678\n{}", "X=$X$X\n".repeat(64));
        assert!(
            env_value(&text)
                .unwrap_err()
                .message
                .contains("expand to more than")
        );
    }

    proptest! {
        #[test]
        fn escaped_text_stays_unchanged(text in "[Aä$:{}?+-]{0,30}") {
            prop_assert_eq!(interpolated(&text.replace('$', "$$")).unwrap(), text);
        }

        #[test]
        fn any_text_is_read_or_rejected_with_its_line(text in "([AXä=$:{}?+'\"\\\\# \n-]|PASSWORD){0,30}") {
            for result in [interpolated(&text).map(Some), env_value(&text)] {
                match result {
                    Ok(value) => prop_assert!(!value.unwrap_or_default().contains(MARK)),
                    Err(failure) => prop_assert!(failure.message.starts_with(".env:")),
                }
            }
        }
    }
}
