//! Variables and arguments, which may contain secrets.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::{Contract, Function, Invalid, Provider};
use crate::id::SecretName;

#[cfg(test)]
mod tests;

/// The maximum number of references in the templates of one function. It bounds the size of the filled texts.
const REFERENCES_MAX: usize = 256;

/// How much of an invalid reference an error shows.
const SHOWN_CHARS_MAX: usize = 40;

/// Everything except the unreserved characters of RFC 3986.
const URL_ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The value of a variable, or an argument of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(untagged, deny_unknown_fields)]
#[schema(as = TextOrTemplate)]
pub enum Text {
    /// A literal value.
    Plain(String),
    /// A value that contains secrets.
    Template {
        /// The text, in which `${NAME}` stands for a secret of the function's space, `${NAME|url}` for its
        /// percent-encoded value, and `$$` for a dollar sign.
        template: String,
    },
}

/// The place of a [`Text`] in a function's record. It is displayed as the path of the field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TemplateField<'a> {
    /// The variable of this name.
    Env(&'a str),
    /// A word of the entry point.
    Entrypoint(usize),
    /// A word of the command.
    Command(usize),
    /// A word of the health command.
    HealthCommand(usize),
    /// The secret file at this path.
    File(&'a str),
}

/// A piece of a [`Text`].
#[derive(Debug, Clone, Copy)]
enum Part<'a> {
    Literal(&'a str),
    Secret(&'a str),
    UrlEncodedSecret(&'a str),
}

impl Text {
    /// Makes literal arguments.
    pub fn list(words: impl IntoIterator<Item = impl Into<String>>) -> Vec<Self> {
        words
            .into_iter()
            .map(|word| Self::Plain(word.into()))
            .collect()
    }

    /// The arguments as the record has them.
    pub fn strings(words: &[Self]) -> Vec<String> {
        words.iter().map(Self::to_string).collect()
    }

    /// The text as the record has it. A template still has the names of its secrets.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Plain(text) | Self::Template { template: text } => text,
        }
    }

    /// Whether the text is a template.
    pub fn is_template(&self) -> bool {
        matches!(self, Self::Template { .. })
    }

    /// The secrets that the text refers to.
    pub fn secret_names(&self) -> impl Iterator<Item = &str> {
        self.parts().filter_map(|part| match part.ok()? {
            Part::Secret(name) | Part::UrlEncodedSecret(name) => Some(name),
            Part::Literal(_) => None,
        })
    }

    /// Replaces each reference with the value of its secret. The values are not searched for further references.
    pub fn fill<'a>(&self, value_of: impl Fn(&str) -> &'a str) -> String {
        let mut filled = String::new();
        for part in self.parts() {
            match part {
                Ok(Part::Literal(literal)) | Err(literal) => filled.push_str(literal),
                Ok(Part::Secret(name)) => filled.push_str(value_of(name)),
                Ok(Part::UrlEncodedSecret(name)) => {
                    filled.extend(utf8_percent_encode(value_of(name), URL_ENCODED));
                }
            }
        }
        filled
    }

    /// Parses the text. An invalid reference ends the sequence with an error that holds the rest of the text.
    fn parts(&self) -> impl Iterator<Item = Result<Part<'_>, &str>> {
        let is_template = self.is_template();
        let mut remaining = self.as_str();
        std::iter::from_fn(move || {
            let text = std::mem::take(&mut remaining);
            if text.is_empty() {
                return None;
            }
            if !is_template {
                return Some(Ok(Part::Literal(text)));
            }
            let Some((part, rest)) = split_part(text) else {
                return Some(Err(text));
            };
            remaining = rest;
            Some(Ok(part))
        })
    }
}

impl Function {
    /// The secrets that templates refer to. A name can repeat.
    pub fn template_secret_names(&self) -> impl Iterator<Item = &str> {
        self.texts().flat_map(|(_, text)| text.secret_names())
    }

    /// The values of all variables, secret files and arguments, each with its place in the record.
    pub fn texts(&self) -> impl Iterator<Item = (TemplateField<'_>, &Text)> {
        let (entrypoint, command): (&[Text], &[Text]) = match &self.provider {
            Provider::Container(container) => (&container.entrypoint, &container.command),
            Provider::Process(process) => (&[], &process.command),
            _ => (&[], &[]),
        };
        let variables = self.env().into_iter().flatten();
        variables
            .map(|(name, text)| (TemplateField::Env(name), text))
            .chain(
                self.secret_files()
                    .map(|(path, text)| (TemplateField::File(path), text)),
            )
            .chain((0..).map(TemplateField::Entrypoint).zip(entrypoint))
            .chain((0..).map(TemplateField::Command).zip(command))
            .chain(
                (0..)
                    .map(TemplateField::HealthCommand)
                    .zip(&self.health_command),
            )
    }

