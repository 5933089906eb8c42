//! Checks from `Host` and `Origin` that a request comes from this machine or from one of this node's pages.

use std::net::{Ipv4Addr, SocketAddr};

use gateway_core::Error;
use http::uri::Authority;
use http::{HeaderMap, Uri, header};

/// The origins that pages served from an address have: the address itself and the loopback names.
pub(super) fn own_origins(scheme: &str, address: SocketAddr) -> Vec<String> {
    let port = address.port();
    let own_host = match address {
        SocketAddr::V4(address) => address.ip().to_string(),
        SocketAddr::V6(address) => format!("[{}]", address.ip()),
    };
    let mut hosts = vec![
        "localhost".to_owned(),
        "127.0.0.1".to_owned(),
        "[::1]".to_owned(),
    ];
    if !address.ip().is_unspecified() && !hosts.contains(&own_host) {
        hosts.push(own_host);
    }
    hosts
        .into_iter()
        .map(|host| origin_of(scheme, &host, port))
        .collect()
}

/// Whether an origin belongs to one of the node's pages, at the host name that the request was sent to.
pub(super) fn is_own_by_name(origin: &str, headers: &HeaderMap, pages: &[(&str, u16)]) -> bool {
    let host = headers.get(header::HOST).map(|host| host.as_bytes());
    let Some(Ok(authority)) = host.map(Authority::try_from) else {
        return false;
    };
    pages.iter().any(|(scheme, port)| {
        origin.eq_ignore_ascii_case(&origin_of(scheme, authority.host(), *port))
    })
}

/// A browser leaves out the port that the scheme implies.
fn origin_of(scheme: &str, host: &str, port: u16) -> String {
    match (scheme, port) {
        ("http", 80) | ("https", 443) => format!("{scheme}://{host}"),
        _ => format!("{scheme}://{host}:{port}"),
    }
}

pub(super) fn check_host(uri: &Uri, headers: &HeaderMap) -> Result<(), Error> {
    // The target of the request may name a host as well; then both are checked.
    if let Some(authority) = uri
        .authority()
        .filter(|authority| !is_loopback(authority.as_str()))
    {
        return Err(Error::host(authority.as_str()));
    }
    let mut values = headers.get_all(header::HOST).iter();
    let host = values
        .next()
        .map_or("", |value| value.to_str().unwrap_or(""));
    if is_loopback(host) && values.next().is_none() {
        Ok(())
    } else {
        Err(Error::host(host))
    }
}

/// Whether a host, with or without a port, is a loopback name: `localhost`, `*.localhost`, `127.0.0.0/8` or `[::1]`.
fn is_loopback(host: &str) -> bool {
    let (name, port) = match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => (name, port),
        _ => (host, "0"),
    };
    if port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return false;
    }
    if name.starts_with(|first: char| first.is_ascii_digit()) {
        // Nearly every client sends 127.0.0.1, and parsing an address costs more than the rest of the check.
        return name == "127.0.0.1"
            || name
                .parse()
                .is_ok_and(|address: Ipv4Addr| address.is_loopback());
    }
    const LOCALHOST: &str = "localhost";
    let is_localhost = name
        .len()
        .checked_sub(LOCALHOST.len())
        .and_then(|start| name.split_at_checked(start))
        .is_some_and(|(labels, last)| {
            let is_below = labels.len() > 1 && labels.ends_with('.') && !labels.starts_with('.');
            last.eq_ignore_ascii_case(LOCALHOST) && (labels.is_empty() || is_below)
        });
    is_localhost || name == "[::1]"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(host: &str, expected: bool) {
        assert_eq!(is_loopback(host), expected, "{host:?}");
    }

    #[test]
    fn loopback_hosts_are_recognized_with_and_without_port() {
        for host in [
            "localhost",
            "LocalHost:3000",
            "a.localhost",
            "a.b.localhost:1",
            "127.0.0.1",
            "127.9.8.7:80",
        ] {
            check(host, true);
        }
        check("[::1]", true);
        check("[::1]:4001", true);
    }

    #[test]
    fn rebindable_hosts_are_not_loopback() {
        for host in [
            "",
            "evil.com",
            "evil.com:3000",
            "localhost.evil.com",
            "notlocalhost",
            ".localhost",
            "localhost.",
        ] {
            check(host, false);
        }
        for host in [
            "127.0.0.1.evil.com",
            "127.1",
            "128.0.0.1",
            "0.0.0.0",
            "::1",
            "[::2]",
            "[::1",
            "localhost:",
            ":3000",
        ] {
            check(host, false);
        }
        for host in [
            "localhost:80:80",
            "localhost:http",
            "user@localhost",
            "a.localhost\u{0}",
            "élocalhost",
            "[::1]x",
        ] {
            check(host, false);
        }
    }

    #[test]
    fn origin_by_name_needs_the_requests_host_and_a_port_with_pages() {
        let headers = HeaderMap::from_iter([(header::HOST, "ops.example:4001".parse().unwrap())]);
        let pages = [("https", 443), ("https", 4001)];
        for (origin, expected) in [
            ("https://ops.example", true),
            ("https://OPS.example:4001", true),
            ("https://ops.example:4000", false),
            ("http://ops.example:4001", false),
            ("https://other.example:4001", false),
            ("https://ops.example.other.example", false),
            ("null", false),
        ] {
            assert_eq!(
                is_own_by_name(origin, &headers, &pages),
                expected,
                "{origin}"
            );
        }
    }

    #[test]
    fn own_origins_leave_out_the_implied_port() {
        let origins = own_origins("http", "127.0.0.1:80".parse().unwrap());
        assert_eq!(
            origins,
            ["http://localhost", "http://127.0.0.1", "http://[::1]"]
        );
        let origins = own_origins("https", "127.0.0.1:443".parse().unwrap());
        assert!(
            origins.contains(&"https://localhost".to_owned()),
            "{origins:?}"
        );
        let origins = own_origins("http", "10.0.0.5:3000".parse().unwrap());
        assert!(
            origins.contains(&"http://10.0.0.5:3000".to_owned()),
            "{origins:?}"
        );
    }
}
