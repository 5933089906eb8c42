//! The labels of nodes, which a function's `placement` selects. Nodes gossip them, so they are few and short.

use std::collections::BTreeMap;

/// Maximum number of labels on a node or in a placement.
pub const COUNT_MAX: usize = 16;

/// Maximum length of a name, value or zone.
pub const BYTES_MAX: usize = 63;

/// Describes valid values and zones, for messages.
pub const VALUE_EXPECTED: &str = "1 to 63 letters, digits, '.', '-' and '_'";

/// Names are lower case, because those from environment variables are.
const NAME_EXPECTED: &str = "a name of 1 to 63 lower case letters, digits, '.', '-', '_' and '/'";

/// Why labels are invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidLabels {
    /// The part that is wrong.
    pub found: String,
    /// A description of valid values.
    pub expected: String,
}

/// Checks the number of labels, their names and their values.
///
/// # Errors
/// When there are too many, or for the first one that is malformed.
pub fn check(labels: &BTreeMap<String, String>) -> Result<(), InvalidLabels> {
    if labels.len() > COUNT_MAX {
        return Err(InvalidLabels {
            found: format!("a table of {} labels", labels.len()),
            expected: format!("at most {COUNT_MAX}"),
        });
    }
    for (name, value) in labels {
        let expected = if !is_name(name) {
            NAME_EXPECTED.to_owned()
        } else if !is_value(value) {
            format!("a value of {VALUE_EXPECTED}")
        } else {
            continue;
        };
        let found = format!("a table with {name:?} = {value:?}");
        return Err(InvalidLabels { found, expected });
    }
    Ok(())
}

/// Whether the text is a valid name of a label.
pub fn is_name(text: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b".-_/".contains(&byte);
    (1..=BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Whether the text is a valid value of a label, or a valid zone.
pub fn is_value(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    (1..=BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_are_short_and_plain() {
        let longest = "a".repeat(63);
        let too_long = "a".repeat(64);
        for (name, value, is_valid) in [
            ("example.com/gpu", "A100_80.x-1", true),
            (longest.as_str(), longest.as_str(), true),
            (too_long.as_str(), "a", false),
            ("a", too_long.as_str(), false),
            ("", "a", false),
            ("a", "", false),
            ("GPU", "a", false),
            ("a=b", "c", false),
            ("a", "b,c", false),
            ("a", "ü", false),
        ] {
            let labels = BTreeMap::from([(name.to_owned(), value.to_owned())]);
            assert_eq!(check(&labels).is_ok(), is_valid, "{name}={value}");
        }
    }

    #[test]
    fn seventeenth_label_is_refused() {
        let labels = |count: usize| -> BTreeMap<String, String> {
            (0..count).map(|n| (n.to_string(), "a".into())).collect()
        };
        assert_eq!(check(&labels(16)), Ok(()));
        assert_eq!(check(&labels(17)).unwrap_err().expected, "at most 16");
    }
}
