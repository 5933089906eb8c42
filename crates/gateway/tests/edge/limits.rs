//! Limits of bodies, heads, time, connections and invocations in flight; and a port that is in use.

use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use config::Settings;
use config::settings::AuthMode;
use gateway::Listeners;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::support::{Answer, Call, PATIENCE, Sandbox, eventually, replied};

const CALL: &str = r#"{"function_name":"hello"}"#;

fn small() -> Sandbox {
    Sandbox::with(|settings| settings.limits.body_max = ByteSize::kib(1))
}

#[tokio::test]
async fn body_over_limit_is_413_on_both_apis() {
    let sandbox = small();
    let long = format!(r#"{{"function_name":"{}"}}"#, "x".repeat(2_000));
    let check = |answer: Answer| {
        assert_eq!(answer.status, 413, "{answer:?}");
        assert_eq!(
            answer.header("x-hearth-error"),
            Some("payload_too_large;gateway")
        );
        assert!(answer.text().contains("limits.body_max"), "{answer:?}");
    };
    check(sandbox.invoke(&long).await);
    check(
        sandbox
            .admin(Call::post("/v1/spaces/default/functions", &long))
            .await,
    );
    check(
        sandbox
            .admin(Call::new("PUT", "/v1/spaces/default/functions/f").body(&long))
            .await,
    );
    // Without a declared length.
    let chunks = format!("7d0\r\n{}\r\n0\r\n\r\n", "x".repeat(2_000));
    let chunked = Call::post("/invoke", chunks).header("transfer-encoding", "chunked");
    check(chunked.send(sandbox.addresses.functions).await);
    let at_the_limit = format!(
        r#"{{"function_name":"hello","x":"{}"}}"#,
        "x".repeat(1_024 - 32)
    );
    assert_eq!(at_the_limit.len(), 1_024);
    assert_eq!(sandbox.invoke(at_the_limit).await.status, 200);
    assert_eq!(sandbox.node.calls(), 1);
}

#[tokio::test]
async fn client_sending_oversized_body_still_gets_answer() {
    let sandbox = small();
    let answer = sandbox.invoke(vec![b'x'; 20 * 1024 * 1024]).await;
    assert_eq!(answer.status, 413);
}

#[tokio::test]
async fn expect_continue_with_too_large_body_is_413() {
    let sandbox = small();
    let call = Call::post("/invoke", "")
        .header("content-length", "4000")
        .header("expect", "100-continue");
    assert_eq!(call.send(sandbox.addresses.functions).await.status, 413);
}

#[tokio::test]
async fn a_chunked_body_is_read_whole() {
    let sandbox = Sandbox::start();
    let (one, two) = CALL.split_at(9);
    let chunks = format!(
        "{:x}\r\n{one}\r\n{:x}\r\n{two}\r\n0\r\n\r\n",
        one.len(),
        two.len()
    );
    let call = Call::post("/invoke", chunks).header("transfer-encoding", "chunked");
    assert_eq!(call.send(sandbox.addresses.functions).await.status, 200);
}

#[tokio::test]
async fn a_slow_body_is_408() {
    let sandbox =
        Sandbox::with(|settings| settings.limits.body_timeout = Duration::from_millis(50));
    let call = Call::post("/invoke", &CALL[..5]).header("content-length", "100");
    let answer = call.send(sandbox.addresses.functions).await;
    assert_eq!(answer.status, 408);
    assert!(
        answer.json()["error"]
            .as_str()
            .unwrap()
            .contains("limits.body_timeout")
    );
    let call = Call::post("/v1/spaces/default/functions", "{").header("content-length", "100");
    assert_eq!(sandbox.admin(call).await.status, 408);
}

#[tokio::test]
async fn a_slow_head_ends_the_connection() {
    let sandbox =
        Sandbox::with(|settings| settings.limits.head_timeout = Duration::from_millis(50));
    for head in ["", "POST /invoke HTTP/1.1\r\nhost: localhost\r\n"] {
        let mut stream = TcpStream::connect(sandbox.addresses.functions)
            .await
            .unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut rest = Vec::new();
        timeout(PATIENCE, stream.read_to_end(&mut rest))
            .await
            .expect("the connection ends")
            .unwrap();
    }
}

/// The idle timeout between requests is longer than the head timeout. Otherwise a client would send its next request on
/// a closing connection.
#[tokio::test]
async fn an_idle_connection_outlives_a_slow_head() {
    let sandbox = Sandbox::with(|settings| {
        settings.limits.head_timeout = Duration::from_millis(50);
        settings.limits.idle_timeout = Duration::from_millis(400);
    });
    let address = sandbox.addresses.functions;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let begun = tokio::time::Instant::now();
    let call = Call::get("/").header("connection", "keep-alive");
    stream.write_all(&call.bytes()).await.unwrap();
    let mut rest = Vec::new();
    timeout(PATIENCE, stream.read_to_end(&mut rest))
        .await
        .expect("the connection ends")
        .unwrap();
    assert!(begun.elapsed() >= Duration::from_millis(400));
    assert!(rest.starts_with(b"HTTP/1.1 "), "it was answered before");
}

/// Makes a call whose response is much larger than the socket buffers, and returns the client's connection.
async fn call_for_large_response(sandbox: &Sandbox) -> TcpStream {
    let answer = vec![b'x'; ANSWER_BYTES];
    sandbox.node.on_invoke(move |_| {
        let answer = answer.clone();
        async move { Ok(replied(None, answer)) }
    });
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 * 1024).unwrap();
    let mut stream = socket.connect(sandbox.addresses.functions).await.unwrap();
    let call = Call::post("/invoke", CALL);
    stream.write_all(&call.bytes()).await.unwrap();
    eventually("the call", || sandbox.node.calls() == 1).await;
    stream
}

