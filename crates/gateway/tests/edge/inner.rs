//! The inner listener: the callers that it accepts, the API and the space of a request, and when it stops listening.

use std::net::IpAddr;

use boxed_async::boxed_async;
use config::settings::AuthMode;
use gateway::{Callers, CallingInstance, UnknownCaller};
use protocol::invocation::Chain;
use serde_json::json;

use crate::events::{http, subscribe};
use crate::support::{Answer, Call, PATIENCE, Sandbox};

/// Fake instances. The token `mine` belongs to an instance in the space `other` at 127.0.0.1, and `elsewhere` to one at
/// another address.
#[derive(Debug)]
pub(crate) struct ScriptedCallers;

#[boxed_async]
impl Callers for ScriptedCallers {
    async fn identify(
        &self,
        token: &[u8],
        from: IpAddr,
        _traceparent: Option<&str>,
    ) -> Result<CallingInstance, UnknownCaller> {
        match token {
            b"mine" if from.is_loopback() => Ok(CallingInstance {
                function_id: "caller".parse().unwrap(),
                version: None,
                space: "other".parse().unwrap(),
                chain: Some(Chain::next_hop(None, &"mine".parse().unwrap())),
            }),
            b"elsewhere" => Err(UnknownCaller::OtherAddress),
            _ => Err(UnknownCaller::UnknownToken),
        }
    }
}

fn with_auth(mode: AuthMode) -> Sandbox {
    let sandbox = Sandbox::with(|settings| settings.auth.mode = mode);
    let emitted = |event: &str| json!({"event": event, "path": "/", "functionId": "f"});
    let raw = |path: &str| http("POST", path, "raw");
    subscribe(
        &sandbox,
        &[
            ("default", http("GET", "/where", "f")),
            ("other", http("GET", "/where", "f")),
            ("default", http("GET", "/default", "f")),
            ("other", raw("/raw")),
            ("other", raw("/invoke")),
            ("default", emitted("user.created")),
            ("other", emitted("user.created")),
            (
                "other",
                json!({"event": "user.created", "path": "/invoke", "functionId": "f"}),
            ),
            (
                "other",
                json!({"event": "invoke", "path": "/", "functionId": "f"}),
            ),
        ],
    );
    sandbox
}

async fn send(sandbox: &Sandbox, call: Call) -> Answer {
    let answer = call.send(sandbox.inner).await;
    assert!(answer.header("x-hearth-invocation").is_some(), "{answer:?}");
    assert_eq!(answer.header("x-hearth-node"), Some("n1"), "{answer:?}");
    answer
}

fn mine(call: Call) -> Call {
    call.header("authorization", "Bearer mine")
}

fn invoke(body: &str) -> Call {
    Call::post("/invoke", body)
}

