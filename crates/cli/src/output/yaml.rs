//! Converts the JSON that a command prints to YAML.

use std::fmt;
use std::io::{self, Write};

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::ser::{Error as _, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_saphyr::ser_options;

use crate::console::Stream;

/// Matches `serde_json`'s limit. Deeper values are printed as JSON, which is also valid YAML.
const DEPTH_MAX: usize = 128;

/// Converts JSON to YAML whenever it is flushed. Each JSON value becomes a document, and `---` separates documents. Other text stays as it
/// is.
pub(crate) struct YamlWriter<'a> {
    out: &'a mut dyn Stream,
    /// What was written since the last flush.
    pending: Vec<u8>,
    has_document: bool,
}

impl<'a> YamlWriter<'a> {
    pub(crate) fn new(out: &'a mut dyn Stream) -> Self {
        Self {
            out,
            pending: Vec::new(),
            has_document: false,
        }
    }
}

impl Stream for YamlWriter<'_> {
    fn write_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_raw(bytes)
    }

    fn make_private(&self) {
        self.out.make_private();
    }
}

impl Write for YamlWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let pending = std::mem::take(&mut self.pending);
        let values = serde_json::Deserializer::from_slice(&pending).into_iter::<&RawValue>();
        match values.collect::<Result<Vec<_>, _>>() {
            Ok(values) => {
                for value in values {
                    if std::mem::replace(&mut self.has_document, true) {
                        self.out.write_all(b"---\n")?;
                    }
                    self.out.write_all(document(value).as_bytes())?;
                }
            }
            Err(_) => self.out.write_all(&pending)?,
        }
        self.out.flush()
    }
}

/// The YAML document of a JSON value, with a line break at its end.
fn document(value: &RawValue) -> String {
    // Long strings stay on one line, so that `grep` finds them.
    let options = ser_options! { folded_wrap_chars: usize::MAX };
    let converted = serde_saphyr::to_string_with_options(&Json(value, DEPTH_MAX), options);
    converted.unwrap_or_else(|_| format!("{}\n", value.get()))
}

/// A JSON value and its remaining depth budget. Preserves key order, and integers of up to 128 bits.
struct Json<'a>(&'a RawValue, usize);

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(value, depth_max) = *self;
        let text = value.get();
        let inner_max = depth_max.checked_sub(1);
        let inner_max = inner_max.ok_or_else(|| S::Error::custom("too deep"))?;
        match text.as_bytes().first() {
            Some(b'{') => {
                let Members(members) = parse::<_, S>(text)?;
                let members = members.into_iter();
                serializer.collect_map(members.map(|(name, value)| (name, Json(value, inner_max))))
            }
            Some(b'[') => {
                let values: Vec<&RawValue> = parse::<_, S>(text)?;
                serializer.collect_seq(values.into_iter().map(|value| Json(value, inner_max)))
            }
            Some(b'"') => serializer.serialize_str(&parse::<String, S>(text)?),
            Some(b't' | b'f') => serializer.serialize_bool(parse::<_, S>(text)?),
            Some(b'n') => serializer.serialize_unit(),
            _ => match text.parse() {
                Ok(integer) => serializer.serialize_i128(integer),
                Err(_) => serializer.serialize_f64(parse::<_, S>(text)?),
            },
        }
    }
}

fn parse<'a, T: Deserialize<'a>, S: Serializer>(text: &'a str) -> Result<T, S::Error> {
    serde_json::from_str(text).map_err(S::Error::custom)
}

/// The members of an object, in their order.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Collect;

        impl<'de> Visitor<'de> for Collect {
            type Value = Members<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::new();
                while let Some(member) = map.next_entry()? {
                    members.push(member);
                }
                Ok(Members(members))
            }
        }

        deserializer.deserialize_map(Collect)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(parts: &[&str]) -> String {
        let mut out = Vec::new();
        let mut writer = YamlWriter::new(&mut out);
        for part in parts {
            writer.write_all(part.as_bytes()).unwrap();
            writer.flush().unwrap();
        }
        String::from_utf8(out).unwrap()
    }

    #[track_caller]
    fn check(json: &str, expected: &str) {
        assert_eq!(converted(&[json]), expected, "{json}");
    }

    #[test]
    fn strings_that_look_like_other_values_are_quoted() {
        for text in [
            "1",
            "-1.5",
            "1e3",
            "0x1F",
            "true",
            "no",
            "null",
            "~",
            "",
            "2026-12-20",
            " a",
            "a ",
            "- a",
            "# a",
            "a: b",
            "{a",
            "12:30",
        ] {
            check(
                &format!("{{\"key\":\"{text}\"}}"),
                &format!("key: \"{text}\"\n"),
            );
        }
        for text in ["a", "a b", "http://127.0.0.1:4001", "ünï 😀", "a#b"] {
            check(
                &format!("{{\"key\":\"{text}\"}}"),
                &format!("key: {text}\n"),
            );
        }
        check(r#""\ud83d\ude00\u0007""#, "\"😀\\a\"\n");
    }

    #[test]
    fn scalars_keep_their_type_and_digits() {
        for text in [
            "null",
            "true",
            "false",
            "0",
            "-7",
            "1.5",
            "123456789012345678901234567890",
        ] {
            check(text, &format!("{text}\n"));
        }
        check("1e3", "1000.0\n");
    }

    #[test]
    fn lists_and_objects_keep_their_order() {
        check("{}", "{}\n");
        check("[]", "[]\n");
        check(
            r#"{"b":{},"a":[],"list":[{"x":1,"w":[2]},"y z"]}"#,
            "b: {}\na: []\nlist:\n- x: 1\n  w:\n  - 2\n- y z\n",
        );
    }

    #[test]
    fn line_breaks_are_kept() {
        check(r#"{"a":"x\ny"}"#, "a: |-\n  x\n  y\n");
        check(r#"{"a":"x\ny\n"}"#, "a: |\n  x\n  y\n");
        let long = "long ".repeat(50) + "end";
        check(&format!("\"{long}\""), &format!("{long}\n"));
    }

    #[test]
    fn values_become_documents_and_other_text_stays() {
        assert_eq!(
            converted(&["{\"a\":1}\n", "", "{\"a\":2}\n{\"a\":3}\n"]),
            "a: 1\n---\na: 2\n---\na: 3\n"
        );
        check("logged in as a@b.c\n", "logged in as a@b.c\n");
        check("3 records\n", "3 records\n");
    }

    #[test]
    fn deep_json_stays_as_it_is() {
        let deep = "[".repeat(5000) + &"]".repeat(5000);
        check(&deep, &format!("{deep}\n"));
    }
}