    /// Finds plain strings that contain `${NAME}`, which nothing expands. Returns each field with the first such name.
    /// The word after a shell's `-c` is a script, and is skipped.
    pub fn unexpanded_references(&self) -> Vec<(TemplateField<'_>, &str)> {
        let mut found = Vec::new();
        let mut is_script = false;
        for (field, text) in self.texts() {
            let word = text.as_str();
            if !text.is_template() && !is_script {
                let mut starts = word.match_indices("${");
                let name = starts.find_map(|(start, _)| match split_part(&word[start..])? {
                    (Part::Secret(name) | Part::UrlEncodedSecret(name), _) => Some(name),
                    (Part::Literal(_), _) => None,
                });
                found.extend(name.map(|name| (field, name)));
            }
            is_script = !matches!(field, TemplateField::Env(_) | TemplateField::File(_))
                && is_script_option(word);
        }
        found
    }

    pub(crate) fn check_templates(&self) -> Result<(), Invalid> {
        for (field, text) in self.texts() {
            if let Some(rest) = text.parts().find_map(Result::err) {
                let shown: String = rest.chars().take(SHOWN_CHARS_MAX).collect();
                return Err(Invalid(format!(
                    "{field} has {shown:?}, expected ${{NAME}} or ${{NAME|url}} for a secret, or $$ for a dollar sign"
                )));
            }
            if self.names_program(field) && text.secret_names().next().is_some() {
                return Err(Invalid(format!(
                    "{field} contains a secret, expected the name of a program, which error messages may show"
                )));
            }
        }
        let count = self.template_secret_names().count();
        if count > REFERENCES_MAX {
            return Err(Invalid(format!(
                "the templates have {count} references to secrets, expected at most {REFERENCES_MAX}"
            )));
        }
        Ok(())
    }

    /// Whether a field names a program or a Lambda handler. A container's command can be the arguments of its image's
    /// entry point.
    fn names_program(&self, field: TemplateField<'_>) -> bool {
        match field {
            TemplateField::Entrypoint(0) | TemplateField::HealthCommand(0) => true,
            TemplateField::Command(0) => {
                !self.is_container() || self.contract() == Some(Contract::Lambda)
            }
            _ => false,
        }
    }
}

/// Whether a word is a shell's `-c`, alone or with other options as in `-euc`.
fn is_script_option(word: &str) -> bool {
    word.strip_prefix('-').is_some_and(|options| {
        options.contains('c') && options.bytes().all(|byte| byte.is_ascii_lowercase())
    })
}

/// Splits off the first part of a template. Returns `None` if the template starts with an invalid reference.
fn split_part(template: &str) -> Option<(Part<'_>, &str)> {
    let Some(after_dollar) = template.strip_prefix('$') else {
        let (literal, rest) = template.split_at(template.find('$').unwrap_or(template.len()));
        return Some((Part::Literal(literal), rest));
    };
    if let Some(rest) = after_dollar.strip_prefix('$') {
        return Some((Part::Literal("$"), rest));
    }
    let (reference, rest) = after_dollar.strip_prefix('{')?.split_once('}')?;
    let (name, part) = match reference.strip_suffix("|url") {
        Some(name) => (name, Part::UrlEncodedSecret(name)),
        None => (reference, Part::Secret(reference)),
    };
    name.parse::<SecretName>().ok().map(|_| (part, rest))
}

impl fmt::Display for TemplateField<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Env(name) => write!(f, "provider.env.{name}"),
            Self::File(path) => write!(f, "provider.secretFiles.{path}"),
            Self::Entrypoint(index) => write!(f, "provider.entrypoint[{index}]"),
            Self::Command(index) => write!(f, "provider.command[{index}]"),
            Self::HealthCommand(index) => write!(f, "healthCommand[{index}]"),
        }
    }
}

/// The derived implementation for untagged enums would not say what is wrong with a value.
impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = Text;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Text, E> {
        Ok(text.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Text, A::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Template {
            template: String,
        }
        let Template { template } = Template::deserialize(MapAccessDeserializer::new(map))?;
        Ok(Text::Template { template })
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self::Plain(text)
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        Self::Plain(text.to_owned())
    }
}

impl PartialEq<&str> for Text {
    fn eq(&self, other: &&str) -> bool {
        matches!(self, Self::Plain(text) if text == other)
    }
}
