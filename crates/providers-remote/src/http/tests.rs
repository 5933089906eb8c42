use std::assert_matches;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use protocol::invocation::{Call as HttpCall, Headers, TraceContext};
use protocol::{Deadline, Effect, ErrorCode, Hop, InvocationId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::*;

mod headers;
mod kept;
mod redirects;
mod unread_payloads;

pub(crate) fn limits() -> AnswerLimits {
    AnswerLimits {
        whole: 1_000,
        stream: 200_000,
        download: 200_000,
        stream_idle_timeout: Duration::from_secs(10),
    }
}

pub(crate) fn webhook() -> Webhook {
    webhook_with(limits())
}

pub(crate) fn webhook_with(limits: AnswerLimits) -> Webhook {
    // A second test of the process finds it installed already.
    support::tls::install_provider();
    let settings = HttpSettings {
        ejection: Duration::from_mins(1),
        ..HttpSettings::default()
    };
    Webhook::new(&settings, limits, None).unwrap()
}

pub(crate) fn function(id: &str, address: SocketAddr, limits: &str) -> Function {
    function_at(id, &format!("http://{address}/hook"), limits)
}

pub(crate) fn function_at(id: &str, url: &str, limits: &str) -> Function {
    let record = format!(
        r#"{{"space":"default","functionId":"{id}","type":"http","provider":{{"url":"{url}"}},"limits":{limits}}}"#
    );
    serde_json::from_str(&record).unwrap()
}

/// The same function twice: for this crate's client, and for the library's, which takes URLs with a password or `https`.
pub(crate) fn both_ways(address: SocketAddr, limits: &str) -> [Function; 2] {
    ["", "me:secret@"].map(|user| function_at("f", &format!("http://{user}{address}/hook"), limits))
}

pub(crate) fn invocation() -> Invocation {
    Invocation {
        id: InvocationId::random(),
        space: Space::default_space(),
        function_id: "f".parse().unwrap(),
        payload: Bytes::from_static(b"{\"a\":1}"),
        content_type: "application/json".into(),
        call: None,
        deadline: Deadline::at((Instant::now() + Duration::from_secs(20)).into_std()),
        hop: Hop::Direct,
        trace: TraceContext::default(),
    }
}

/// Answers the n-th connection's request with the n-th text, the last one for all later ones; returns requests by a channel.
pub(crate) async fn server(
    answers: Vec<String>,
) -> (SocketAddr, tokio::sync::mpsc::Receiver<String>) {
    server_at("127.0.0.1", answers).await
}

async fn server_at(
    host: &str,
    answers: Vec<String>,
) -> (SocketAddr, tokio::sync::mpsc::Receiver<String>) {
    let listener = TcpListener::bind((host, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, receiver) = tokio::sync::mpsc::channel(100);
    TaskTracker::new().spawn(async move {
        for number in 0..usize::MAX {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 4096];
            let read = stream.read(&mut request).await.unwrap();
            let _ = sender.try_send(String::from_utf8_lossy(&request[..read]).into_owned());
            let answer = answers.get(number).or_else(|| answers.last()).unwrap();
            if answer.is_empty() {
                // Never answers, and keeps the connection.
                std::mem::forget(stream);
                continue;
            }
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    (address, receiver)
}

pub(crate) fn answer(status: &str, headers: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
}

pub(crate) async fn closed_port() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap()
}

#[tokio::test]
async fn posts_the_payload_with_the_headers_of_an_event() {
    let created = answer("201 Created", "content-type: text/x\r\n", "done");
    let (address, mut requests) = server(vec![created]).await;
    for function in both_ways(address, "{}") {
        let invocation = invocation();
        let reply = webhook().invoke(&function, &invocation).await.unwrap();
        let actual = (reply.status, reply.content_type.as_deref());
        assert_eq!(actual, (201, Some("text/x")));
        assert_eq!(reply.body.expect_whole(), "done");
        let request = requests.recv().await.unwrap();
        assert!(request.starts_with("POST /hook HTTP/1.1"), "{request}");
        assert!(request.ends_with("{\"a\":1}"), "{request}");
        for expected in [
            "content-type: application/json",
            "ce-type: hearth.invocation",
            &format!("ce-id: {}", invocation.id),
            &format!("host: {address}"),
        ] {
            assert!(
                request.contains(expected),
                "{expected} is missing in {request}"
            );
        }
    }
}

/// A later retry needs the status, the body and the requested pause.
#[tokio::test]
async fn a_failure_has_the_status_and_retry_after_of_the_answer() {
    let date = SystemTime::now() + Duration::from_secs(90);
    let date = format!("retry-after: {}\r\n", httpdate::fmt_http_date(date));
    for (fields, pause) in [
        ("", None),
        ("retry-after: 7\r\n", Some(7_000..=7_000)),
        (date.as_str(), Some(60_000..=90_000)),
        ("retry-after: soon\r\n", None),
    ] {
        let (address, _requests) = server(vec![answer("503 x", fields, "later")]).await;
        for function in both_ways(address, "{}") {
            let failed = webhook().invoke(&function, &invocation()).await;
            let failed = protocol::Failure::from(&failed.unwrap_err());
            let answered = failed.answered.unwrap();
            assert_eq!((answered.status, answered.said.as_str()), (503, "later"));
            let is_right = match (answered.retry_after_ms, pause.clone()) {
                (Some(requested), Some(pause)) => pause.contains(&requested),
                (requested, pause) => requested.is_none() && pause.is_none(),
            };
            assert!(is_right, "{fields}: {:?}", answered.retry_after_ms);
            assert_eq!(failed.retry_after_ms, None, "that is the node's own");
        }
    }
}

#[tokio::test]
async fn an_endless_redirect_and_a_large_answer_are_bounded() {
    let (endless, mut requests) =
        server(vec![answer("307 Again", "location: /hook\r\n", "")]).await;
    let (large, _requests) = server(vec![answer("200 OK", "", &"x".repeat(1_001))]).await;
    for way in 0..2 {
        let function = &both_ways(endless, "{}")[way];
        let failed = webhook().invoke(function, &invocation()).await.unwrap_err();
        let why = failed.to_string();
        assert!(
            why.contains("too many redirects: 10 were followed"),
            "{why}"
        );
        for _ in 0..11 {
            requests.try_recv().unwrap();
        }
        assert!(requests.try_recv().is_err(), "that was the last one");
        let function = &both_ways(large, "{}")[way];
        let failed = webhook().invoke(function, &invocation()).await.unwrap_err();
        assert_matches!(failed, Error::AnswerTooLarge { bytes_max: 1_000 });
    }
}

#[tokio::test]
async fn an_idle_connection_is_reused_and_closed_after_its_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    support::tls::install_provider();
    let settings = HttpSettings {
        idle_timeout: Duration::from_millis(200),
        ..HttpSettings::default()
    };
    let webhook = Webhook::new(&settings, limits(), None).unwrap();
    let webhook = webhook.with_idle_sweeper(&TaskTracker::new(), CancellationToken::new());
    let serving = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        for _ in 0..2 {
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            let whole = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
            stream.write_all(whole).await.unwrap();
        }
        // Only the idle timeout closes the connection.
        let mut rest = [0; 16];
        let end = tokio::time::timeout(Duration::from_secs(10), stream.read(&mut rest));
        assert_eq!(end.await.expect("it is closed").unwrap(), 0);
    };
    let calling = async {
        for function in ["f", "g"].map(|id| function(id, address, "{}")) {
            let reply = webhook.invoke(&function, &invocation()).await.unwrap();
            assert_eq!(reply.body.expect_whole(), "ok");
        }
    };
    tokio::join!(serving, calling);
}

#[tokio::test]
async fn connection_failures_in_a_row_eject_one_function_and_not_its_host() {
    let webhook = webhook();
    let address = closed_port().await;
    let ejected = function("f", address, "{}");
    for _ in 0..5 {
        let failed = webhook.invoke(&ejected, &invocation()).await.unwrap_err();
        assert_matches!(
            failed,
            Error::Unreachable {
                retry_after_ms: None,
                ..
            }
        );
        assert_eq!(failed.effect(), Effect::Refused);
    }
    let refused = webhook.invoke(&ejected, &invocation()).await.unwrap_err();
    assert_matches!(
        refused,
        Error::Unreachable {
            retry_after_ms: Some(50_000..=60_000),
            ..
        }
    );
    let other = webhook
        .invoke(&function("g", address, "{}"), &invocation())
        .await
        .unwrap_err();
    assert_matches!(
        other,
        Error::Unreachable {
            retry_after_ms: None,
            ..
        }
    );
}

#[tokio::test]
async fn failures_of_the_function_itself_never_eject() {
    let (address, _requests) = server(vec![answer("500 Internal Server Error", "", "")]).await;
    let webhook = webhook();
    let function = function("f", address, "{}");
    for _ in 0..10 {
        let failed = webhook.invoke(&function, &invocation()).await.unwrap_err();
        assert_matches!(failed, Error::Failed { .. });
    }
}

#[tokio::test]
async fn a_slow_call_times_out_and_calls_over_the_concurrency_are_busy() {
    let (address, _requests) = server(vec![String::new()]).await;
    for function in both_ways(address, r#"{"timeoutMs":200,"concurrency":1}"#) {
        let webhook = webhook();
        let one = invocation();
        let two = invocation();
        let (first, second) = tokio::join!(
            webhook.invoke(&function, &one),
            webhook.invoke(&function, &two)
        );
        assert_matches!(first, Err(Error::TimedOut { timeout_ms: 200 }));
        let busy = second.unwrap_err();
        assert_matches!(busy, Error::Busy { calls_max: 1 });
        assert_eq!(
            (busy.code(), busy.effect()),
            (protocol::ErrorCode::FunctionBusy, Effect::Refused)
        );
    }
}

/// Neither of them is unreachable, since something answered.
#[tokio::test]
async fn garbage_is_malformed_and_a_cut_answer_interrupted() {
    for (answer, expected) in [
        ("ice cream\r\n\r\n", protocol::ErrorCode::MalformedAnswer),
        (
            "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nice",
            protocol::ErrorCode::Interrupted,
        ),
    ] {
        let (address, _requests) = server(vec![answer.to_owned()]).await;
        for function in both_ways(address, "{}") {
            let failed = webhook()
                .invoke(&function, &invocation())
                .await
                .unwrap_err();
            assert_eq!(failed.code(), expected, "{failed}");
        }
    }
}

#[tokio::test]
async fn a_forgotten_function_is_no_longer_ejected() {
    let webhook = webhook();
    let function = function("f", closed_port().await, "{}");
    let is_ejected = async || {
        let error = webhook.invoke(&function, &invocation()).await.unwrap_err();
        matches!(
            error,
            Error::Unreachable {
                retry_after_ms: Some(_),
                ..
            }
        )
    };
    for _ in 0..5 {
        assert!(!is_ejected().await);
    }
    assert!(is_ejected().await);
    webhook.forget(&function.space, &function.function_id);
    assert!(!is_ejected().await);
}

fn call(method: &str, target: &str, answer: AnswerRule) -> Option<Arc<HttpCall>> {
    let header = |name: &str, value: &'static str| (name.to_owned(), Bytes::from(value));
    Some(Arc::new(HttpCall {
        method: method.to_owned(),
        target: target.to_owned(),
        headers: Headers::from_iter([header("x-mine", "1"), header("host", "client.example")]),
        answer,
        ..HttpCall::default()
    }))
}

/// Calls a webhook with this answer through both clients, and returns each outcome with the request that arrived.
async fn called(
    call: Option<Arc<HttpCall>>,
    answer: String,
) -> [(Result<Reply, Error>, String); 2] {
    let (address, mut requests) = server(vec![answer]).await;
    let invocation = Invocation {
        call,
        ..invocation()
    };
    let [one, other] = both_ways(address, "{}");
    let mut called = async |function| {
        let outcome = webhook().invoke(function, &invocation).await;
        (outcome, requests.recv().await.unwrap())
    };
    [called(&one).await, called(&other).await]
}

#[tokio::test]
async fn a_call_passes_method_query_and_headers_and_gets_the_whole_answer() {
    let headers = "set-cookie: a=1\r\nset-cookie: b=2\r\nx-hop: 1\r\nkeep-alive: x\r\n";
    let answer = answer("404 Not Found", headers, "no");
    let call = call("PUT", "/else?a=b", AnswerRule::Whole);
    for (reply, request) in called(call, answer).await {
        let reply = reply.unwrap();
        assert_eq!(
            (reply.status, &reply.body.expect_whole()[..]),
            (404, b"no".as_slice())
        );
        let names: Vec<_> = reply.headers.iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["set-cookie", "set-cookie", "x-hop"]);
        assert!(request.starts_with("PUT /hook?a=b HTTP/1.1"), "{request}");
        assert!(request.contains("x-mine: 1"), "{request}");
        assert!(
            !request.contains("client.example"),
            "the URL names the host: {request}"
        );
        assert!(!request.contains("ce-id"), "{request}");
    }
}

