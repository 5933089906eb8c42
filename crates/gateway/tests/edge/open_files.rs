//! The limit of open files, with many clients.

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::support::{Answer, Call, Sandbox, eventually};

const CALL: &str = r#"{"function_name":"hello"}"#;

/// Half of the descriptors are for clients. This process uses about thirty itself, plus one for the client side of each
/// connection.
const FILES_MAX: usize = 256;

async fn send(sandbox: &Sandbox) -> TcpStream {
    let call = Call::post("/invoke", CALL).header("connection", "keep-alive");
    let address = sandbox.addresses.functions;
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(&call.bytes()).await.unwrap();
    client
}

#[tokio::test]
async fn idle_connections_make_room_for_new_clients() {
    let sandbox = Sandbox::with_files_max(FILES_MAX);
    let mut clients = Vec::new();
    for _ in 0..FILES_MAX {
        let mut client = send(&sandbox).await;
        assert_eq!(Answer::read_one(&mut client).await.status, 200);
        clients.push(client);
    }
    let ready = sandbox.admin(Call::get("/v1/ready")).await;
    assert_eq!(ready.status, 200);
}

#[tokio::test]
async fn clients_over_file_limit_are_refused_but_readiness_answers() {
    let sandbox = Sandbox::with_files_max(FILES_MAX);
    let pending = async |_| std::future::pending().await;
    sandbox.node.on_invoke(pending);
    let mut busy = Vec::new();
    let refused = loop {
        let calls = sandbox.node.calls();
        let mut client = send(&sandbox).await;
        let is_called = async { eventually("the call", || sandbox.node.calls() > calls).await };
        tokio::select! {
            answer = Answer::read_one(&mut client) => break answer,
            () = is_called => busy.push(client),
        }
        assert!(busy.len() < FILES_MAX, "no client was refused");
    };
    assert_eq!(refused.status, 503, "{refused:?}");
    assert_eq!(refused.header("x-hearth-error"), Some("overloaded;gateway"));
    assert_eq!(refused.header("connection"), Some("close"));
    let ready = sandbox.admin(Call::get("/v1/ready")).await;
    assert_eq!(ready.status, 200);
}
