//! Parses `.env` files. Errors never quote a value, or a line that could be part of one.

use std::collections::BTreeMap;

use protocol::SecretName;

type Entry = (SecretName, String);

/// Returns the values by name, or the line number and message of the first error.
pub(super) fn parse(text: &str) -> Result<BTreeMap<SecretName, String>, (usize, String)> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut values = BTreeMap::new();
    let mut rest = text.as_str();
    let mut number = 1;
    while !rest.is_empty() {
        let (entry, after) = entry(rest).map_err(|why| (number, why))?;
        if let Some((name, value)) = entry {
            if values.contains_key(&name) {
                return Err((number, format!("{name} is set twice, expected one value")));
            }
            values.insert(name, value);
        }
        number += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    Ok(values)
}

/// Reads one entry, comment or empty line, and returns the text after it.
fn entry(text: &str) -> Result<(Option<Entry>, &str), String> {
    // Concatenated files can have a byte order mark in the middle.
    let text = text.trim_start_matches('\u{feff}');
    let (line, after) = split_line(text);
    if line.contains('\0') {
        return Err(
            "the line has NUL bytes and may be UTF-16; save the whole file as UTF-8".to_owned(),
        );
    }
    if is_blank(line) {
        return Ok((None, after));
    }
    let expected = || {
        "expected NAME=VALUE, with letters, digits, `.`, `-` and `_` in the name; multi-line values must be quoted".to_owned()
    };
    let (name, written) = line.split_once('=').ok_or_else(expected)?;
    let start = name.len() + 1 + (written.len() - written.trim_start().len());
    let name = match name.split_whitespace().collect::<Vec<_>>()[..] {
        [name] | ["export", name] => name.parse::<SecretName>().map_err(|_| expected())?,
        _ => return Err(expected()),
    };
    let quote = text[start..]
        .chars()
        .next()
        .filter(|first| "\"'".contains(*first));
    let (value, after) = match quote {
        Some(quote) => {
            quoted(&text[start + 1..], quote).map_err(|why| format!("the value of {name} {why}"))?
        }
        None => {
            let comment = [" #", "\t#"]
                .iter()
                .filter_map(|mark| written.find(mark))
                .min();
            (
                written[..comment.unwrap_or(written.len())]
                    .trim()
                    .to_owned(),
                after,
            )
        }
    };
    if quote.is_none() && has_foreign_quotes(&value) {
        return Err(format!(
            "the value of {name} is in backticks or typographic quotes, expected \" or '; to keep them, put it in single quotes"
        ));
    }
    // Variable references are ambiguous: some `.env` parsers expand them and others do not.
    if quote != Some('\'') && value.contains("${") {
        return Err(format!(
            "the value of {name} has ${{…}}, which is not replaced: write the value out, or keep that text with single quotes"
        ));
    }
    Ok((Some((name, value)), after))
}

/// Reads up to the closing quote, and skips the rest of its line.
fn quoted(text: &str, quote: char) -> Result<(String, &str), &'static str> {
    let mut value = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            _ if character == quote => {
                let (line, after) = split_line(characters.as_str());
                return is_blank(line)
                    .then_some((value, after))
                    .ok_or("has text after its closing quote");
            }
            '\\' if quote == '"' => match characters.next() {
                Some('n') => value.push('\n'),
                Some('r') => value.push('\r'),
                Some('t') => value.push('\t'),
                Some(escaped @ ('"' | '\\' | '$')) => value.push(escaped),
                other => value.extend(['\\'].into_iter().chain(other)),
            },
            _ => value.push(character),
        }
    }
    Err("has no closing quote")
}

/// Whether the value is wrapped in unsupported quotes, which would unintentionally become part of the secret.
fn has_foreign_quotes(value: &str) -> bool {
    const QUOTES: [char; 6] = ['`', '“', '”', '„', '‘', '’'];
    value
        .strip_prefix(QUOTES)
        .is_some_and(|rest| rest.ends_with(QUOTES))
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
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
            ("# first file\n\u{feff}A=\"1\"", "1"),
            ("A='`b`'", "`b`"),
            (r#"A="a\n\"b\" \d # c" # d"#, "a\n\"b\" \\d # c"),
            (r"A='${B} \n'", r"${B} \n"),
            ("A=\"-----\r\nä=\r\n-----\"\r\n", "-----\nä=\n-----"),
        ] {
            let values: Vec<_> = parse(text).unwrap().into_iter().collect();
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
            ("A=1\nB\0=\0hunter2", 2, "UTF-16"),
            ("A=hunter2${B}", 1, "not replaced"),
        ] {
            let (number, why) = parse(text).unwrap_err();
            assert!(
                number == line && why.contains(expected) && !why.contains("hunter2"),
                "{text}: {number} {why}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused_at_one_of_its_lines(text in "[Aä=\"'\\\\#$ \t\r\n\u{a0}{]{0,30}") {
            if let Err((line, _)) = parse(&text) {
                prop_assert!(line <= text.split(['\r', '\n']).count());
            }
        }
    }
}
