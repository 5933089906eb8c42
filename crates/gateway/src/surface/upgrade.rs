//! Protocol upgrades. Domains and plain URLs support WebSocket, and the config API supports the protocol of `hearth proxy`.

use http::{HeaderMap, header};

/// Upgrades that HTTP lets a server ignore, and that clients offer by default: HTTP/2 without TLS (Java's `HttpClient`) and TLS
/// on a plain port (Apache's).
const IGNORED: [&str; 3] = ["h2c", "http", "tls"];

/// The unsupported protocol that a request asks for, such as `websocket`. `None` if the request can be served without
/// an upgrade.
pub(super) fn unserved_upgrade(fields: &HeaderMap) -> Option<&str> {
    let upgrade = fields.get(header::UPGRADE)?;
    let is_upgrade = |option: &str| option.trim().eq_ignore_ascii_case("upgrade");
    let connection = fields.get_all(header::CONNECTION).iter();
    let mut options = connection.filter_map(|value| value.to_str().ok());
    if !options.any(|value| value.split(',').any(is_upgrade)) {
        return None;
    }
    let protocols = upgrade.to_str().unwrap_or("?").split(',').map(str::trim);
    let is_ignored = |protocol: &&str| {
        let name = protocol.split('/').next().unwrap_or(protocol);
        name.is_empty() || IGNORED.iter().any(|known| known.eq_ignore_ascii_case(name))
    };
    protocols.into_iter().find(|protocol| !is_ignored(protocol))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ignorable_upgrades_are_ignored() {
        for (upgrade, connection, expected) in [
            ("websocket", "Upgrade", Some("websocket")),
            ("WebSocket", "keep-alive, upgrade", Some("WebSocket")),
            ("h2c, websocket", "upgrade", Some("websocket")),
            ("h2c", "Upgrade, HTTP2-Settings", None),
            ("TLS/1.2", "Upgrade", None),
            // Without the option, the header was meant for a proxy before this node.
            ("websocket", "keep-alive", None),
            ("", "upgrade", None),
        ] {
            let mut fields = HeaderMap::new();
            fields.insert(header::UPGRADE, upgrade.parse().unwrap());
            fields.insert(header::CONNECTION, connection.parse().unwrap());
            assert_eq!(
                unserved_upgrade(&fields),
                expected,
                "{upgrade} {connection}"
            );
        }
        assert_eq!(unserved_upgrade(&HeaderMap::new()), None);
    }
}
