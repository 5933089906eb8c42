//! Parses `.env` files, for `hearth secret import` and for Compose projects. Errors never quote a value, or a line that could be part
//! of one.

use std::collections::BTreeMap;

use protocol::SecretName;

/// The number of a line, and what is wrong with it.
pub type LineError = (usize, String);

const EXPECTED_ASSIGNMENT: &str = "expected NAME=VALUE, with letters, digits, `.`, `-` and `_` in the name; multi-line values must be quoted";

/// One variable of a file.
pub(crate) struct Entry<'a> {
    pub(crate) number: usize,
    /// The line in which the entry begins.
    pub(crate) line: &'a str,
    pub(crate) name: &'a str,
    /// `None` for a name that stands alone.
    pub(crate) value: Option<Value>,
}

#[derive(Default)]
pub(crate) struct Value {
    /// The value without quotes and escapes.
    pub(crate) text: String,
    /// The same text for interpolation, in which each quoted or escaped `$` is doubled.
    pub(crate) template: String,
    quote: Option<char>,
}

/// Reads a file for `hearth secret import`, which rejects what only Compose understands: references, repeated names, names without a
/// value, and `NAME: VALUE`.
///
/// # Errors
/// When a line is malformed, or could be read in two ways.
pub fn secrets(text: &str) -> Result<BTreeMap<SecretName, String>, LineError> {
    let mut secrets = BTreeMap::new();
    for entry in parse(text, false)? {
        let number = entry.number;
        let (name, value) = secret(entry).map_err(|why| (number, why))?;
        if secrets.contains_key(&name) {
            return Err((number, format!("{name} is set twice, expected one value")));
        }
        secrets.insert(name, value);
    }
    Ok(secrets)
}

/// Splits a file into entries. If it `is_raw`, values have no quotes, escapes or comments.
pub(crate) fn parse(text: &str, is_raw: bool) -> Result<Vec<Entry<'_>>, LineError> {
    let mut lines = (1..).zip(text.split('\n').map(|line| line.trim_end_matches('\r')));
    if let Some((number, _)) = lines.clone().find(|(_, line)| line.contains('\r')) {
        return Err((
            number,
            "the line ends in CR alone, expected LF or CRLF".to_owned(),
        ));
    }
    let is_name = |name: &str| {
        name.chars()
            .all(|c| c.is_alphanumeric() || "_.-[]".contains(c))
    };
    let mut entries = Vec::new();
    while let Some((number, line)) = lines.find(|(_, line)| !is_blank(line)) {
        let (words, written) = match line.split_once(['=', ':']) {
            Some((words, written)) => (words, Some(written)),
            None => (line, None),
        };
        let name = match words.split_whitespace().collect::<Vec<_>>()[..] {
            [name] | ["export", name] if is_name(name) => name,
            _ => return Err((number, EXPECTED_ASSIGNMENT.to_owned())),
        };
        let value = match written {
            None => None,
            Some(written) if is_raw => Some(Value::plain(written)),
            Some(written) => Some(
                Value::parse(written, lines.by_ref().map(|(_, line)| line))
                    .map_err(|why| (number, format!("the value of {name} {why}")))?,
            ),
        };
        entries.push(Entry {
            number,
            line,
            name,
            value,
        });
    }
    Ok(entries)
}

impl Value {
    fn plain(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            template: text.to_owned(),
            quote: None,
        }
    }

    /// Reads what follows `=`. A quoted value can continue in the next lines.
    fn parse<'a>(
        written: &'a str,
        mut lines: impl Iterator<Item = &'a str>,
    ) -> Result<Self, &'static str> {
        let mut characters = written.trim_start().chars();
        let Some(quote) = characters.next().filter(|first| "\"'".contains(*first)) else {
            let comment = [" #", "\t#"].iter().filter_map(|mark| written.find(mark));
            return Ok(Self::plain(
                written[..comment.min().unwrap_or(written.len())].trim(),
            ));
        };
        let mut value = Self {
            quote: Some(quote),
            ..Self::default()
        };
        loop {
            match characters.next() {
                None => {
                    characters = lines.next().ok_or("has no closing quote")?.chars();
                    value.push('\n', true);
                }
                Some(character) if character == quote => {
                    is_blank(characters.as_str()).ok_or("has text after its closing quote")?;
                    return Ok(value);
                }
                Some('\\') if let Some(escaped) = unescape(characters.as_str(), quote) => {
                    characters.next();
                    value.push(escaped, true);
                }
                Some(character) => value.push(character, quote == '\''),
            }
        }
    }

    fn push(&mut self, character: char, is_literal: bool) {
        self.text.push(character);
        self.template.push(character);
        if is_literal && character == '$' {
            self.template.push('$');
        }
    }
}

