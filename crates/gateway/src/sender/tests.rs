use std::sync::Arc;

use boxed_async::boxed_async;
use http::Request;

use super::*;
use crate::auth::{Callers, CallingInstance, UnknownCaller};

const CLIENT: &str = "203.0.113.7";
const PROXY: &str = "10.0.0.1";
/// An address in a trusted network.
const CONTAINER: &str = "10.222.0.2";

#[derive(Debug)]
struct OneContainer;

#[boxed_async]
impl Callers for OneContainer {
    async fn identify(
        &self,
        _: &[u8],
        _: IpAddr,
        _: Option<&str>,
    ) -> Result<CallingInstance, UnknownCaller> {
        Err(UnknownCaller::UnknownToken)
    }

    fn is_container(&self, address: IpAddr) -> bool {
        address.to_string() == CONTAINER
    }
}

fn trusted() -> TrustedProxies {
    let mut trusted =
        TrustedProxies::new(["10.0.0.0/8", "fd00::/8"].map(|text| text.parse().unwrap()));
    trusted.exclude_containers(Arc::new(OneContainer));
    trusted
}

fn request(fields: &[(&'static str, &str)]) -> Parts {
    let request = Request::builder()
        .uri("/a")
        .header("host", "node.example:4000");
    let request = fields.iter().fold(request, |request, (name, value)| {
        request.header(*name, *value)
    });
    request.body(()).unwrap().into_parts().0
}

fn sender(address: &str) -> Sender {
    Sender::new(address.parse().unwrap(), &trusted())
}

/// The headers that functions get: address, scheme, host, and all of them in the form of RFC 7239.
fn forwarded_fields(sender: &Sender, fields: &[(&'static str, &str)]) -> [String; 4] {
    let mut request = request(fields);
    sender.forward_client(&mut request);
    let client = request.extensions.get::<Client>().unwrap();
    let fields = &request.headers;
    let first = fields[FOR].to_str().unwrap().split(',').next().unwrap();
    assert_eq!(first, client.address.to_string(), "the first is the client");
    [FOR, PROTO, HOST, header::FORWARDED].map(|name| {
        let mut values = fields.get_all(name).iter();
        let value = values.next().map_or("", |value| value.to_str().unwrap());
        assert_eq!(values.next(), None);
        value.to_owned()
    })
}

#[test]
fn untrusted_forwarding_headers_are_replaced() {
    let expected = [
        CLIENT,
        "https",
        "node.example:4000",
        r#"for=203.0.113.7;host="node.example:4000";proto=https"#,
    ];
    let forged = [
        ("x-forwarded-for", "6.6.6.6"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-host", "evil.example"),
        ("forwarded", "for=6.6.6.6"),
        ("forwarded", "for=7.7.7.7"),
    ];
    let client = sender(CLIENT).over_tls();
    assert_eq!(forwarded_fields(&client, &[]), expected);
    assert_eq!(forwarded_fields(&client, &forged), expected);
}

#[test]
fn other_proxy_headers_are_kept_only_from_trusted_proxy() {
    let sent = [
        ("x-forwarded-port", "443"),
        ("x-forwarded-prefix", "/app"),
        ("x-real-ip", "6.6.6.6"),
        ("x-mine", "1"),
    ];
    let names = |sender: &Sender| {
        let mut request = request(&sent);
        sender.forward_client(&mut request);
        let fields = &request.headers;
        assert_eq!(fields["x-real-ip"], sender.address().to_string());
        assert!(fields.contains_key("x-mine"));
        ["x-forwarded-port", "x-forwarded-prefix"].map(|name| fields.contains_key(name))
    };
    assert_eq!(names(&sender(CLIENT)), [false, false]);
    assert_eq!(names(&sender(PROXY)), [true, true]);
}

#[test]
fn client_is_found_from_right_to_left() {
    let proxy = sender(PROXY);
    for (sent, expected) in [
        ("203.0.113.7", "203.0.113.7, 10.0.0.1"),
        // Addresses before an untrusted one are that client's own claim.
        ("6.6.6.6, 203.0.113.7", "203.0.113.7, 10.0.0.1"),
        (
            "6.6.6.6, 203.0.113.7, 10.0.0.2",
            "203.0.113.7, 10.0.0.2, 10.0.0.1",
        ),
        ("10.0.0.3, 10.0.0.2", "10.0.0.3, 10.0.0.2, 10.0.0.1"),
        ("203.0.113.7:4711", "203.0.113.7, 10.0.0.1"),
        ("[2001:db8::1]:80", "2001:db8::1, 10.0.0.1"),
        ("2001:db8::1", "2001:db8::1, 10.0.0.1"),
        ("203.0.113.7, unknown", "10.0.0.1"),
        ("", "10.0.0.1"),
    ] {
        let forwarded = forwarded_fields(&proxy, &[("x-forwarded-for", sent)]);
        assert_eq!(forwarded[0], expected, "{sent:?}");
    }
}

#[test]
fn scheme_and_host_come_from_hop_naming_client() {
    let proxy = sender(PROXY);
    for (addresses, schemes, hosts, expected) in [
        (
            "203.0.113.7",
            "https",
            "shop.example",
            ["https", "shop.example"],
        ),
        (
            "203.0.113.7, 10.0.0.2",
            "https",
            "shop.example",
            ["https", "shop.example"],
        ),
        (
            "203.0.113.7, 10.0.0.2",
            "https, http",
            "a, b",
            ["https", "a"],
        ),
        (
            "6.6.6.6, 203.0.113.7",
            "https, http",
            "evil, b",
            ["http", "b"],
        ),
        ("203.0.113.7", "wss", "", ["http", "node.example:4000"]),
    ] {
        let sent = [
            ("x-forwarded-for", addresses),
            ("x-forwarded-proto", schemes),
            ("x-forwarded-host", hosts),
        ];
        let [_, scheme, host, _] = forwarded_fields(&proxy, &sent);
        assert_eq!([scheme.as_str(), &host], expected, "{sent:?}");
    }
}

#[test]
fn forwarded_header_is_used_without_x_forwarded_for() {
    let proxy = sender("fd00::1");
    let sent = (
        "forwarded",
        r#"for=6.6.6.6, For="[2001:db8::1]:4711";Proto=https;host="a.example:81";by=x, for=10.0.0.2"#,
    );
    let expected = [
        "2001:db8::1, 10.0.0.2, fd00::1",
        "https",
        "a.example:81",
        r#"for="[2001:db8::1]";host="a.example:81";proto=https, for=10.0.0.2, for="[fd00::1]""#,
    ];
    assert_eq!(forwarded_fields(&proxy, &[sent]), expected);
    let forwarded = forwarded_fields(&proxy, &[sent, ("x-forwarded-for", CLIENT)]);
    assert_eq!(forwarded[0], "203.0.113.7, fd00::1");
}

#[test]
fn instance_passes_on_client_found_by_first_node() {
    let instance = Sender::instance("172.18.0.5".parse().unwrap());
    let first = forwarded_fields(
        &sender(PROXY),
        &[("x-forwarded-for", CLIENT), ("x-forwarded-proto", "https")],
    );
    let sent = [
        ("x-forwarded-for", first[0].as_str()),
        ("x-forwarded-proto", &first[1]),
        ("x-forwarded-host", &first[2]),
    ];
    let second = forwarded_fields(&instance, &sent);
    assert_eq!(second, first);
    assert_eq!(forwarded_fields(&instance, &[])[0], "172.18.0.5");
}

#[test]
fn instance_is_the_client_of_its_own_requests_to_the_node() {
    let client_address = |sender: &Sender| {
        let mut request = request(&[("x-forwarded-for", CLIENT)]);
        sender.name_client(&mut request);
        let client = request.extensions.get::<Client>().unwrap();
        client.address.to_string()
    };
    let instance = Sender::instance("172.18.0.5".parse().unwrap());
    assert_eq!(client_address(&instance), "172.18.0.5");
    assert_eq!(client_address(&sender(PROXY)), CLIENT);
}

#[test]
fn container_in_a_trusted_network_cannot_name_another_client() {
    let forged = [("x-forwarded-for", CLIENT), ("x-forwarded-proto", "https")];
    for address in [CONTAINER.to_owned(), format!("::ffff:{CONTAINER}")] {
        let [route, scheme, ..] = forwarded_fields(&sender(&address), &forged);
        assert_eq!([route, scheme], [CONTAINER, "http"]);
    }
    let appended = format!("{CLIENT}, {CONTAINER}");
    let [route, ..] = forwarded_fields(&sender(PROXY), &[("x-forwarded-for", &appended)]);
    assert_eq!(route, format!("{CONTAINER}, {PROXY}"));
}
