//! Removes forged headers that a function could mistake for the node's own.

use gateway_core::client::FORWARDED_PREFIX;
use http::HeaderMap;

/// The prefixes of headers that only the node and trusted proxies set.
const RESERVED: [&str; 7] = [
    FORWARDED_PREFIX,
    "x-real-ip",
    "x-hearth-",
    "lambda-runtime-",
    "content-length",
    "content-type",
    "transfer-encoding",
];

/// Only a trusted proxy may set `X-Forwarded-*`, and no sender may set `x-hearth-authorization`.
pub(super) fn remove_forged(fields: &mut HeaderMap, is_proxy: bool) {
    let is_forged = |name: &str| {
        name == "x-hearth-authorization"
            || (!is_proxy && name.starts_with(FORWARDED_PREFIX))
            || is_disguised(name)
    };
    let forged: Vec<_> = fields
        .keys()
        .filter(|name| is_forged(name.as_str()))
        .cloned()
        .collect();
    for name in forged {
        fields.remove(name);
    }
}

/// Whether a server could read this name as a reserved header. CGI, WSGI and Rack treat `_` as `-`, and some servers do
/// so for all punctuation. Other names with punctuation belong to the application.
fn is_disguised(name: &str) -> bool {
    let is_other = |byte: u8| byte != b'-' && !byte.is_ascii_alphanumeric();
    name.bytes().any(is_other) && {
        let read_as = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        RESERVED
            .iter()
            .any(|reserved| read_as.starts_with(reserved))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_names_are_removed_in_every_spelling() {
        let names = "x_forwarded_for x-forwarded_host x.real.ip x_hearth_authorization x-hearth-authorization content_length api_key content-type";
        for is_proxy in [false, true] {
            let mut fields: HeaderMap = names
                .split(' ')
                .map(|name| (name.parse().unwrap(), 1.into()))
                .collect();
            remove_forged(&mut fields, is_proxy);
            let mut kept: Vec<_> = fields.keys().map(|name| name.as_str()).collect();
            kept.sort_unstable();
            assert_eq!(kept, ["api_key", "content-type"]);
        }
    }
}
