//! The name of a domain: a host in lower case, and an optional path prefix.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::InvalidId;

/// RFC 1035, section 2.3.4.
const HOST_LEN_MAX: usize = 253;
const LABEL_LEN_MAX: usize = 63;
const PREFIX_LEN_MAX: usize = 256;

/// A host name with an optional path prefix, which does not end with a slash.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct DomainName(Arc<str>);

impl DomainName {
    /// The whole name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The host.
    pub fn host(&self) -> &str {
        self.0.split_once('/').map_or(&*self.0, |(host, _)| host)
    }

    /// The path prefix, such as `/api`; empty for the whole host.
    pub fn prefix(&self) -> &str {
        &self.0[self.host().len()..]
    }

    /// Whether a path equals the prefix or lies below it.
    pub fn covers(&self, path: &str) -> bool {
        let prefix = self.prefix();
        prefix.is_empty() || is_below(path, prefix)
    }
}

/// Whether a path begins with all the segments of a prefix.
pub(super) fn is_below(path: &str, prefix: &str) -> bool {
    let rest = path.strip_prefix(prefix);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl FromStr for DomainName {
    type Err = InvalidId;

    fn from_str(value: &str) -> Result<Self, InvalidId> {
        let (host, prefix) = value.split_at(value.find('/').unwrap_or(value.len()));
        let host = host.trim_suffix('.').to_ascii_lowercase();
        let prefix = prefix.trim_suffix('/');
        match check_host(&host).and_then(|()| check_prefix(prefix)) {
            Ok(()) => Ok(Self(format!("{host}{prefix}").into())),
            Err(expected) => Err(InvalidId {
                value: value.to_owned(),
                tag: "domain",
                expected,
            }),
        }
    }
}

fn check_host(host: &str) -> Result<(), &'static str> {
    let is_label = |label: &str| {
        (1..=LABEL_LEN_MAX).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    if host.contains(':') {
        Err("a domain must contain neither a scheme nor a port, as in shop.example.com")
    } else if host.contains('*') {
        Err("a domain must contain no wildcard: list each host name")
    } else if !host.is_ascii() {
        Err("a domain must be ASCII: use its Punycode form, which begins with xn--")
    } else if host.len() > HOST_LEN_MAX || !host.split('.').all(is_label) {
        Err(
            "a domain must consist of at most 253 letters, digits, '-' and '.', with 1 to 63 characters between two dots",
        )
    } else if host
        .rsplit_once('.')
        .is_none_or(|(_, last)| is_number(last))
    {
        Err("a domain is a host name with a dot, such as shop.example.com or shop.localhost")
    } else {
        Ok(())
    }
}

/// Whether the segments after the first slash have only one spelling.
pub(super) fn is_prefix(prefix: &str) -> bool {
    let is_segment = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
    };
    prefix.len() <= PREFIX_LEN_MAX && prefix.split('/').skip(1).all(is_segment)
}

fn check_prefix(prefix: &str) -> Result<(), &'static str> {
    if is_prefix(prefix) {
        return Ok(());
    }
    Err(
        "a domain's path is a prefix that covers all paths below it, and must consist of at most 256 letters, \
         digits, '-', '.', '_' and '~', separated by single slashes",
    )
}

impl TryFrom<String> for DomainName {
    type Error = InvalidId;

    fn try_from(value: String) -> Result<Self, InvalidId> {
        value.parse()
    }
}

impl Borrow<str> for DomainName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for DomainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

crate::schema::text_schema!(DomainName);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_normalized() {
        for (sent, host, prefix) in [
            ("shop.example.com", "shop.example.com", ""),
            ("Shop.Example.COM./", "shop.example.com", ""),
            ("shop.localhost/API/v1/", "shop.localhost", "/API/v1"),
        ] {
            let name: DomainName = sent.parse().unwrap();
            assert_eq!((name.host(), name.prefix()), (host, prefix));
        }
    }

    #[test]
    fn invalid_names_say_what_is_expected() {
        for (sent, expected) in [
            ("https://shop.example.com", "neither a scheme nor a port"),
            ("shop.example.com:8080", "neither a scheme nor a port"),
            ("*.example.com", "no wildcard"),
            ("bücher.example", "xn--"),
            ("shop..example.com", "between two dots"),
            ("", "between two dots"),
            ("localhost", "with a dot"),
            ("10.0.0.1", "with a dot"),
            ("shop.example.com/api/*", "covers all paths"),
            ("shop.example.com/a/../b", "covers all paths"),
        ] {
            let error = sent.parse::<DomainName>().unwrap_err().to_string();
            assert!(error.contains(expected), "{sent}: {error}");
        }
    }
}
