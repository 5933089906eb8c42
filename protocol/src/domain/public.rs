//! The paths of a domain that need no credentials.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::name::{is_below, is_prefix};

/// How many layers of percent-encoding a public path may have. A deeper one counts as ambiguous.
const DECODINGS_MAX: usize = 3;

/// A path prefix that needs no credentials, such as `/hooks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct PublicPath(String);

impl PublicPath {
    /// The prefix, without a trailing slash.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether a request's path is at or below the prefix, however an application decodes or normalizes it.
    ///
    /// The prefix must be spelled exactly, so only a parent segment could lead out of it again.
    pub fn covers(&self, path: &str) -> bool {
        is_below(path, &self.0) && !may_ascend(&path[self.0.len()..])
    }
}

/// Whether some application could read a segment of the path as `..`.
pub fn may_ascend(path: &str) -> bool {
    if !path.contains('%') {
        return has_parent_segment(path.as_bytes());
    }
    let mut layer = path.as_bytes().to_vec();
    for _ in 0..=DECODINGS_MAX {
        // IIS decodes `%u002e` to a dot.
        if has_parent_segment(&layer)
            || layer
                .windows(2)
                .any(|pair| pair.eq_ignore_ascii_case(b"%u"))
        {
            return true;
        }
        let decoded: Vec<u8> = percent_encoding::percent_decode(&layer).collect();
        if decoded == layer {
            return false;
        }
        layer = decoded;
    }
    true
}

fn has_parent_segment(path: &[u8]) -> bool {
    // Lenient decoders read overlong UTF-8 as dots and slashes, and Unicode normalization does the same to these characters.
    const LOOKALIKES: [char; 10] = [
        '\u{2024}', '\u{2025}', '\u{2026}', '\u{fe19}', '\u{fe30}', '\u{fe52}', '\u{fe68}',
        '\u{ff0e}', '\u{ff0f}', '\u{ff3c}',
    ];
    let Ok(path) = std::str::from_utf8(path) else {
        return true;
    };
    // URL parsers drop tabs and line breaks, and C strings end at a zero byte.
    if path.contains(LOOKALIKES) || path.contains(char::is_control) {
        return true;
    }
    path.split(['/', '\\']).any(|segment| {
        // Servlet containers drop a segment's parameters, and Windows drops trailing dots and spaces.
        let name = segment.split([';', '?', '#']).next().unwrap_or(segment);
        name.contains("..")
            && name
                .chars()
                .all(|c| matches!(c, '.' | '+') || c.is_whitespace())
    })
}

impl FromStr for PublicPath {
    type Err = String;

    fn from_str(value: &str) -> Result<Self, String> {
        let prefix = value.trim_suffix('/');
        if prefix.starts_with('/') && is_prefix(prefix) {
            return Ok(Self(prefix.to_owned()));
        }
        Err(format!(
            "the path is {value:?}, expected a prefix such as /hooks, which covers all paths below it: 1 to 255 letters, \
             digits, '-', '.', '_' and '~' after the first slash, separated by single slashes"
        ))
    }
}

impl TryFrom<String> for PublicPath {
    type Error = String;

    fn try_from(value: String) -> Result<Self, String> {
        value.parse()
    }
}

impl fmt::Display for PublicPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

crate::schema::text_schema!(PublicPath);

#[cfg(test)]
mod tests {
    use percent_encoding::percent_decode_str;
    use proptest::prelude::*;

    use super::*;

    fn hooks() -> PublicPath {
        "/hooks/".parse().unwrap()
    }

    #[test]
    fn prefix_covers_whole_segments_in_their_exact_spelling() {
        #[rustfmt::skip]
        let public = [
            "/hooks", "/hooks/", "/hooks/a/b.json", "/hooks/a..b", "/hooks/a%2Fb", "/hooks/caf%C3%A9", "/hooks//a",
            "/hooks/.well-known", "/hooks/a;v=1", "/hooks/100%25",
        ];
        #[rustfmt::skip]
        let protected = [
            "/", "/hooksx", "/Hooks", "//hooks", "/%68ooks", "/hooks;a", "/hooks%2Fa", "/hooks\\a", "/admin/../hooks",
            "/hooks/..", "/hooks/../admin", "/hooks/%2e%2E/admin", "/hooks/..%2fadmin", "/hooks/..\\admin",
            "/hooks/..;/admin", "/hooks/%252e%252e/admin", "/hooks/%25252525252e./admin", "/hooks/..%20/admin",
            "/hooks/.%09./admin", "/hooks/..%00/admin", "/hooks/%c0%ae%c0%ae/admin", "/hooks/%u002e%u002e/admin",
            "/hooks/%ef%bc%8e%ef%bc%8e/admin", "/hooks/a;/../../admin", "/hooks/%%32%65./admin",
        ];
        for path in public {
            assert!(hooks().covers(path), "{path}");
        }
        for path in protected {
            assert!(!hooks().covers(path), "{path}");
        }
    }

    #[test]
    fn invalid_prefixes_are_rejected() {
        for sent in [
            "", "/", "hooks", "/hooks/*", "/a//b", "/a/../b", "/a?b", "/%61",
        ] {
            let why = sent.parse::<PublicPath>().unwrap_err();
            assert!(why.contains("such as /hooks"), "{sent}: {why}");
        }
    }

    /// Applies one of the steps that servers and frameworks take before they route a request.
    fn normalize(path: &str, step: u8) -> String {
        let segments = path.split('/').skip(1);
        let kept: Vec<&str> = match step {
            0 => return percent_decode_str(path).decode_utf8_lossy().into_owned(),
            1 => return path.replace('\\', "/"),
            2 => return path.to_lowercase().replace('\t', ""),
            3 => segments
                .filter_map(|segment| segment.split(';').next())
                .collect(),
            4 => segments
                .map(str::trim)
                .filter(|name| !name.is_empty())
                .collect(),
            _ => segments.fold(Vec::new(), |mut kept, segment| {
                match segment {
                    "." => {}
                    ".." => drop(kept.pop()),
                    _ => kept.push(segment),
                }
                kept
            }),
        };
        format!("/{}", kept.join("/"))
    }

    #[rustfmt::skip]
    const PIECES: [&str; 24] = [
        "/", "/", "/", "/hooks", "/HOOKS", "admin", ".", "..", "..", "%2e", "%2E%2e", "%252e", "%2f", "%252F", "\\", "%5c",
        ";", ";a=b", "%3b", "%20", "%09", "%", "%25", "2e",
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]

        #[test]
        fn no_normalization_moves_a_public_path_out_of_its_prefix(
            start in prop::sample::select(&["/hooks/", "/hooks/", "/hooks", "/"][..]),
            pieces in prop::collection::vec(prop::sample::select(&PIECES[..]), 0..6),
            steps in prop::collection::vec(0..6_u8, 0..12),
        ) {
            let sent = format!("{start}{}", pieces.concat());
            if hooks().covers(&sent) {
                let routed = steps.iter().fold(sent.clone(), |path, step| normalize(&path, *step));
                let routed = normalize(&routed, 5);
                prop_assert!(is_below(&routed, "/hooks"), "{sent} became {routed}");
            }
        }
    }
}