#[tokio::test]
async fn inner_listener_accepts_only_instances() {
    for mode in [AuthMode::Off, AuthMode::Required] {
        let sandbox = with_auth(mode);
        let call = || invoke(r#"{"function_name":"binary"}"#);
        for (header, status, error) in [
            (None, 401, "unauthorized;gateway"),
            (Some("Bearer "), 401, "unauthorized;gateway"),
            (Some("Bearer mine2"), 401, "unauthorized;gateway"),
            (Some("Basic mine"), 401, "unauthorized;gateway"),
            // The administrator's token is not an instance's.
            (Some("Bearer 0123456789abcdef"), 401, "unauthorized;gateway"),
            (Some("Bearer elsewhere"), 403, "forbidden;gateway"),
        ] {
            for call in [call(), Call::get("/where"), Call::new("OPTIONS", "/where")] {
                let call = match header {
                    Some(value) => call.header("authorization", value),
                    None => call,
                };
                let answer = send(&sandbox, call).await;
                let outcome = (answer.status, answer.header("x-hearth-error"));
                assert_eq!(outcome, (status, Some(error)), "{header:?}");
            }
        }
        assert_eq!(sandbox.node.calls(), 0);
        // The rules for browsers do not apply: the container knows its node by an address, or any name.
        let call = mine(call()).header("host", "172.18.0.1:28000");
        let call = call.header("origin", "https://any.example");
        assert_eq!(send(&sandbox, call).await.status, 200);
    }
}

#[tokio::test]
async fn inner_listener_serves_functions_and_events_apis_only() {
    let sandbox = with_auth(AuthMode::Off);
    let answer = send(&sandbox, mine(invoke(r#"{"function_name":"f"}"#))).await;
    assert_eq!(answer.json()["message"], "Function invoked successfully");
    // An event that is emitted to the path of the functions API is an event.
    let event = invoke("{}").header("event", "user.created");
    assert_eq!(send(&sandbox, mine(event)).await.status, 202);
    let event = invoke("{}").header("ce-type", "user.created");
    let event = event.header("ce-specversion", "1.0");
    let event = event.header("ce-id", "1").header("ce-source", "/x");
    assert_eq!(send(&sandbox, mine(event)).await.status, 202);
    for (call, status, message) in [
        (Call::get("/where"), 200, ""),
        (Call::post("/raw", "x"), 418, ""),
        // Each of the two APIs has its own format of errors.
        (Call::get("/api/v1/none"), 404, "there is nothing at"),
        (invoke("[]"), 400, "the body is not an object"),
        (Call::get("/invoke"), 404, "resource not found"),
        (Call::get("/"), 404, "resource not found"),
        (Call::get("/v1/status"), 404, "resource not found"),
        (
            Call::get("/v1/spaces/other/functions"),
            404,
            "resource not found",
        ),
        (Call::get("/metrics"), 404, "resource not found"),
    ] {
        let answer = send(&sandbox, mine(call)).await;
        assert_eq!(answer.status, status, "{answer:?}");
        assert!(answer.text().contains(message), "{answer:?}");
    }
}

#[tokio::test]
async fn call_defaults_to_space_of_instance() {
    let by_id = || Call::get("/where").header("space", "default");
    let emit = || Call::post("/", "{}").header("event", "user.created");
    let run = || {
        Call::post("/", "{}")
            .header("event", "invoke")
            .header("function-id", "f")
    };
    let named = r#"{"function_name":"binary","space":"default"}"#;
    for (mode, abroad) in [(AuthMode::Off, 200), (AuthMode::Required, 403)] {
        let sandbox = with_auth(mode);
        for (call, status, space) in [
            (invoke(r#"{"function_name":"binary"}"#), 200, "other"),
            (
                invoke(r#"{"function_name":"binary","space":"other"}"#),
                200,
                "other",
            ),
            (invoke(named), abroad, "default"),
            (Call::get("/where"), 200, "other"),
            (by_id(), abroad, "default"),
            (run(), 200, "other"),
            (Call::get("/default"), 404, ""),
        ] {
            let before = sandbox.node.calls();
            let answer = send(&sandbox, mine(call)).await;
            assert_eq!(answer.status, status, "{mode:?} {answer:?}");
            let called = sandbox.node.requests.lock()[before..]
                .iter()
                .map(|request| request.space.to_string())
                .collect::<Vec<_>>();
            let expected: &[&str] = if status == 200 { &[space] } else { &[] };
            assert_eq!(called, expected, "{mode:?}");
            if status == 403 {
                let text = answer.text();
                assert!(text.contains("default") && text.contains("other"), "{text}");
            }
        }
        // A client's event reaches every space, a function's event only its own.
        let before = sandbox.node.calls();
        assert_eq!(send(&sandbox, mine(emit())).await.status, 202);
        let delivered = || sandbox.node.requests.lock()[before..].len();
        crate::support::eventually("it was delivered", || delivered() == 1).await;
        let request = sandbox.node.requests.lock()[before].clone();
        assert_eq!(request.space.as_str(), "other");
    }
}

#[tokio::test]
async fn every_kind_of_request_continues_the_chain_of_its_instance() {
    let sandbox = with_auth(AuthMode::Off);
    let event = |name| Call::post("/", "{}").header("event", name);
    let batch = r#"[{"specversion":"1.0","id":"1","source":"/","type":"user.created"}]"#;
    let batch = Call::post("/", batch).header("content-type", "application/cloudevents-batch+json");
    let calls = [
        (invoke(r#"{"function_name":"f"}"#), 1),
        (Call::get("/where"), 1),
        (event("invoke").header("function-id", "f"), 1),
        (invoke(r#"{"function_name":"f","async":true}"#), 2),
        (event("user.created"), 2),
        (batch, 2),
    ];
    for (index, (call, hops)) in calls.into_iter().enumerate() {
        let answer = send(&sandbox, mine(call)).await;
        assert!(matches!(answer.status, 200 | 202), "{answer:?}");
        crate::support::eventually("it was called", || sandbox.node.calls() > index).await;
        let chain = sandbox.node.requests.lock()[index]
            .trace
            .chain
            .clone()
            .unwrap();
        assert_eq!(chain.hops, hops, "{index}");
        assert!(chain.path().starts_with("mine"), "{index}: {chain:?}");
    }
}

#[tokio::test]
async fn instance_token_is_not_forwarded() {
    let sandbox = with_auth(AuthMode::Off);
    let call = mine(Call::post("/raw", "x")).header("x-mine", "1");
    assert_eq!(send(&sandbox, call).await.status, 418);
    assert_eq!(send(&sandbox, mine(Call::get("/where"))).await.status, 200);
    let requests = sandbox.node.requests.lock();
    let raw = requests[0].call.as_ref().unwrap();
    let names: Vec<&str> = raw.headers.iter().map(|(name, _)| name).collect();
    assert!(names.contains(&"x-mine") && !names.contains(&"authorization"));
    for request in requests.iter() {
        let payload = String::from_utf8_lossy(&request.payload);
        assert!(!payload.contains("Bearer"), "{payload}");
    }
}

#[tokio::test]
async fn inner_listener_closes_after_client_listeners() {
    let mut sandbox = with_auth(AuthMode::Off);
    let inner = sandbox.inner;
    sandbox.shutdown.cancel();
    let serving = sandbox.serving.take().unwrap();
    let deadline = tokio::time::Instant::now() + PATIENCE;
    assert!(serving.finish(deadline).await);
    for call in [
        invoke(r#"{"function_name":"binary"}"#),
        Call::get("/where"),
        Call::post("/", "{}").header("event", "user.created"),
    ] {
        let status = send(&sandbox, mine(call)).await.status;
        assert!(matches!(status, 200 | 202), "{status}");
    }
    assert!(serving.end(deadline).await);
    assert!(tokio::net::TcpStream::connect(inner).await.is_err());
}
