//! The filter patterns of CloudWatch Logs for unstructured text.

use gateway_core::Error;

use crate::name::invalid;

/// AWS's limit.
const PATTERN_BYTES_MAX: usize = 1024;

const SYNTAX: &str = "terms or \"quoted phrases\" that a line must contain; prefix a term with - to exclude it, or all terms with ? \
 to match any of them; JSON, [field] and %regex% patterns are not supported";

/// Selects lines by case-sensitive terms.
#[derive(Debug, Default)]
pub(super) struct Pattern {
    required: Vec<String>,
    excluded: Vec<String>,
    alternatives: Vec<String>,
}

impl Pattern {
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        if text.len() > PATTERN_BYTES_MAX {
            let value = format!("{} bytes", text.len());
            return Err(invalid("filterPattern", &value, "at most 1024 bytes long"));
        }
        Self::read(text).ok_or_else(|| invalid("filterPattern", text, SYNTAX))
    }

    /// A term that every matching line contains, so that nodes can prefilter.
    pub(super) fn required_term(&self) -> Option<&str> {
        self.required
            .iter()
            .max_by_key(|term| term.len())
            .map(String::as_str)
    }

    pub(super) fn matches(&self, line: &str) -> bool {
        let has = |term: &String| line.contains(term.as_str());
        self.required.iter().all(has)
            && !self.excluded.iter().any(has)
            && (self.alternatives.is_empty() || self.alternatives.iter().any(has))
    }

    fn read(text: &str) -> Option<Self> {
        let mut pattern = Self::default();
        let mut rest = text.trim();
        // AWS documents this one as matching everything.
        if rest == "\" \"" {
            return Some(pattern);
        }
        while !rest.is_empty() {
            let (terms, unsigned) = match rest.split_at_checked(1) {
                Some(("-", after)) => (&mut pattern.excluded, after),
                Some(("?", after)) => (&mut pattern.alternatives, after),
                _ => (&mut pattern.required, rest),
            };
            let (term, after) = split_term(unsigned)?;
            terms.push(term);
            rest = after.trim_start();
        }
        let has_others = !pattern.required.is_empty() || !pattern.excluded.is_empty();
        (pattern.alternatives.is_empty() || !has_others).then_some(pattern)
    }
}

/// Splits off a word or a quoted phrase; `None` for other syntax.
fn split_term(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let (word, after) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        let is_plain = !word.is_empty() && !word.contains(['{', '}', '[', ']', '%', '"']);
        return is_plain.then(|| (word.to_owned(), after));
    };
    let mut phrase = String::new();
    let mut characters = quoted.chars();
    loop {
        match characters.next()? {
            '"' => return Some((phrase, characters.as_str())),
            '\\' => phrase.push(characters.next()?),
            other => phrase.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_select_lines_or_are_refused() {
        let line = r#"[ERROR] KeyError: "é" is missing"#;
        for (pattern, expected) in [
            ("", Some(true)),
            ("missing ERROR", Some(true)),
            ("error", Some(false)),
            ("é", Some(true)),
            (r#""[ERROR] Key""#, Some(true)),
            (r#""\"é\" is""#, Some(true)),
            ("ERROR -missing", Some(false)),
            ("?WARN ?ERROR", Some(true)),
            ("?WARN ?INFO", Some(false)),
            ("?WARN ERROR", None),
            (r#"{ $.level = "ERROR" }"#, None),
            ("[ip, user]", None),
            ("%ERR.R%", None),
            (r#""open"#, None),
            ("-", None),
        ] {
            let found = Pattern::parse(pattern)
                .ok()
                .map(|parsed| parsed.matches(line));
            assert_eq!(found, expected, "{pattern}");
        }
    }
}
