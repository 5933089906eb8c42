//! Variables and arguments, which may contain secrets.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Function, Provider};

/// The value of a variable, or an argument of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "a string, or an object with template"
)]
#[schema(as = TextOrTemplate)]
pub enum Text {
    /// A literal value.
    Plain(String),
    /// A value that contains secrets.
    Template {
        /// The text, in which `${NAME}` stands for a secret of the function's space, and `$$` for a dollar sign.
        template: String,
    },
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
}

impl Function {
    /// Whether a variable or an argument contains a secret.
    pub fn has_templates(&self) -> bool {
        self.texts()
            .any(|text| matches!(text, Text::Template { .. }))
    }

    /// The values of all variables, and all arguments.
    fn texts(&self) -> impl Iterator<Item = &Text> {
        let (entrypoint, command): (&[Text], &[Text]) = match &self.provider {
            Provider::Container(container) => (&container.entrypoint, &container.command),
            Provider::Process(process) => (&[], &process.command),
            _ => (&[], &[]),
        };
        let variables = self.env().into_iter().flat_map(|env| env.values());
        variables
            .chain(entrypoint)
            .chain(command)
            .chain(&self.health_command)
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
