//! Host name patterns: `shop.org`, `*.example.com` for all subdomains, or `*` for any host.

use super::DomainName;

/// Checks a pattern.
///
/// # Errors
/// Names the value and what was expected.
pub fn check(pattern: &str) -> Result<(), String> {
    let host = match pattern.strip_prefix("*.") {
        _ if pattern == "*" => return Ok(()),
        Some(parent) => format!("a.{parent}"),
        None => pattern.to_owned(),
    };
    match host.parse::<DomainName>() {
        Ok(name) if name.host().eq_ignore_ascii_case(&host) => Ok(()),
        _ => Err(format!(
            "{pattern:?}, expected a host name such as shop.org, *.example.com for all subdomains, or *"
        )),
    }
}

/// Whether a pattern matches a host, which is in lower case.
pub fn matches(pattern: &str, host: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    match pattern.strip_prefix('*') {
        Some(suffix) => host.ends_with(suffix),
        None => host == pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_only_names_below() {
        for (pattern, host, expected) in [
            ("Shop.org", "shop.org", true),
            ("shop.org", "www.shop.org", false),
            ("*.shop.org", "a.b.shop.org", true),
            ("*.shop.org", "shop.org", false),
            ("*.shop.org", "myshop.org", false),
            ("*.localhost", "shop.localhost", true),
            ("*", "shop.org", true),
        ] {
            assert_eq!(check(pattern), Ok(()));
            assert_eq!(matches(pattern, host), expected, "{pattern} {host}");
        }
    }

    #[test]
    fn invalid_patterns_are_refused() {
        for pattern in ["", "*shop.org", "a.*.org", "a.org/api", "a.org.", "*."] {
            assert!(check(pattern).is_err(), "{pattern}");
        }
    }
}