/// Section 7 of Event Gateway's behaviour: any status but 500 is a success.
#[tokio::test]
async fn with_an_envelope_only_500_is_a_failure() {
    let with = || call("POST", "/", AnswerRule::Envelope);
    for (status, is_success) in [
        ("201 x", true),
        ("404 x", true),
        ("503 x", true),
        ("500 x", false),
    ] {
        for (outcome, _) in called(with(), answer(status, "x-a: 1\r\n", "{}")).await {
            assert_eq!(outcome.is_ok(), is_success, "{status}");
            assert!(outcome.is_ok_and(|reply| reply.headers.is_empty()) == is_success);
        }
    }
}

/// A provider that may call only the listed targets on this machine.
fn guarded(allowed: &[&str]) -> Webhook {
    support::tls::install_provider();
    let allowed: Vec<_> = allowed.iter().map(|&entry| entry.to_owned()).collect();
    let guard = OutboundPolicy::new(&allowed, Arc::new(Vec::new));
    Webhook::new(&HttpSettings::default(), limits(), Some(Arc::new(guard))).unwrap()
}

#[tokio::test]
async fn a_guard_keeps_webhooks_from_this_machine() {
    let (address, mut requests) = server(vec![answer("200 OK", "", "{}")]).await;
    let port = address.port();
    for host in ["127.0.0.1", "localhost"] {
        for user in ["", "me:secret@"] {
            let url = format!("http://{user}{host}:{port}/");
            let function = function_at("f", &url, "{}");
            let refused = guarded(&[]).invoke(&function, &invocation()).await;
            let refused = refused.unwrap_err();
            let result = (refused.code(), refused.effect());
            assert_eq!(result, (ErrorCode::Forbidden, Effect::Refused), "{refused}");
            assert!(refused.to_string().contains("outbound.allow"), "{refused}");
            assert!(requests.try_recv().is_err(), "{url} was called");
            let allowed = guarded(&[host]);
            allowed.invoke(&function, &invocation()).await.unwrap();
            assert!(requests.recv().await.is_some(), "{url}");
        }
    }
}

#[tokio::test]
async fn a_guard_keeps_redirects_from_this_machine() {
    let (inside, mut reached) = server(vec![answer("200 OK", "", "{}")]).await;
    for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "2130706433"] {
        let location = format!("http://{host}:{}/", inside.port());
        let redirect = format!(
            "HTTP/1.1 307 Temporary Redirect\r\nlocation: {location}\r\ncontent-length: 0\r\n\r\n"
        );
        // It stands for a foreign host, since it is the only allowed address.
        let (outside, _requests) = server_at("127.0.0.2", vec![redirect]).await;
        let function = function("f", outside, "{}");
        let refused = guarded(&["127.0.0.2"])
            .invoke(&function, &invocation())
            .await
            .unwrap_err();
        assert_eq!(
            refused.code(),
            ErrorCode::Forbidden,
            "{location}: {refused}"
        );
        assert!(reached.try_recv().is_err(), "{location} was called");
    }
}
