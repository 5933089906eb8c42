//! WebSockets of domains that name an alias.

use std::time::Duration;

use actors::invoker::Request;
use protocol::Deadline;
use protocol::invocation::{Body, BodyStream, RequestStream};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::domains::serve_records;
use crate::support::{Call, PATIENCE, Sandbox, replied};

/// The record of a function that takes streamed requests.
pub(crate) fn web_server(build: &str) -> Value {
    let provider = json!({"image": "present", "env": {"BUILD": build}});
    json!({"functionId": "web", "type": "container", "provider": provider, "eventFormat": "raw"})
}

/// Changes a record of the default space.
pub(crate) async fn change(sandbox: &Sandbox, method: &str, path: &str, record: &Value) {
    let call = Call::new(method, &format!("/v1/spaces/default/{path}"));
    let answer = sandbox.admin(call.body(record.to_string())).await;
    assert!(matches!(answer.status, 200 | 201), "{path}: {answer:?}");
}

async fn set_alias(sandbox: &Sandbox, name: &str, version: u32) {
    let path = format!("functions/web/aliases/{name}");
    change(sandbox, "PUT", &path, &json!({"version": version})).await;
}

async fn open(sandbox: &Sandbox, host: &str) -> TcpStream {
    let call = Call::get("/").header("host", host);
    let call = call.header("connection", "upgrade");
    let handshake = call.header("upgrade", "websocket").bytes();
    let mut socket = TcpStream::connect(sandbox.addresses.events).await.unwrap();
    socket.write_all(&handshake).await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let byte = timeout(PATIENCE, socket.read_u8()).await.unwrap();
        head.push(char::from(byte.unwrap()));
    }
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    socket
}

#[tokio::test]
async fn websocket_gets_a_close_frame_when_its_own_alias_moves() {
    let sandbox = Sandbox::with(|settings| settings.limits.websocket_grace = Duration::ZERO);
    change(&sandbox, "POST", "functions", &web_server("1")).await;
    change(&sandbox, "POST", "functions/web/versions", &json!({})).await;
    change(&sandbox, "PUT", "functions/web", &web_server("2")).await;
    change(&sandbox, "POST", "functions/web/versions", &json!({})).await;
    for alias in ["live", "test"] {
        set_alias(&sandbox, alias, 1).await;
        let name = format!("{alias}.example");
        let domain = json!({"name": name, "functionId": "web", "alias": alias});
        change(&sandbox, "POST", "domains", &domain).await;
    }
    serve_records(&sandbox).await;
    sandbox.node.on_invoke(async |request: Request| {
        let sent = request.call.and_then(|call| call.stream.clone());
        let echoed = sent.as_ref().and_then(RequestStream::take).unwrap();
        let deadline = Deadline::at((Instant::now() + PATIENCE).into_std());
        let mut completed = replied(None, "");
        completed.reply.status = 101;
        completed.reply.body = Body::Stream(BodyStream::new(None, deadline, echoed));
        Ok(completed)
    });
    // Opened first, so that it is checked first.
    let mut staying = open(&sandbox, "live.example").await;
    let mut moved = open(&sandbox, "test.example").await;

    set_alias(&sandbox, "test", 2).await;
    serve_records(&sandbox).await;
    let mut received = Vec::new();
    let ended = timeout(PATIENCE, moved.read_to_end(&mut received)).await;
    ended.unwrap().unwrap();
    assert_eq!(received, [0x88, 2, 0x03, 0xe9]);
    staying.write_u16(0x8900).await.unwrap();
    let echoed = timeout(PATIENCE, staying.read_u16()).await.unwrap();
    assert_eq!(echoed.unwrap(), 0x8900);
}
