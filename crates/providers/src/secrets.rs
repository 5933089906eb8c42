//! Secrets for instances (environment variables and in-memory files) and for webhook headers.

use std::collections::BTreeMap;

use protocol::SecretName;
use protocol::function::Text;
use vault::Plaintext;

/// The decrypted secrets of one instance. `Debug` hides their values.
#[derive(Debug, Clone, Default)]
pub struct Secrets {
    /// Environment variables.
    pub env: Vec<(String, Plaintext)>,
    /// Files, by their names.
    pub files: Vec<(String, Plaintext)>,
    /// The names of those `files` that a container also has at another path, each with that path.
    pub mounts: Vec<(String, String)>,
    /// The values that templates refer to, by the names of their secrets. Each is UTF-8 without NUL.
    pub in_templates: BTreeMap<String, Plaintext>,
}

impl Secrets {
    /// Adds a file that a container has at this path.
    pub fn add_mounted(&mut self, path: &str, content: Plaintext) {
        // No file of a record can have a name with `@`.
        let name = format!("@{}", self.mounts.len());
        self.files.push((name.clone(), content));
        self.mounts.push((name, path.to_owned()));
    }

    /// Returns a variable's value or an argument as the instance receives it. The result must never be logged.
    pub fn fill(&self, text: &Text) -> String {
        text.fill(|name| self.in_templates.get(name).map_or("", as_text))
    }

    /// Like [`Self::fill`], for all words of a command.
    pub fn fill_all(&self, words: &[Text]) -> Vec<String> {
        words.iter().map(|word| self.fill(word)).collect()
    }

    /// Replaces the values of templates in a message with the references to them.
    pub fn redact(&self, message: &str) -> String {
        let mut redacted = message.to_owned();
        for name in self.in_templates.keys() {
            for template in [format!("${{{name}}}"), format!("${{{name}|url}}")] {
                let reference = Text::Template { template };
                redacted = redacted.replace(&self.fill(&reference), reference.as_str());
            }
        }
        redacted
    }
}

fn as_text(value: &Plaintext) -> &str {
    std::str::from_utf8(value.expose()).unwrap_or_default()
}

/// The decrypted secrets for the headers of one call of a webhook. `Debug` hides their values.
#[derive(Debug, Default)]
pub struct HeaderSecrets(pub Vec<(SecretName, Plaintext)>);

impl HeaderSecrets {
    /// The value of a secret.
    pub fn value(&self, name: &SecretName) -> Option<&[u8]> {
        let found = self.0.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value.expose())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_redacted_in_both_forms() {
        let secrets = Secrets {
            in_templates: [("pw".to_owned(), b"s3/cr3t".to_vec().into())].into(),
            ..Secrets::default()
        };
        let template = "--a=${pw} --b=${pw|url}".to_owned();
        let text = Text::Template { template };
        let filled = secrets.fill(&text);
        assert_eq!(filled, "--a=s3/cr3t --b=s3%2Fcr3t");
        assert_eq!(secrets.redact(&filled), text.as_str());
        assert!(!format!("{secrets:?}").contains("cr3t"));
    }
}
