//! Parses the proxy hops that a request's forwarding headers claim.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderName, header};

/// The maximum number of hops to parse. No deployment has this many proxies, but a client can claim any number.
const HOPS_MAX: usize = 32;

/// The contents of `X-Forwarded-For`, `-Proto` and `-Host` or, without the first of them, of `Forwarded`; the nearest hop first.
///
/// Most proxies write the former and pass the latter on unchanged, so `Forwarded` would hold the client's own claim.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ForwardedHops {
    addresses: Vec<Option<IpAddr>>,
    schemes: Vec<String>,
    hosts: Vec<String>,
}

impl ForwardedHops {
    pub(super) fn read(fields: &HeaderMap) -> Self {
        if fields.contains_key(super::FOR) || !fields.contains_key(header::FORWARDED) {
            return Self {
                addresses: values_from_end(fields, &super::FOR, parse_address),
                schemes: values_from_end(fields, &super::PROTO, str::to_owned),
                hosts: values_from_end(fields, &super::HOST, str::to_owned),
            };
        }
        let mut claims = Self::default();
        let values = fields.get_all(header::FORWARDED).iter();
        let values = values.filter_map(|value| value.to_str().ok());
        let hops: Vec<_> = values.flat_map(|value| split(value, ',')).collect();
        for hop in hops.into_iter().rev().take(HOPS_MAX) {
            let value = |key: &str| {
                let mut pairs = split(hop, ';').into_iter();
                pairs.find_map(|pair| {
                    let (name, value) = pair.split_once('=')?;
                    name.trim()
                        .eq_ignore_ascii_case(key)
                        .then(|| unquote(value.trim()))
                })
            };
            claims
                .addresses
                .push(value("for").and_then(|node| parse_address(&node)));
            claims.schemes.push(value("proto").unwrap_or_default());
            claims.hosts.push(value("host").unwrap_or_default());
        }
        claims
    }

    /// The address that connected to the nearest hop, to the one before it, and so on; `None` where none is given.
    pub(super) fn addresses(&self) -> impl Iterator<Item = Option<IpAddr>> {
        self.addresses.iter().copied()
    }

    /// Whether a hop was reached over HTTPS, or `None` if the headers do not say.
    pub(super) fn is_https(&self, hop: usize) -> Option<bool> {
        match value_at(&self.schemes, hop)? {
            scheme if scheme.eq_ignore_ascii_case("https") => Some(true),
            scheme if scheme.eq_ignore_ascii_case("http") => Some(false),
            _ => None,
        }
    }

    /// The host that was requested from a hop, if the headers name it.
    pub(super) fn host(&self, hop: usize) -> Option<&str> {
        value_at(&self.hosts, hop).filter(|host| !host.is_empty())
    }
}

/// The value for a hop. Many proxies write only one value, however many hops precede them: it then describes the client.
fn value_at(values: &[String], hop: usize) -> Option<&str> {
    let last = values.len().checked_sub(1)?;
    Some(&values[hop.min(last)])
}

/// Reads a comma-separated header, which may span several lines, from the last value to the first.
fn values_from_end<T>(fields: &HeaderMap, name: &HeaderName, read: impl Fn(&str) -> T) -> Vec<T> {
    let lines = fields.get_all(name).iter().rev();
    let lines = lines.filter_map(|line| line.to_str().ok());
    let values = lines.flat_map(|line| line.rsplit(',')).map(str::trim);
    let values = values.filter(|value| !value.is_empty());
    values.take(HOPS_MAX).map(read).collect()
}

/// Reads `192.0.2.7`, `192.0.2.7:4711`, `2001:db8::1`, `[2001:db8::1]` and `[2001:db8::1]:4711`.
fn parse_address(text: &str) -> Option<IpAddr> {
    let bare = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'));
    let address = bare.unwrap_or(text).parse().ok();
    let address = address.or_else(|| text.parse().ok().map(|address: SocketAddr| address.ip()));
    address.map(|address| address.to_canonical())
}

/// Splits at separators outside quotes.
fn split(text: &str, separator: char) -> Vec<&str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let parts = text.split(|letter: char| {
        if std::mem::take(&mut is_escaped) {
            return false;
        }
        is_escaped = is_quoted && letter == '\\';
        is_quoted ^= letter == '"';
        !is_quoted && letter == separator
    });
    parts
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .collect()
}

fn unquote(value: &str) -> String {
    let quoted = value
        .strip_prefix('"')
        .and_then(|value| value.strip_suffix('"'));
    let Some(quoted) = quoted else {
        return value.to_owned();
    };
    let mut letters = quoted.chars();
    let mut text = String::with_capacity(quoted.len());
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => text.extend(letters.next()),
            letter => text.push(letter),
        }
    }
    text
}
