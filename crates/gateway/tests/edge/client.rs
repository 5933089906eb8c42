//! How functions learn who the client is: in the headers of a request, in every event format that has them, on every listener.

use protocol::invocation::Call as Made;

use crate::events::{envelope, http, sandbox, send, subscribe};
use crate::support::{Call, Sandbox};

const CLIENT_HEADERS: [&str; 4] = [
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-forwarded-host",
    "forwarded",
];

const FORGED: [(&str, &str); 5] = [
    ("x-forwarded-for", "6.6.6.6"),
    ("x-forwarded-proto", "https"),
    ("x-forwarded-host", "evil.example"),
    ("forwarded", "for=6.6.6.6;proto=https"),
    // Headers that are named here are for the connection only, and would be dropped before the function.
    ("connection", "close, x-forwarded-for, forwarded"),
];

fn forged(call: Call) -> Call {
    let add = |call: Call, (name, value): &(&str, &str)| call.header(name, value);
    FORGED.iter().fold(call.header("host", "a.example"), add)
}

/// The headers about the client that the last function got.
fn last_client_headers(sandbox: &Sandbox) -> [Option<String>; 4] {
    let requests = sandbox.node.requests.lock();
    let call: &Made = requests.last().unwrap().call.as_ref().unwrap();
    CLIENT_HEADERS.map(|name| {
        let mut values = call.headers.iter().filter(|(known, _)| *known == name);
        let value = values.next().map(|(_, value)| value);
        assert!(values.next().is_none(), "{name} is there twice");
        value.map(|value| String::from_utf8(value.to_vec()).unwrap())
    })
}

#[tokio::test]
async fn functions_get_client_address_that_clients_can_not_forge() {
    let sandbox = sandbox(&[
        ("default", http("POST", "/raw", "raw")),
        ("default", http("POST", "/envelope", "f")),
    ]);
    let expected = [
        "127.0.0.1",
        "http",
        "a.example",
        "for=127.0.0.1;host=a.example;proto=http",
    ];
    send(&sandbox, forged(Call::post("/raw", "x"))).await;
    assert_eq!(
        last_client_headers(&sandbox),
        expected.map(|value| Some(value.to_owned()))
    );
    let envelope = envelope(&sandbox, forged(Call::post("/envelope", "x"))).await;
    let headers = &envelope["data"]["headers"];
    let names = [
        "X-Forwarded-For",
        "X-Forwarded-Proto",
        "X-Forwarded-Host",
        "Forwarded",
    ];
    assert_eq!(names.map(|name| headers[name].as_str().unwrap()), expected);
}

#[tokio::test]
async fn trusted_proxy_determines_client_address() {
    let sandbox = Sandbox::with(|settings| {
        settings.listen.trusted_proxies = vec!["127.0.0.0/8".to_owned()];
    });
    subscribe(&sandbox, &[("default", http("POST", "/raw", "raw"))]);
    let call = Call::post("/raw", "x")
        .header("x-forwarded-for", "6.6.6.6, 203.0.113.7")
        .header("x-forwarded-proto", "https")
        .header("x-forwarded-host", "shop.example");
    send(&sandbox, call).await;
    let expected = [
        "203.0.113.7, 127.0.0.1",
        "https",
        "shop.example",
        "for=203.0.113.7;host=shop.example;proto=https, for=127.0.0.1",
    ];
    assert_eq!(
        last_client_headers(&sandbox),
        expected.map(|value| Some(value.to_owned()))
    );
}

#[tokio::test]
async fn instance_passes_on_client_found_by_its_node() {
    let sandbox = Sandbox::start();
    subscribe(&sandbox, &[("other", http("POST", "/raw", "raw"))]);
    let call = Call::post("/raw", "x")
        .header("authorization", "Bearer mine")
        .header("x-forwarded-for", "203.0.113.7, 10.0.0.1")
        .header("x-forwarded-proto", "https")
        .header("x-forwarded-host", "shop.example");
    assert_eq!(call.send(sandbox.inner).await.status, 418);
    let [address, scheme, host, _] = last_client_headers(&sandbox).map(Option::unwrap);
    assert_eq!(
        [address.as_str(), &scheme, &host],
        ["203.0.113.7, 10.0.0.1", "https", "shop.example"]
    );
}