const ANSWER_BYTES: usize = 32 * 1024 * 1024;

fn with_short_write_timeout() -> Sandbox {
    Sandbox::with(|settings| settings.limits.write_timeout = Duration::from_secs(1))
}

#[tokio::test]
async fn client_that_never_reads_is_disconnected() {
    let mut sandbox = with_short_write_timeout();
    let mut stream = call_for_large_response(&sandbox).await;
    // The edge waits for the connection to end by itself, and it does although nobody reads.
    assert!(sandbox.finish(PATIENCE).await);
    let mut answer = Vec::new();
    let broken = timeout(PATIENCE, stream.read_to_end(&mut answer)).await;
    assert!(broken.expect("it ends").is_err(), "it is reset");
}

#[tokio::test]
async fn a_client_that_reads_slowly_gets_its_whole_answer() {
    let sandbox = with_short_write_timeout();
    let mut stream = call_for_large_response(&sandbox).await;
    let mut read = 0;
    let mut buffer = vec![0; ANSWER_BYTES / 16];
    loop {
        // Each pause is shorter than the timeout, but all sixteen together are longer.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let before = read;
        while read < before + buffer.len() {
            match stream.read(&mut buffer).await.unwrap() {
                0 => {
                    assert!(read > ANSWER_BYTES, "{read} bytes");
                    return;
                }
                count => read += count,
            }
        }
    }
}

#[tokio::test]
async fn a_head_over_the_limit_is_431() {
    let sandbox = Sandbox::start();
    let call = Call::get("/").header("x-long", &"x".repeat(70_000));
    assert_eq!(call.send(sandbox.addresses.functions).await.status, 431);
}

#[tokio::test]
async fn too_many_headers_are_431() {
    let sandbox = Sandbox::start();
    let with = |count| (0..count).fold(Call::get("/"), |call, _| call.header("x-a", "1"));
    // Every call of these tests has three other headers.
    let at_the_limit = with(97).send(sandbox.addresses.functions).await;
    assert_eq!(at_the_limit.status, 200, "{at_the_limit:?}");
    for address in [
        sandbox.addresses.functions,
        sandbox.addresses.events,
        sandbox.addresses.config,
    ] {
        assert_eq!(with(98).send(address).await.status, 431);
    }
}

/// A token is part of the head, so an oversized one is rejected before it is verified.
#[tokio::test]
async fn oversized_token_is_431_and_large_invalid_one_401() {
    let sandbox = Sandbox::with(|settings| {
        settings.auth.mode = AuthMode::Required;
        settings.limits.head_max = ByteSize::kib(16);
    });
    for (bytes, status) in [(12_000, 401), (20_000, 431), (2_000_000, 431)] {
        let token = format!("Bearer {}", "e".repeat(bytes));
        let call = Call::post("/invoke", CALL).header("authorization", &token);
        let answer = call.send(sandbox.addresses.functions).await;
        assert_eq!(answer.status, status, "{bytes} bytes: {answer:?}");
    }
}

/// Bodies of all requests share one limit of memory, which does not count small ones.
#[tokio::test]
async fn bodies_over_shared_memory_limit_are_refused() {
    let sandbox = Sandbox::with(|settings| {
        settings.limits.body_max = ByteSize::kib(200);
        settings.limits.bodies_max = ByteSize::kib(250);
    });
    let path = "/v1/spaces/default/functions";
    // This is not a valid record, so a complete request fails with 400.
    let large = "x".repeat(150 * 1024);
    let slow =
        Call::post(path, &large[..140 * 1024]).header("content-length", &large.len().to_string());
    let mut first = TcpStream::connect(sandbox.addresses.config).await.unwrap();
    first.write_all(&slow.bytes()).await.unwrap();
    // The edge reads the body, and releases its memory, a moment later.
    let eventually_answered = async |status| {
        loop {
            let answer = sandbox.admin(Call::post(path, &large)).await;
            if answer.status == status {
                return answer;
            }
        }
    };
    let shed = timeout(PATIENCE, eventually_answered(503)).await.unwrap();
    assert_eq!(shed.header("x-hearth-error"), Some("overloaded;gateway"));
    assert!(shed.text().contains("limits.bodies_max"), "{shed:?}");
    assert_eq!(sandbox.invoke(CALL).await.status, 200, "a small one");
    let rest = &large.as_bytes()[140 * 1024..];
    first.write_all(rest).await.unwrap();
    assert_eq!(Answer::read_to_end(&mut first).await.status, 400);
    timeout(PATIENCE, eventually_answered(400)).await.unwrap();
}