/// The character that a backslash before `rest` stands for, or `None` if the backslash is literal.
fn unescape(rest: &str, quote: char) -> Option<char> {
    match (quote, rest.chars().next()?) {
        // At the end of a line, the quote closes a value such as 'C:\dir\'.
        ('\'', '\'') if !is_blank(&rest[1..]) => Some('\''),
        ('"', 'n') => Some('\n'),
        ('"', 'r') => Some('\r'),
        ('"', 't') => Some('\t'),
        ('"', escaped @ ('"' | '\\' | '$')) => Some(escaped),
        _ => None,
    }
}

fn secret(entry: Entry<'_>) -> Result<(SecretName, String), String> {
    let has_equals_sign = entry.line.matches(['=', ':']).next() == Some("=");
    let (Ok(name), Some(value), true) = (
        entry.name.parse::<SecretName>(),
        entry.value,
        has_equals_sign,
    ) else {
        return Err(EXPECTED_ASSIGNMENT.to_owned());
    };
    if value.quote.is_none() && has_foreign_quotes(&value.text) {
        return Err(format!(
            "the value of {name} is in backticks or typographic quotes, expected \" or '; to keep them, put it in single quotes"
        ));
    }
    // Variable references are ambiguous: some `.env` parsers expand them and others do not.
    if value.quote != Some('\'') && value.text.contains("${") {
        return Err(format!(
            "the value of {name} has ${{…}}, which is not replaced: write the value out, or keep that text with single quotes"
        ));
    }
    Ok((name, value.text))
}

/// Whether the value is wrapped in unsupported quotes, which would unintentionally become part of the secret.
fn has_foreign_quotes(value: &str) -> bool {
    const QUOTES: [char; 6] = ['`', '“', '”', '„', '‘', '’'];
    value
        .strip_prefix(QUOTES)
        .is_some_and(|rest| rest.ends_with(QUOTES))
}

fn is_blank(line: &str) -> bool {
    line.trim_start()
        .chars()
        .next()
        .is_none_or(|first| first == '#')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn values_are_read_as_people_write_them() {
        for (text, expected) in [
            ("A=1", "1"),
            ("# about\r\n\r\n  export A = b c  # why\r\n", "b c"),
            (
                "A=postgres://u:p#w@db/x?a=b$c",
                "postgres://u:p#w@db/x?a=b$c",
            ),
            ("A= # none", ""),
            ("A=abc\t#d", "abc"),
            (r"A='C:\dir\' # why", r"C:\dir\"),
            (r"A='it\'s'", "it's"),
            (r#"A="\$a $$""#, "$a $$"),
            ("A='`b`'", "`b`"),
            (r#"A="a\n\"b\" \d # c" # d"#, "a\n\"b\" \\d # c"),
            (r"A='${B} \n'", r"${B} \n"),
            ("A=\"-----\r\nä=\r\n-----\"\r\n", "-----\nä=\n-----"),
        ] {
            let values: Vec<_> = secrets(text).unwrap().into_iter().collect();
            assert_eq!(
                values,
                [("A".parse().unwrap(), expected.to_owned())],
                "{text}"
            );
        }
    }

    #[test]
    fn mistake_names_its_line_and_no_value() {
        for (text, line, expected) in [
            ("A='1\n2'\nhunter2", 3, "expected NAME=VALUE"),
            ("A: hunter2", 1, "expected NAME=VALUE"),
            ("\nA=\"hunter2\nB=1", 2, "no closing quote"),
            ("A='hunter2'x", 1, "after its closing quote"),
            ("A=1\nA=hunter2", 2, "set twice"),
            ("A=“hunter2”", 1, "typographic quotes"),
            ("A=`hunter2`", 1, "backticks"),
            ("A=1\nB=hunter2\rC=3", 2, "CR alone"),
            ("A=hunter2${B}", 1, "not replaced"),
        ] {
            let (number, why) = secrets(text).unwrap_err();
            assert!(
                number == line && why.contains(expected) && !why.contains("hunter2"),
                "{text}: {number} {why}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused_at_one_of_its_lines(text in "[Aä=\"'\\\\#$ \t\r\n\u{a0}{]{0,30}") {
            if let Err((line, _)) = secrets(&text) {
                prop_assert!(line <= text.split('\n').count());
            }
        }
    }
}
