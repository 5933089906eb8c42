use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;

/// Pieces of valid and almost valid JSON.
#[rustfmt::skip]
const TOKENS: &[&[u8]] = &[
    b"{", b"}", b"[", b"]", b",", b":", b"\"", b"\\", b" ", b"\n", b"\x0c", b"\0", b"\x1f", b"\x7f",
    b"0", b"1", b"-", b"+", b".", b"e", b"E", b"1e400", b"true", b"tru", b"null", b"NaN",
    b"\\u", b"\\ud800", b"\\u00zz", b"\\x", b"\\\"", b"\\/",
    b"\xc3\xa9", b"\xc3", b"\xff", b"\xed\xa0\x80", b"\xef\xbb\xbf",
];

fn reference(text: &[u8]) -> Option<&[u8]> {
    let json: &RawValue = serde_json::from_slice(text).ok()?;
    Some(json.get().as_bytes())
}

fn padded(text: &[u8]) -> Vec<u8> {
    [text, &[b' '; SIMD_BYTES_MIN]].concat()
}

/// Valid JSON, whose strings, numbers and white space cross the blocks of 32 and 64 bytes that SIMD instructions read.
fn valid_text() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![
        "true|false|null",
        r"-?(0|[1-9][0-9]{0,70})(\.[0-9]{1,70})?([eE][+-]?[0-9]{1,3})?",
        r#""([a-z é]{1,40}|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4}){0,4}""#,
    ];
    leaf.prop_recursive(4, 24, 4, |value| {
        let spaced = (value, "([ \n\t\r]{1,70})?").prop_map(|(value, space)| space + &value);
        (prop::collection::vec(spaced, 0..4), any::<bool>()).prop_map(|(values, is_object)| {
            if !is_object {
                return format!("[{}]", values.join(","));
            }
            let members = values.iter().map(|value| format!(r#""k":{value}"#));
            format!("{{{}}}", members.collect::<Vec<_>>().join(","))
        })
    })
}

/// Valid JSON in which up to two places were replaced, cut out or added to.
fn damaged_text() -> impl Strategy<Value = Vec<u8>> {
    let edit = (any::<Index>(), 0..3_usize, prop::option::of(select(TOKENS)));
    (valid_text(), prop::collection::vec(edit, 0..3)).prop_map(|(text, edits)| {
        let mut text = text.into_bytes();
        for (position, removed, token) in edits {
            let start = position.index(text.len() + 1);
            let end = text.len().min(start + removed);
            text.splice(start..end, token.unwrap_or_default().iter().copied());
        }
        text
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn simd_scan_agrees_with_serde_json(text in damaged_text()) {
        prop_assert_eq!(passes_simd_scan(&text), reference(&text).is_some());
        let large = padded(&text);
        prop_assert_eq!(validate(&large).ok(), reference(&text));
    }

    #[test]
    fn split_object_is_valid_only_if_the_whole_one_is(value in damaged_text()) {
        let object = padded(&[br#"{"a":{"payload":1},"payload":"#.as_slice(), &value, br#","z":2}"#].concat());
        let split = split_member(&object, "payload").filter(|(rest, _)| reference(rest).is_some());
        prop_assert_eq!(split.is_some(), reference(&object).is_some());
        if let Some((_, found)) = split {
            let members: BTreeMap<String, &RawValue> = serde_json::from_slice(&object).unwrap();
            prop_assert_eq!(found, members["payload"].get().as_bytes());
        }
    }
}

/// cloudwego/sonic-rs#232 and simd-lite/simd-json#473: deep nesting overflowed the stack.
#[test]
fn deep_nesting_needs_no_stack() {
    let deep = r#"[{"a":"#.repeat(100_000) + "1" + &"}]".repeat(100_000);
    assert!(passes_simd_scan(deep.as_bytes()));
    assert!(validate(&deep.as_bytes()[..deep.len() - 1]).is_err());
    let object = format!(r#"{{"ignored":{deep},"payload":{deep}}}"#);
    let (_, value) = split_member(object.as_bytes(), "payload").unwrap();
    assert!(value == deep.as_bytes());
    assert_eq!(split_member(deep.as_bytes(), "payload"), None);
}

#[test]
fn member_is_found_by_its_unescaped_name() {
    let object = padded(br#"{"p\u0061yload" : [1] }"#);
    let (rest, value) = split_member(&object, "payload").unwrap();
    assert_eq!(rest.trim_ascii(), br#"{"p\u0061yload" : null }"#);
    assert_eq!(value, b"[1]");
    assert_eq!(split_member(&object, "other"), None);
}