#[tokio::test]
async fn connections_per_address_are_limited() {
    let sandbox = Sandbox::with(|settings| settings.limits.connections_per_address_max = 2);
    let address = sandbox.addresses.functions;
    let call = Call::post("/invoke", CALL).header("connection", "keep-alive");
    let connect = async |from: &str| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
        let mut stream = socket.connect(address).await.unwrap();
        // A rejected connection may already be closed.
        let _ = stream.write_all(&call.bytes()).await;
        stream
    };
    sandbox
        .node
        .on_invoke(async |_| std::future::pending().await);
    let mut open = vec![connect("127.0.0.1").await, connect("127.0.0.1").await];
    eventually("both calls", || sandbox.node.calls() == 2).await;
    sandbox.node.on_invoke(async |_| Ok(replied(None, "done")));
    let mut refused = connect("127.0.0.1").await;
    let mut rest = Vec::new();
    let _ = timeout(PATIENCE, refused.read_to_end(&mut rest))
        .await
        .expect("it is closed");
    assert!(rest.is_empty());
    let mut other = connect("127.0.0.2").await;
    assert_eq!(Answer::read_one(&mut other).await.status, 200);
    open.pop();
    timeout(PATIENCE, async {
        loop {
            let mut again = connect("127.0.0.1").await;
            let mut head = [0; 12];
            if again.read_exact(&mut head).await.is_ok() {
                return assert_eq!(&head, b"HTTP/1.1 200");
            }
        }
    })
    .await
    .expect("another one gets in");
}

#[tokio::test]
async fn more_connections_wait_until_one_ends() {
    let sandbox = Sandbox::with(|settings| settings.limits.connections_max = 2);
    let address = sandbox.addresses.functions;
    let call = Call::post("/invoke", CALL).header("connection", "keep-alive");
    sandbox
        .node
        .on_invoke(async |_| std::future::pending().await);
    let mut open = Vec::new();
    for _ in 0..2 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&call.bytes()).await.unwrap();
        open.push(stream);
    }
    eventually("both calls", || sandbox.node.calls() == 2).await;
    sandbox.node.on_invoke(async |_| Ok(replied(None, "done")));
    let mut third = TcpStream::connect(address).await.unwrap();
    third.write_all(&call.bytes()).await.unwrap();
    // Other listeners have limits of their own. Once this one has answered, the third client would have been served.
    assert_eq!(sandbox.admin(Call::get("/v1/status")).await.status, 200);
    assert_eq!(sandbox.node.calls(), 2);
    open.pop();
    assert_eq!(Answer::read_one(&mut third).await.status, 200);
}

#[tokio::test]
async fn idle_connection_gives_way_to_new_client() {
    let sandbox = Sandbox::with(|settings| settings.limits.connections_max = 1);
    let mut idle = TcpStream::connect(sandbox.addresses.config).await.unwrap();
    let call = Call::get("/v1/status").header("connection", "keep-alive");
    idle.write_all(&call.bytes()).await.unwrap();
    assert_eq!(Answer::read_one(&mut idle).await.status, 200);
    assert_eq!(sandbox.admin(Call::get("/v1/status")).await.status, 200);
    assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn invocations_over_in_flight_limit_are_refused() {
    let sandbox = Sandbox::with(|settings| settings.limits.in_flight_max = 1);
    let go = Arc::new(Notify::new());
    let waits = Arc::clone(&go);
    sandbox.node.on_invoke(move |_| {
        let waits = Arc::clone(&waits);
        async move {
            waits.notified().await;
            Ok(replied(None, "done"))
        }
    });
    let shed = async {
        eventually("the first call", || sandbox.node.calls() == 1).await;
        let shed = sandbox.invoke(CALL).await;
        go.notify_one();
        shed
    };
    let (first, shed) = tokio::join!(sandbox.invoke(CALL), shed);
    assert_eq!(first.status, 200);
    assert_eq!((shed.status, shed.header("retry-after")), (503, Some("1")));
    assert_eq!(shed.header("x-hearth-error"), Some("overloaded;gateway"));
    assert!(
        shed.json()["error"]
            .as_str()
            .unwrap()
            .contains("limits.in_flight_max")
    );
    go.notify_one();
    assert_eq!(
        sandbox.invoke(CALL).await.status,
        200,
        "the permit came back"
    );
}

#[tokio::test]
async fn a_taken_port_is_named_with_its_setting() {
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = taken.local_addr().unwrap();
    let mut settings = Settings::default();
    settings.listen.functions.set_port(0);
    settings.listen.events = address;
    let error = Listeners::bind(&settings).unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("listen.events {address}: address already in use")
    );
}
