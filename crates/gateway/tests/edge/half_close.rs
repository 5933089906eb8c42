//! Clients that have closed their sending side and wait for the response.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::support::{Answer, Call, Sandbox, eventually, replied};

const CALL: &str = r#"{"function_name":"hello"}"#;

async fn half_closed(sandbox: &Sandbox) -> TcpStream {
    let address = sandbox.addresses.functions;
    let mut client = TcpStream::connect(address).await.unwrap();
    let call = Call::post("/invoke", CALL).header("connection", "keep-alive");
    client.write_all(&call.bytes()).await.unwrap();
    client.shutdown().await.unwrap();
    client
}

#[tokio::test]
async fn half_closed_client_gets_its_answer() {
    let sandbox = Sandbox::start();
    let answer = Answer::read_to_end(&mut half_closed(&sandbox).await).await;
    assert_eq!((answer.status, sandbox.node.calls()), (200, 1));
}

#[tokio::test]
async fn half_closed_client_gets_slow_answer_unchanged() {
    let sandbox = Sandbox::start();
    let go = Arc::new(Notify::new());
    let waits = Arc::clone(&go);
    sandbox.node.on_invoke(move |_| {
        let waits = Arc::clone(&waits);
        async move {
            waits.notified().await;
            Ok(replied(None, "done"))
        }
    });
    let mut client = half_closed(&sandbox).await;
    // The node sends the first byte early, to check that the client is still connected.
    assert_eq!(client.read_u8().await.unwrap(), b'H');
    go.notify_one();
    let mut rest = Vec::new();
    client.read_to_end(&mut rest).await.unwrap();
    let rest = String::from_utf8(rest).unwrap();
    assert!(rest.starts_with("TTP/1.1 200 OK\r\n"), "{rest}");
    assert!(rest.ends_with(r#""result":"done"}"#), "{rest}");
}

#[tokio::test]
async fn half_closed_client_that_disconnects_cancels_invocation() {
    let sandbox = Sandbox::start();
    let pending = async |_| std::future::pending().await;
    sandbox.node.on_invoke(pending);
    let client = half_closed(&sandbox).await;
    eventually("the call", || sandbox.node.calls() == 1).await;
    drop(client);
    let cancelled = || sandbox.node.cancelled.load(Ordering::SeqCst) == 1;
    eventually("the cancellation", cancelled).await;
}
